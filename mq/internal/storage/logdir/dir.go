package logdir

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/storage/opendir"
	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/mountid"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Names in a broker's data directory.
const (
	lockFile     = "lock"
	identityFile = "broker.json"
	cleanFile    = "clean"   // exists only between a graceful end and the next start
	bootFile     = "boot"    // the boot of the machine during which partitions are written; see PageCacheSurvived
	mountFile    = "mount"   // likewise, the mount of the file system
	relaxedFile  = "relaxed" // see relaxedTopics
	offsetsFile  = "offsets" // high watermarks
	probeFile    = "probe"   // written to find out whether the directory works
	barrierFile  = "barrier" // see SyncRemovals
	topicsDir    = "topics"  // topics/<topic id>/<partition>

	privateDir = "vivarium-broker" // holds all the others if the directory is world-writable
)

// Dir is one of a broker's data directories.
type Dir struct {
	fs    vfs.FS
	dir   string
	label string
	// configuredPath is dir as the configuration has it.
	configuredPath string
	lock           io.Closer // nil if it could not be opened
	id             identity
	log            *slog.Logger
	// damagedIdentity is set while the identity file is damaged. id is only provisional meanwhile.
	damagedIdentity atomic.Pointer[lostIdentity]
	disk            vfs.FS // fs without the packed partitions
	// endedCleanly says that the broker ended gracefully last time.
	endedCleanly      bool
	pageCacheSurvived bool
	lockID            string // see mountid.File; empty unless the disk is the operating system's
	mount             string // see mountid.ID
	topicsDurable     bool   // the start makes topicsDir durable
	bootRecorded      bool   // the files boot and mount are up to date
	aside             *setaside.Store
	flusher           *wal.Flusher
	unshared          vfs.FS      // fs without the layer that shares syncs, for test writes
	bulkFS            *bulkio.FS  // the layer below fs, on the operating system's disk
	pack              *packfs.FS  // the same as fs; nil if partitions are never packed
	markedPacked      atomic.Bool // the identity file has packedVersion
	shouldPack        func() bool // reports whether new partitions are to be packed
	relaxed           relaxedTopics
	stages            stages
	reserve           *dirReserve
	// As of the start: the saved high watermarks and names, a repair's consent, and the replicas that had files.
	watermarks       map[Key]int64
	names            map[zklayout.ID]string
	consent          Consent // only the start uses it
	foundAtOpen      map[Key]bool
	unreadableTopics map[zklayout.ID]error // topics whose directories could not be read then
	saveLock         chan struct{}         // held while high watermarks or the version are saved
	// updates holds what has changed since the start. Its watermarks override those above.
	updates struct {
		sync.Mutex
		watermarks  map[Key]int64
		quarantined map[Key]bool // the replicas whose damaged files are quarantined
	}
	savedNames string // the content of namesFile; guarded by saveLock
	// salvagedJournal is what is intact in a damaged journal, once a repair has asked for it. salvageLock guards it.
	salvagedJournal *vfs.Mem
	salvageLock     chan struct{}
	// writeFailed says that a write or sync has failed, and the file boot has been removed.
	writeFailed atomic.Bool
	// offline is why the directory is no longer used.
	offline     atomic.Pointer[error]
	probeWanted chan struct{}
	probing     chan struct{} // held while the file probe is written
	condition   condition
	// scanned says that the Set knows which replicas live here, and deletedWhileOffline has the topics that were
	// deleted while the directory was offline. The Set's mutex guards both.
	scanned             bool
	deletedWhileOffline map[zklayout.ID]bool
}

// Key names a partition of a topic by the topic's id.
type Key struct {
	Topic zklayout.ID
	Index int32
}

// Compare orders keys by topic id, then by partition.
func (k Key) Compare(other Key) int {
	return cmp.Or(slices.Compare(k.Topic[:], other.Topic[:]), cmp.Compare(k.Index, other.Index))
}

// errForeign is the error for a directory of another broker.
var errForeign = errors.New("belongs to broker")

func newDir(disk vfs.FS, dir string) *Dir {
	d := &Dir{fs: disk, dir: dir, label: filepath.Clean(dir), probeWanted: make(chan struct{}, 1), saveLock: make(chan struct{}, 1)}
	d.probing, d.log = make(chan struct{}, 1), slog.New(slog.DiscardHandler)
	d.watermarks = map[Key]int64{}
	d.foundAtOpen = map[Key]bool{}
	d.unreadableTopics = map[zklayout.ID]error{}
	d.configuredPath = dir
	d.salvageLock = make(chan struct{}, 1)
	d.deletedWhileOffline = map[zklayout.ID]bool{}
	d.updates.watermarks = map[Key]int64{}
	d.updates.quarantined = map[Key]bool{}
	return d
}

// open locks the directory and reads its identity and contents. An empty directory becomes this broker's, with fresh as
// its id. If fresh is zero, an empty directory is an error.
func (d *Dir) open(cfg *Config, fresh zklayout.ID) (err error) {
	defer func() {
		if err != nil {
			d.lock = nil
			err = fmt.Errorf("data directory %s: %w", d.dir, err)
		}
	}()

	d.log = cfg.Logger
	if err := cmp.Or(refuseUnfinished(d.fs, d.dir), d.makeDir(cfg)); err != nil {
		return err
	}
	if d.lock, err = vfs.Lock(d.fs, d.name(lockFile)); err != nil {
		return err
	}

	if err := d.prepare(cfg, fresh); err != nil {
		_ = d.release()
		return err
	}
	if err = d.listReplicas(); err == nil && len(cfg.Dirs) > 1 {
		err = d.probe()
	}
	if err != nil {
		_ = d.close(false)
	}
	return err
}

// prepare reads the locked directory, and sets up the file system layers and the flusher that its partitions share.
func (d *Dir) prepare(cfg *Config, fresh zklayout.ID) (err error) {
	plain := d.fs
	d.condition.root = path.Clean(filepath.ToSlash(d.dir)) + "/"
	d.reserve = openReserve(d.condition.watch(plain), d.name(reserve.FileName), cfg.Logger)
	if plain == vfs.OS {
		d.mount, d.lockID = mountid.ID(d.dir), mountid.File(d.name(lockFile))
	}

	d.aside = setaside.New(d.condition.watch(plain), d.dir, cfg.SetAsideBytes, cfg.SetAsideRetention) // on the plain disk: it never draws on the reserve
	d.fs = d.reserve.guard(d.condition.watch(plain))
	d.unshared = d.fs
	if err := d.load(cfg.BrokerID, fresh); err != nil {
		return err
	}

	d.flusher = wal.NewFlusher(0)
	if !vfs.InMemory(plain) {
		if err := d.makeTopicsDir(); err != nil {
			return err
		}
		d.topicsDurable = true
	}
	if plain == vfs.OS {
		d.bulkFS = bulkio.Open(d.dir)
		d.fs = d.reserve.guard(d.condition.watchShared(d.bulkFS))
		d.flusher.SetNewLogsMax(descriptors.Burst())
	}
	d.disk = d.fs
	d.openPack(cfg)
	return nil
}

// makeTopicsDir creates topicsDir, which must be durable before a partition is written.
func (d *Dir) makeTopicsDir() error {
	if err := d.fs.MkdirAll(d.name(topicsDir), 0o700); err != nil {
		return err
	}
	if d.id.Cluster == "" && d.damagedIdentity.Load() == nil {
		return nil // joinCluster syncs the directory, and the broker has no partitions until then
	}
	return vfs.SyncDir(d.fs, d.dir) // makeDir has synced the directories above
}

// makeDir creates the directory. In a new one that is world-writable, as the volumes of containers are, the broker uses
// a subdirectory of its own, and keeps it even if the mode changes.
func (d *Dir) makeDir(cfg *Config) error {
	disk := d.fs
	root := filepath.Dir(d.dir)
	if cfg.ClusterRoot == root {
		disk = below{disk, root} // the cluster's ensemble has made the root durable
	}
	if err := vfs.MakeDir(disk, d.dir); err != nil {
		return err
	}
	if err := opendir.Check(d.fs, d.dir, isOwnName); err != nil {
		return err
	}
	opendir.Warn(d.fs, d.dir, cfg.Logger)

	names, err := d.fs.ReadDir(d.dir)
	if err != nil || slices.Contains(names, identityFile) {
		return err
	}
	isNew := !slices.Contains(names, topicsDir)
	needsPrivate := isNew && opendir.KindOf(d.fs, d.dir) == opendir.Open
	if !needsPrivate && !slices.Contains(names, privateDir) {
		return nil
	}
	d.dir = d.name(privateDir)
	if err := vfs.MakeDir(d.fs, d.dir); err != nil {
		return err
	}
	return opendir.Check(d.fs, d.dir, isOwnName)
}

// isOwnName reports whether a broker may keep a file or a directory of this name in its data directory.
func isOwnName(name string) bool {
	return slices.Contains([]string{
		lockFile, identityFile, cleanFile, bootFile, mountFile, relaxedFile, offsetsFile, probeFile, barrierFile, consentFile,
		namesFile, restoringFile, scrubFile, stagesFile, topicsDir, privateDir, reserve.FileName, setaside.DirName,
	}, sweep.WithoutTemp(name))
}

// name is the path of a file in the directory.
func (d *Dir) name(elem ...string) string {
	return path.Join(append([]string{d.dir}, elem...)...)
}

// load reads the directory's own files. It removes the file clean at once, so that only a graceful end leaves one.
func (d *Dir) load(broker int32, fresh zklayout.ID) error {
	isNew, err := d.loadIdentity(identity{Version: 1, Broker: broker, Directory: fresh})
	if err != nil {
		return err
	}

	d.names, d.consent = TopicNames(d.fs, d.dir), ReadConsent(d.fs, d.dir)
	d.endedCleanly = isNew // a new directory has lost nothing
	if err := vfs.Remove(d.fs, d.name(cleanFile)); err == nil {
		d.endedCleanly = true
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	d.loadBoot()
	d.relaxed.fs, d.relaxed.name = d.fs, d.name(relaxedFile)
	if err := d.relaxed.load(d.endedCleanly); err != nil {
		return err
	}

	offsets, err := partition.LoadOffsets(d.fs, d.name(offsetsFile))
	if err != nil && !partition.IsDamage(err) { // replicas learn their high watermarks again if the file is corrupt
		return fmt.Errorf("%s: %w", offsetsFile, err)
	}
	for _, o := range offsets {
		d.watermarks[Key{Topic: o.TopicID, Index: o.Partition}] = o.Offset
	}
	return nil
}

// PartitionDir returns the path of a partition's directory.
func (d *Dir) PartitionDir(k Key) string {
	return d.name(topicsDir, k.Topic.String(), strconv.Itoa(int(k.Index)))
}

// LogConfig returns the part of a log's configuration that says where it is stored.
func (d *Dir) LogConfig(key Key) partition.Config {
	return partition.Config{Dir: d.PartitionDir(key), FS: d.logs(), Pack: d.pack, Flusher: d.flusher, TopicID: key.Topic}
}

// close unlocks the directory. clean says that every log is closed and the end is graceful.
func (d *Dir) close(clean bool) error {
	d.flusher.Close()
	var err error
	failed := d.pack.Close()
	if clean {
		if err = failed; err == nil {
			err = vfs.WriteFile(d.fs, d.name(cleanFile), nil)
		}
	}
	if d.bulkFS != nil {
		d.bulkFS.Close()
	}
	return errors.Join(err, d.release())
}

// release closes the files that stay open while the directory is in use.
func (d *Dir) release() (err error) {
	if d.reserve != nil {
		err = d.reserve.Close()
	}
	return errors.Join(err, d.lock.Close())
}

// Refuses reports whether records of a topic are rejected because the disk is full. Those of internal topics are not.
func (d *Dir) Refuses(topic string) bool {
	return d.Full() && !topicname.Internal(topic)
}

// Full reports whether the disk has run out of space and has not yet got enough back.
func (d *Dir) Full() bool { return d.reserve != nil && d.reserve.full.Load() }

// Path returns the directory's path in its file system.
func (d *Dir) Path() string { return d.dir }

// Label returns the name by which clients know the directory.
func (d *Dir) Label() string { return d.label }

// InMemory reports whether the directory is in memory.
func (d *Dir) InMemory() bool { return vfs.InMemory(d.fs) }

// Size returns the total and the usable bytes of the directory's file system, each -1 if it is unknown.
func (d *Dir) Size() (total, usable int64) {
	total, usable, _ = vfs.Space(d.fs, d.dir)
	return total, usable
}

// Aside returns the store of the records that replicas in this directory have set aside.
func (d *Dir) Aside() *setaside.Store { return d.aside }

// Found reports whether the directory had files of the replica when it was opened.
func (d *Dir) Found(key Key) bool { return d.foundAtOpen[key] }
