package logdir

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// This file opens a broker's data directories as a Set, and decides in which of them each replica lives.

// preferredMax bounds the entries that Prefer remembers.
const preferredMax = 10_000

// topicIndex names a partition by its topic's name.
type topicIndex struct {
	topic string
	index int32
}

// ErrOffline is why a replica whose data directory has failed is not opened.
var ErrOffline = errors.New("its data directory is offline")

// Set is a broker's data directories. It knows each replica's home: the directory that the replica lives in.
type Set struct {
	cfg *Config
	all atomic.Pointer[[]*Dir] // see All; replaced when a directory returns

	mu struct {
		sync.Mutex
		// homes also has the replicas that were reassigned to other brokers. If one is assigned here again, it gets its
		// former directory, whose files may still list it.
		homes         map[Key]*Dir
		replicaCounts map[*Dir]int         // the number of replicas in each directory
		openErrors    map[Key]error        // why Home refuses a replica
		preferred     map[topicIndex]*Dir  // for replicas that the broker does not have yet
		registered    []zklayout.Directory // the directories that the broker lists in ZooKeeper; Scan sets them
	}
}

// Open opens the data directories. A directory that fails is offline, as long as another one works. A directory that is
// locked or belongs to another broker is an error.
func Open(cfg *Config, rng *rand.Rand) (*Set, error) {
	set := &Set{cfg: cfg}
	set.mu.homes = map[Key]*Dir{}
	set.mu.replicaCounts = map[*Dir]int{}
	set.mu.openErrors = map[Key]error{}

	// A used directory has an identity file with its own id, its broker's and its cluster's. Opening an empty one
	// claims it for this broker.
	disk, dirs := cfg.FS, cfg.Dirs
	var all, used, empty []*Dir
	for _, dir := range dirs {
		d := newDir(disk, dir)
		all = append(all, d)
		if _, _, err := findIdentity(disk, dir); err == nil {
			used = append(used, d)
		} else {
			empty = append(empty, d)
		}
	}
	set.all.Store(&all)

	const notClean = false
	var failures []error
	for _, d := range slices.Concat(used, empty) { // a start under a wrong id must not claim the empty ones
		err := d.open(cfg, zklayout.NewID(rng))
		if errors.Is(err, vfs.ErrLocked) || errors.Is(err, errForeign) || vfs.OutOfFiles(err) {
			return nil, errors.Join(err, set.Close(notClean))
		}
		if err != nil {
			d.offline.Store(&err)
			failures = append(failures, err)
			continue
		}
		sameID := func(other *Dir) bool { return other != d && other.id.Directory == d.id.Directory }
		if i := slices.IndexFunc(used, sameID); i >= 0 {
			return nil, errors.Join(fmt.Errorf("data directory %s is a copy of %s: name only one of them", d.dir, used[i].dir), set.Close(notClean))
		}
	}

	if len(failures) == len(dirs) {
		return nil, errors.Join(failures...)
	}
	for _, err := range failures {
		cfg.Logger.Error(OfflineMessage, "err", err, "cure", OfflineCure)
	}
	return set, nil
}

const (
	// OfflineMessage is logged when a directory goes offline.
	OfflineMessage = "a data directory is offline with its replicas, until it works again"
	// OfflineCure is the cure that goes with OfflineMessage.
	OfflineCure = "repair or mount the disk; to replace or remove the directory, restart the broker"
	// DiskCure is the cure that is logged with a failed operation on a directory's files.
	DiskCure = "check the free space and the health of the disk, the rights to its files, and ulimit -n"
)

// Several reports whether the broker has more than one data directory, and so can go on if one fails.
func (set *Set) Several() bool { return len(set.All()) > 1 }

// Online returns the directories that have not failed.
func (set *Set) Online() []*Dir {
	return slices.DeleteFunc(slices.Clone(set.All()), func(d *Dir) bool { return d.Failure() != nil })
}

// Fault names a directory that is offline, if there is one.
func (set *Set) Fault() string {
	for _, d := range set.All() {
		if d.Failure() != nil {
			return "its data directory " + d.label + " is offline"
		}
	}
	return ""
}

// Each calls do for every directory that is online.
func (set *Set) Each(do func(*Dir) error) (err error) {
	for _, d := range set.Online() {
		err = errors.Join(err, do(d))
	}
	return err
}

// Among reports whether one of the online directories is in a registration, the list of directories that a broker has
// stored in ZooKeeper.
func (set *Set) Among(all []zklayout.Directory) bool {
	return slices.ContainsFunc(set.Online(), func(d *Dir) bool { return d.among(all) })
}

// JoinCluster checks that the used directories belong to this cluster, and only then claims the new ones for it.
func (set *Set) JoinCluster(id string) error {
	// Used directories take a new cluster id only if the operator has consented to that (consent.go).
	if err := set.changeCluster(id); err != nil {
		return err
	}
	dirs := set.Online()
	// The descending order puts the new directories, whose cluster id is empty, last.
	slices.SortStableFunc(dirs, func(a, b *Dir) int { return strings.Compare(b.id.Cluster, a.id.Cluster) })
	for _, d := range dirs {
		if err := d.joinCluster(id); err != nil {
			return err
		}
	}
	return nil
}

// Home returns the directory of a replica. A new replica gets the directory with the fewest replicas, of those that are
// healthy.
func (set *Set) Home(key Key) (*Dir, error) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if err := set.mu.openErrors[key]; err != nil {
		return nil, err
	}
	if set.mu.homes[key] == nil {
		set.placeLocked(key, set.Online())
	}
	if d := set.mu.homes[key]; d != nil && d.Failure() == nil {
		return d, nil
	}
	return nil, ErrOffline
}

// LastHome returns the directory that a replica lives in, or nil. Unlike Home, it also returns a directory that is
// offline.
func (set *Set) LastHome(key Key) *Dir {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.mu.homes[key]
}

// placeLocked makes the least loaded of these directories a replica's home. It prefers the healthy ones.
func (set *Set) placeLocked(key Key, among []*Dir) {
	if healthy := slices.DeleteFunc(slices.Clone(among), func(d *Dir) bool { return d.Condition() != "" }); len(healthy) > 0 {
		among = healthy
	}
	if len(among) > 0 {
		set.setHomeLocked(key, slices.MinFunc(among, func(a, b *Dir) int { return cmp.Compare(set.mu.replicaCounts[a], set.mu.replicaCounts[b]) }))
	}
}

// setHomeLocked sets a replica's home; nil removes it.
func (set *Set) setHomeLocked(key Key, d *Dir) {
	if old := set.mu.homes[key]; old != nil {
		set.mu.replicaCounts[old]--
		delete(set.mu.homes, key)
	}
	if d != nil {
		set.mu.replicaCounts[d]++
		set.mu.homes[key] = d
	}
}

// Rehome notes that a replica has moved.
func (set *Set) Rehome(key Key, d *Dir) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.setHomeLocked(key, d)
}

// Refuse makes Home fail for a replica until the process ends.
func (set *Set) Refuse(key Key, why error) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.mu.openErrors[key] = why
}

// IsRefused reports whether the replica must not be opened, because it is unclear which directory has its files.
func (set *Set) IsRefused(key Key) bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.mu.openErrors[key] != nil
}

// Prefer records where a replica is to go if the broker gets it.
func (set *Set) Prefer(topic string, index int32, d *Dir) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.mu.preferred == nil || len(set.mu.preferred) >= preferredMax {
		set.mu.preferred = map[topicIndex]*Dir{}
	}
	set.mu.preferred[topicIndex{strings.Clone(topic), index}] = d
}

// PlacePreferred gives a new replica the home that Prefer recorded, if any.
func (set *Set) PlacePreferred(topic string, key Key) {
	set.mu.Lock()
	defer set.mu.Unlock()
	name := topicIndex{topic, key.Index}
	if d := set.mu.preferred[name]; d != nil && d.Failure() == nil && set.mu.homes[key] == nil {
		set.setHomeLocked(key, d)
	}
	delete(set.mu.preferred, name)
}

// Forget forgets the replicas of a deleted topic. An offline directory remembers it for its return.
func (set *Set) Forget(topic zklayout.ID, partitions int) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, d := range set.All() {
		if d.Failure() != nil {
			d.deletedWhileOffline[topic] = true
		}
	}
	for i := range int32(partitions) {
		set.setHomeLocked(Key{Topic: topic, Index: i}, nil)
		delete(set.mu.openErrors, Key{Topic: topic, Index: i})
	}
}

// Registration returns the directories as the broker registers them.
func (set *Set) Registration() []zklayout.Directory {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.mu.registered
}

// Close unlocks the directories. clean says that every log is closed, and records a graceful end in the online
// directories. The errors of an offline directory are dropped, since its failure is logged already.
func (set *Set) Close(clean bool) (err error) {
	for _, d := range set.All() {
		if d.lock == nil { // it is not open
			continue
		}
		switch {
		case d.Failure() != nil:
			_ = d.close()
		case clean:
			err = errors.Join(err, d.closeCleanly())
		default:
			err = errors.Join(err, d.close())
		}
	}
	return err
}

// All returns the directories in the order of the configuration, the offline ones too. The caller must not change it.
func (set *Set) All() []*Dir { return *set.all.Load() }

// SurvivedAmong reports whether a registration lists an online directory whose page cache has survived since the
// broker's last run, so that it has lost no unsynced write.
func (set *Set) SurvivedAmong(registered []zklayout.Directory) bool {
	return slices.ContainsFunc(set.Online(), func(d *Dir) bool { return d.pageCacheSurvived && d.among(registered) })
}

// Lock returns a fingerprint of the directory locks that the broker holds; it takes no lock. An earlier process with
// the same fingerprint must be dead, whereas a process on a copy of the directories has another. The fingerprint covers
// all directories, since a live broker unlocks one that has failed. It is empty while a directory is offline, and on
// systems that do not identify files and boots.
func (set *Set) Lock() string {
	var locks []string
	for _, d := range set.All() {
		if d.Failure() != nil || d.lockID == "" || vfs.Boot(d.fs) == "" {
			return ""
		}
		locks = append(locks, fmt.Sprintln(vfs.Boot(d.fs), d.lockID, d.id.Directory))
	}

	slices.Sort(locks)
	sum := sha256.Sum256([]byte(strings.Join(locks, "")))
	return hex.EncodeToString(sum[:16])
}

// IdleAmong reports whether a directory is one of the registered ones, and no broker runs on it.
func IdleAmong(disk vfs.FS, dir string, registered []zklayout.Directory) bool {
	name, data, _ := findIdentity(disk, dir) // without data there is no identity
	id, err := decodeIdentity(data)
	if err != nil || !slices.ContainsFunc(registered, func(d zklayout.Directory) bool { return d.ID == id.Directory }) {
		return false
	}
	lock, err := vfs.Lock(disk, path.Join(path.Dir(name), lockFile))
	return err == nil && lock.Close() == nil
}
