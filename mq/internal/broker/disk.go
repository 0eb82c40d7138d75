package broker

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/mq/internal/aside"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/burst"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/mount"
	"github.com/vivarium-go/vivarium/mq/internal/pack"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Names in a broker's data directory.
const (
	lockFile     = "lock"
	identityFile = "broker.json"
	cleanFile    = "clean"   // there while nothing runs, after a graceful end
	bootFile     = "boot"    // the machine's run in which partitions are written; see brokerDisk.survived
	mountFile    = "mount"   // likewise, the mount of the file system
	relaxedFile  = "relaxed" // see relaxedTopics
	offsetsFile  = "offsets" // high watermarks
	probeFile    = "probe"   // written to find out whether the directory works
	topicsDir    = "topics"  // topics/<topic id>/<partition>

	privateDir = "vivarium-broker" // holds all the others where everybody may write to the directory
)

const (
	// identityBytesMax bounds the identity file when it is read, bootBytesMax the name of a boot.
	identityBytesMax = 64 << 10
	bootBytesMax     = 1 << 10

	setAsideBytesKey = "log.set.aside.bytes"
)

// identity is whose data directory this is. It is written once; the cluster's id follows when it is known.
type identity struct {
	Version   float64   `json:"version"`
	Broker    int32     `json:"broker"`
	Directory layout.ID `json:"directory"`
	Cluster   string    `json:"cluster,omitempty"`
}

// brokerDisk is one of a broker's data directories.
type brokerDisk struct {
	fs    vfs.FS
	dir   string
	label string    // what clients know it by
	lock  io.Closer // nil if it could not be opened
	id    identity
	// clean says that the broker ended gracefully last time.
	clean bool
	// survived says that the machine has not gone down since the broker ran last, nor has the disk failed or been
	// mounted anew: what the broker wrote is all there, synced or not, however the process ended.
	survived bool
	mount    string // see mount.ID
	noted    bool   // the directory names this boot and this mount
	aside    *aside.Store
	flusher  *wal.Flusher
	shared   *burst.FS   // below fs, on the system's disk
	pack     *pack.FS    // fs, unless that is memory
	packs    atomic.Bool // the identity file has packedVersion
	crowded  func() bool // says whether new partitions are to be packed
	relaxed  relaxedTopics
	stages   stages
	reserve  *reserve // nil in memory
	// watermarks are the high watermarks that were there at the start, and found the replicas that had files then.
	watermarks map[partitionKey]int64
	found      map[partitionKey]bool
	unlisted   map[layout.ID]error // topics whose directories could not be read then
	saving     chan struct{}       // held while high watermarks are saved, or the version
	// failed says that a write or sync has: the boot is not noted any more.
	failed atomic.Bool
	// offline says why the directory is not used any more.
	offline atomic.Pointer[error]
	doubted chan struct{}
}

// partitionKey names a partition of a topic by the topic's id.
type partitionKey struct {
	topic layout.ID
	index int32
}

// errForeign says whose a directory is.
var errForeign = errors.New("belongs to broker")

func newDisk(disk vfs.FS, dir string) *brokerDisk {
	d := &brokerDisk{fs: disk, dir: dir, label: filepath.Clean(dir), doubted: make(chan struct{}, 1), saving: make(chan struct{}, 1)}
	d.watermarks, d.found, d.unlisted = map[partitionKey]int64{}, map[partitionKey]bool{}, map[layout.ID]error{}
	if abs, err := filepath.Abs(dir); err == nil && disk == vfs.OS {
		d.label = abs
	}
	return d
}

// open locks the directory and finds out whose it is and what it holds; an empty one becomes this broker's.
func (d *brokerDisk) open(cfg *brokercfg.Config, rng *rand.Rand) (err error) {
	defer func() {
		if err != nil {
			d.lock, err = nil, fmt.Errorf("data directory %s: %w", d.dir, err)
		}
	}()
	if err := d.makeDir(cfg.Logger); err != nil {
		return err
	}
	if d.lock, err = vfs.Lock(d.fs, d.name(lockFile)); err != nil {
		return err
	}
	if err := d.prepare(cfg, rng); err != nil {
		_ = d.release()
		return err
	}
	if err = d.scan(); err == nil && len(cfg.ExtraDataDirs) > 0 {
		err = d.probe()
	}
	if err != nil {
		_ = d.close(false)
	}
	return err
}

// scan finds the replicas that have files here.
func (d *brokerDisk) scan() error {
	names, err := d.fs.ReadDir(d.name(topicsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range names {
		id, err := layout.ParseID(name)
		if err != nil {
			continue
		}
		keys, err := d.partitionsOf(id)
		if err != nil {
			d.unlisted[id] = err
		}
		for _, key := range keys {
			d.found[key] = true
		}
	}
	return d.loadStages()
}

// hides says why a replica may be here although it was not found; nil if it cannot.
func (d *brokerDisk) hides(key partitionKey) error {
	return errors.Join(d.pack.Err(), d.unlisted[key.topic])
}

// partitionsOf lists the partitions of a topic that have files here.
func (d *brokerDisk) partitionsOf(topic layout.ID) (keys []partitionKey, err error) {
	names, err := d.fs.ReadDir(d.name(topicsDir, topic.String()))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, name := range names {
		if i, err := strconv.ParseUint(name, 10, 31); err == nil {
			keys = append(keys, partitionKey{topic, int32(i)})
		}
	}
	return keys, nil
}

// removeTopic deletes a topic's files, without a look at them: they may be damaged.
func (d *brokerDisk) removeTopic(topic layout.ID) error {
	if err := d.aside.DeleteTopic(topic); err != nil {
		return err
	}
	keys, err := d.partitionsOf(topic)
	for i := 0; i < len(keys) && err == nil; i++ {
		err = partition.Remove(d.fs, d.partitionDir(keys[i]))
	}
	if err != nil {
		return err
	}
	if err := d.fs.Remove(d.name(topicsDir, topic.String())); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return vfs.SyncDir(d.fs, d.name(topicsDir)) // before it is confirmed, which is asked once only
}

// prepare reads the locked directory, and makes what all partitions share.
func (d *brokerDisk) prepare(cfg *brokercfg.Config, rng *rand.Rand) (err error) {
	plain := d.fs
	if d.reserve, err = openReserve(plain, d.name(reserveFile), cfg.Logger); err != nil {
		return err
	}
	if plain == vfs.OS {
		d.mount = mount.ID(d.dir)
	}
	d.aside = aside.New(plain, d.dir, cfg.LogSetAsideBytes, cfg.LogSetAsideRetention) // never from the reserve
	d.fs = d.reserve.guard(plain)
	if err := d.load(cfg.BrokerID, rng); err != nil {
		return err
	}
	d.flusher = wal.NewFlusher(0)
	if plain == vfs.OS {
		if err := vfs.MakeDir(d.fs, d.name(topicsDir)); err != nil {
			return err
		}
		d.shared = burst.Open(d.dir)
		d.fs = d.reserve.guard(d.shared)
		d.flusher.SetNewLogsMax(descriptors.Burst())
	}
	d.openPack(cfg)
	return nil
}

// makeDir creates the directory. Of one that everybody may write to, as volumes of containers are, the broker takes a subdirectory of its own,
// and stays there whatever becomes of the mode. Data that others could have replaced is refused.
func (d *brokerDisk) makeDir(log *slog.Logger) error {
	refused := vfs.MakeDir(d.fs, d.dir)
	names, err := d.fs.ReadDir(d.dir)
	if err != nil || slices.Contains(names, identityFile) {
		return cmp.Or(refused, err)
	}
	if refused != nil {
		st, err := os.Stat(d.dir)
		if err != nil || st.Mode()&0o002 == 0 {
			return refused
		}
		log.Warn("everybody may write to the data directory: the broker uses one of its own in it", "dir", d.name(privateDir))
	} else if !slices.Contains(names, privateDir) {
		return nil
	}
	d.dir = d.name(privateDir)
	return vfs.MakeDir(d.fs, d.dir)
}

// name is the path of a file in the directory.
func (d *brokerDisk) name(elem ...string) string {
	return path.Join(append([]string{d.dir}, elem...)...)
}

// load reads the directory's own files. The clean mark goes at once: every end of the broker but a graceful one leaves none.
func (d *brokerDisk) load(broker int32, rng *rand.Rand) error {
	data, err := vfs.ReadFile(d.fs, d.name(identityFile), identityBytesMax)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		d.id = identity{Version: 1, Broker: broker, Directory: layout.NewID(rng)}
		if err := d.saveIdentity(); err != nil {
			return err
		}
		d.clean = true // there is nothing to have lost
	case err != nil:
		return err
	default:
		if err := json.Unmarshal(data, &d.id); err != nil {
			return fmt.Errorf("%s: %w", identityFile, err)
		}
		if d.id.Version > packedVersion {
			return fmt.Errorf("%s is of version %v, and this release knows %v", identityFile, d.id.Version, packedVersion)
		}
		if d.id.Broker != broker {
			return fmt.Errorf("%w %d, not %d", errForeign, d.id.Broker, broker)
		}
	}
	if err := vfs.Remove(d.fs, d.name(cleanFile)); err == nil {
		d.clean = true
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// A note that is missing or cannot be read is that of another boot.
	boot, _ := vfs.ReadFile(d.fs, d.name(bootFile), bootBytesMax)
	mounted, err := vfs.ReadFile(d.fs, d.name(mountFile), bootBytesMax)
	unnamed := errors.Is(err, fs.ErrNotExist) // by an earlier release, or where the system does not tell
	d.survived = len(boot) > 0 && string(boot) == vfs.Boot(d.fs) && (unnamed || err == nil && string(mounted) == d.mount)
	d.noted = d.survived && string(mounted) == d.mount
	d.relaxed.fs, d.relaxed.name = d.fs, d.name(relaxedFile)
	if err := d.relaxed.load(d.clean); err != nil {
		return err
	}
	offsets, err := partition.LoadOffsets(d.fs, d.name(offsetsFile))
	if err != nil && !errors.Is(err, partition.ErrCorrupt) { // replicas find them out anew where none is known
		return fmt.Errorf("%s: %w", offsetsFile, err)
	}
	for _, o := range offsets {
		d.watermarks[partitionKey{o.TopicID, o.Partition}] = o.Offset
	}
	return nil
}

// saveIdentity writes the identity file.
func (d *brokerDisk) saveIdentity() error {
	data, err := json.Marshal(d.id)
	if err != nil {
		return err
	}
	return vfs.WriteFile(d.fs, d.name(identityFile), data)
}

// noteBoot notes durably in which run of the machine partitions are written from here on. It comes before the first of their records, and after
// the broker has left the in-sync sets that the last run's end makes it leave: until then a start must find the old note.
func (d *brokerDisk) noteBoot() error {
	boot := vfs.Boot(d.fs)
	switch {
	case d.noted:
		return nil
	case boot == "":
		return d.forgetBoot()
	}
	if err := d.noteMount(); err != nil {
		return err
	}
	if err := vfs.WriteFile(d.fs, d.name(bootFile), []byte(boot)); err != nil {
		return err
	}
	if d.failed.Load() {
		return d.forgetBoot()
	}
	return nil
}

func (d *brokerDisk) noteMount() error {
	if d.mount != "" {
		return vfs.WriteFile(d.fs, d.name(mountFile), []byte(d.mount))
	}
	if err := d.fs.Remove(d.name(mountFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// distrust is told that a write or sync has failed. The system may show what it could not write, and let go of it later, also while the machine
// runs: the next start is to be like one after it went down.
func (d *brokerDisk) distrust() error {
	d.doubt()
	if d.failed.Swap(true) {
		return nil
	}
	return d.forgetBoot()
}

// forgetBoot removes the note. That it is gone need not be durable: if the machine goes down there is another boot.
func (d *brokerDisk) forgetBoot() error {
	if err := d.fs.Remove(d.name(bootFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// joinCluster checks that the directory belongs to this cluster, or makes it so (R12).
func (d *brokerDisk) joinCluster(id string) error {
	switch d.id.Cluster {
	case id:
		return nil
	case "":
		d.id.Cluster = id
		return d.saveIdentity()
	}
	return fmt.Errorf("data directory %s belongs to cluster %s, but the ensemble's is %s: is this the right ensemble and chroot?", d.dir, d.id.Cluster, id)
}

// partitionDir is where a partition lives.
func (d *brokerDisk) partitionDir(k partitionKey) string {
	return d.name(topicsDir, k.topic.String(), strconv.Itoa(int(k.index)))
}

// logConfig says where a partition's log is.
func (d *brokerDisk) logConfig(key partitionKey) partition.Config {
	return partition.Config{Dir: d.partitionDir(key), FS: d.logs(), Pack: d.pack, Flusher: d.flusher, TopicID: key.topic}
}

// close gives the directory back; clean says that every log is closed and the end graceful.
func (d *brokerDisk) close(clean bool) error {
	d.flusher.Close()
	var err error
	if failed := d.pack.Close(); clean {
		if err = failed; err == nil {
			err = vfs.WriteFile(d.fs, d.name(cleanFile), nil)
		}
	}
	if d.shared != nil {
		d.shared.Close()
	}
	return errors.Join(err, d.release())
}

// release closes the files that stay open while the directory is in use.
func (d *brokerDisk) release() (err error) {
	if d.reserve != nil {
		err = d.reserve.file.Close()
	}
	return errors.Join(err, d.lock.Close())
}

// refuses reports whether there is no room for records of a topic.
func (d *brokerDisk) refuses(topic string) bool {
	return d.full() && !backend.InternalTopic(topic)
}

func (d *brokerDisk) full() bool { return d.reserve != nil && d.reserve.full.Load() }

// is reports whether this is a registered directory, and among whether it is one of several.
func (d *brokerDisk) is(other layout.Directory) bool { return other.ID == d.id.Directory }

func (d *brokerDisk) among(all []layout.Directory) bool { return slices.ContainsFunc(all, d.is) }

// findIdentity reads the identity file of a data directory that has not been opened.
func findIdentity(disk vfs.FS, dir string) (name string, data []byte, err error) {
	for _, name = range []string{path.Join(dir, identityFile), path.Join(dir, privateDir, identityFile)} {
		if data, err = vfs.ReadFile(disk, name, identityBytesMax); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return name, data, err
}
