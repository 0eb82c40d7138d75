package logdir

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// preferredMax bounds how many directories are remembered for replicas to come.
const preferredMax = 10_000

// topicIndex names a partition by its topic's name.
type topicIndex struct {
	topic string
	index int32
}

// ErrOffline is why a replica whose data directory has failed is not opened.
var ErrOffline = errors.New("its data directory is offline")

// Set are a broker's data directories, and which of them each replica lives in.
type Set struct {
	all []*Dir // in the order of the configuration, offline ones too

	mu struct {
		sync.Mutex
		// homes keeps a replica that was reassigned elsewhere: the directory's files may still name it when it comes back.
		homes      map[Key]*Dir
		load       map[*Dir]int        // how many homes each is
		refused    map[Key]error       // replicas that get no home while this process runs
		preferred  map[topicIndex]*Dir // for replicas that the broker does not have yet
		registered []layout.Directory
	}
}

// Open opens the data directories. One that fails is offline, as long as another works. One that is not the broker's to use is an error.
func Open(cfg *brokercfg.Config, rng *rand.Rand) (*Set, error) {
	ds := &Set{}
	ds.mu.homes, ds.mu.load, ds.mu.refused = map[Key]*Dir{}, map[*Dir]int{}, map[Key]error{}
	disk, dirs := cfg.Storage()
	var used, empty []*Dir
	for _, dir := range dirs {
		d := newDir(disk, dir)
		ds.all = append(ds.all, d)
		if _, _, err := findIdentity(disk, dir); err == nil {
			used = append(used, d)
		} else {
			empty = append(empty, d)
		}
	}
	var failures []error
	for _, d := range slices.Concat(used, empty) { // a start under a wrong id must not claim the empty ones
		err := d.open(cfg, rng)
		if errors.Is(err, vfs.ErrLocked) || errors.Is(err, errForeign) || vfs.OutOfFiles(err) {
			return nil, errors.Join(err, ds.Close(false))
		}
		if err != nil {
			d.offline.Store(&err)
			failures = append(failures, err)
		} else if i := slices.IndexFunc(used, func(o *Dir) bool { return o != d && o.id.Directory == d.id.Directory }); i >= 0 {
			return nil, errors.Join(fmt.Errorf("data directory %s is a copy of %s: name only one of them", d.dir, used[i].dir), ds.Close(false))
		}
	}
	if len(failures) == len(dirs) {
		return nil, errors.Join(failures...)
	}
	for _, err := range failures {
		cfg.Logger.Error(OfflineMessage, "err", err)
	}
	return ds, nil
}

const OfflineMessage = "a data directory is offline with its replicas: repair, replace or remove it, and restart the broker"

// Several reports whether the broker can go on without one of its directories.
func (ds *Set) Several() bool { return len(ds.all) > 1 }

// Online returns the directories that have not failed.
func (ds *Set) Online() []*Dir {
	return slices.DeleteFunc(slices.Clone(ds.all), func(d *Dir) bool { return d.Failure() != nil })
}

// Fault names a directory that is offline, if there is one.
func (ds *Set) Fault() string {
	for _, d := range ds.all {
		if d.Failure() != nil {
			return "its data directory " + d.label + " is offline"
		}
	}
	return ""
}

// Each calls do for every directory that is online.
func (ds *Set) Each(do func(*Dir) error) (err error) {
	for _, d := range ds.Online() {
		err = errors.Join(err, do(d))
	}
	return err
}

// Among reports whether one of the directories belongs to a registration.
func (ds *Set) Among(all []layout.Directory) bool {
	return slices.ContainsFunc(ds.Online(), func(d *Dir) bool { return d.among(all) })
}

// JoinCluster checks that the directories belong to this cluster, and only then gives it the new ones (R12).
func (ds *Set) JoinCluster(id string) error {
	disks := ds.Online()
	slices.SortStableFunc(disks, func(a, b *Dir) int { return strings.Compare(b.id.Cluster, a.id.Cluster) })
	for _, d := range disks {
		if err := d.joinCluster(id); err != nil {
			return err
		}
	}
	return nil
}

// Home returns the directory of a replica. A new one gets the directory with the fewest, of those that have room.
func (ds *Set) Home(key Key) (*Dir, error) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if err := ds.mu.refused[key]; err != nil {
		return nil, err
	}
	if ds.mu.homes[key] == nil {
		ds.placeLocked(key, ds.Online())
	}
	if d := ds.mu.homes[key]; d != nil && d.Failure() == nil {
		return d, nil
	}
	return nil, ErrOffline
}

func (ds *Set) placeLocked(key Key, among []*Dir) {
	if roomy := slices.DeleteFunc(slices.Clone(among), (*Dir).Full); len(roomy) > 0 {
		among = roomy
	}
	if len(among) > 0 {
		ds.setHomeLocked(key, slices.MinFunc(among, func(a, b *Dir) int { return cmp.Compare(ds.mu.load[a], ds.mu.load[b]) }))
	}
}

// setHomeLocked gives a replica another home, or with nil none.
func (ds *Set) setHomeLocked(key Key, d *Dir) {
	if old := ds.mu.homes[key]; old != nil {
		ds.mu.load[old]--
		delete(ds.mu.homes, key)
	}
	if d != nil {
		ds.mu.load[d]++
		ds.mu.homes[key] = d
	}
}

// Rehome notes that a replica has moved.
func (ds *Set) Rehome(key Key, d *Dir) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.setHomeLocked(key, d)
}

func (ds *Set) Refuse(key Key, why error) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.mu.refused[key] = why
}

func (ds *Set) IsRefused(key Key) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return ds.mu.refused[key] != nil
}

// Prefer notes where a replica is to go if the broker gets it.
func (ds *Set) Prefer(topic string, index int32, d *Dir) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.mu.preferred == nil || len(ds.mu.preferred) >= preferredMax {
		ds.mu.preferred = map[topicIndex]*Dir{}
	}
	ds.mu.preferred[topicIndex{strings.Clone(topic), index}] = d
}

// PlacePreferred gives a new replica the home that was asked for, if one was.
func (ds *Set) PlacePreferred(topic string, key Key) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	name := topicIndex{topic, key.Index}
	if d := ds.mu.preferred[name]; d != nil && d.Failure() == nil && ds.mu.homes[key] == nil {
		ds.setHomeLocked(key, d)
	}
	delete(ds.mu.preferred, name)
}

// Forget forgets the replicas of a deleted topic.
func (ds *Set) Forget(topic layout.ID, partitions int) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	for i := range int32(partitions) {
		ds.setHomeLocked(Key{Topic: topic, Index: i}, nil)
		delete(ds.mu.refused, Key{Topic: topic, Index: i})
	}
}

// Registration returns the directories as the broker registers them.
func (ds *Set) Registration() []layout.Directory {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return ds.mu.registered
}

// Close gives the directories back. One that is offline has been reported, and is not marked clean.
func (ds *Set) Close(clean bool) (err error) {
	for _, d := range ds.all {
		switch {
		case d.lock == nil:
		case d.Failure() != nil:
			_ = d.close(false)
		default:
			err = errors.Join(err, d.close(clean))
		}
	}
	return err
}

// All returns the directories in the order of the configuration, the offline ones too. The caller must not change it.
func (ds *Set) All() []*Dir { return ds.all }

// SurvivedAmong is Among for the directories that have survived.
func (ds *Set) SurvivedAmong(registered []layout.Directory) bool {
	return slices.ContainsFunc(ds.Online(), func(d *Dir) bool { return d.survived && d.among(registered) })
}
