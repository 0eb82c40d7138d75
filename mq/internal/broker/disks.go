package broker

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

// errOffline is why a replica whose data directory has failed is not opened.
var errOffline = errors.New("its data directory is offline")

// brokerDisks are a broker's data directories, and which of them each replica lives in.
type brokerDisks struct {
	all []*brokerDisk // in the order of the configuration, offline ones too

	mu struct {
		sync.Mutex
		// homes keeps a replica that was reassigned elsewhere: the directory's files may still name it when it comes back.
		homes      map[partitionKey]*brokerDisk
		load       map[*brokerDisk]int        // how many homes each is
		refused    map[partitionKey]error     // replicas that get no home while this process runs
		preferred  map[topicIndex]*brokerDisk // for replicas that the broker does not have yet
		registered []layout.Directory
	}
}

// openDisks opens the data directories. One that fails is offline, as long as another works. One that is not the broker's to use is an error.
func openDisks(cfg *brokercfg.Config, rng *rand.Rand) (*brokerDisks, error) {
	ds := &brokerDisks{}
	ds.mu.homes, ds.mu.load, ds.mu.refused = map[partitionKey]*brokerDisk{}, map[*brokerDisk]int{}, map[partitionKey]error{}
	disk, dirs := cfg.Storage()
	var used, empty []*brokerDisk
	for _, dir := range dirs {
		d := newDisk(disk, dir)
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
			return nil, errors.Join(err, ds.close(false))
		}
		if err != nil {
			d.offline.Store(&err)
			failures = append(failures, err)
		} else if i := slices.IndexFunc(used, func(o *brokerDisk) bool { return o != d && o.id.Directory == d.id.Directory }); i >= 0 {
			return nil, errors.Join(fmt.Errorf("data directory %s is a copy of %s: name only one of them", d.dir, used[i].dir), ds.close(false))
		}
	}
	if len(failures) == len(dirs) {
		return nil, errors.Join(failures...)
	}
	for _, err := range failures {
		cfg.Logger.Error(offlineMessage, "err", err)
	}
	return ds, nil
}

const offlineMessage = "a data directory is offline with its replicas: repair, replace or remove it, and restart the broker"

// several reports whether the broker can go on without one of its directories.
func (ds *brokerDisks) several() bool { return len(ds.all) > 1 }

// online returns the directories that have not failed.
func (ds *brokerDisks) online() []*brokerDisk {
	return slices.DeleteFunc(slices.Clone(ds.all), func(d *brokerDisk) bool { return d.failure() != nil })
}

// fault names a directory that is offline, if there is one.
func (ds *brokerDisks) fault() string {
	for _, d := range ds.all {
		if d.failure() != nil {
			return "its data directory " + d.label + " is offline"
		}
	}
	return ""
}

// each calls do for every directory that is online.
func (ds *brokerDisks) each(do func(*brokerDisk) error) (err error) {
	for _, d := range ds.online() {
		err = errors.Join(err, do(d))
	}
	return err
}

// among reports whether one of the directories belongs to a registration.
func (ds *brokerDisks) among(all []layout.Directory) bool {
	return slices.ContainsFunc(ds.online(), func(d *brokerDisk) bool { return d.among(all) })
}

// relaxes reports whether every directory has noted that a topic relaxes flush.
func (ds *brokerDisks) relaxes(topic layout.ID) bool {
	return !slices.ContainsFunc(ds.all, func(d *brokerDisk) bool { return d.failure() == nil && !d.relaxed.has(topic) })
}

// joinCluster checks that the directories belong to this cluster, and only then gives it the new ones (R12).
func (ds *brokerDisks) joinCluster(id string) error {
	disks := ds.online()
	slices.SortStableFunc(disks, func(a, b *brokerDisk) int { return strings.Compare(b.id.Cluster, a.id.Cluster) })
	for _, d := range disks {
		if err := d.joinCluster(id); err != nil {
			return err
		}
	}
	return nil
}

// home returns the directory of a replica. A new one gets the directory with the fewest, of those that have room.
func (ds *brokerDisks) home(key partitionKey) (*brokerDisk, error) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if err := ds.mu.refused[key]; err != nil {
		return nil, err
	}
	if ds.mu.homes[key] == nil {
		ds.placeLocked(key, ds.online())
	}
	if d := ds.mu.homes[key]; d != nil && d.failure() == nil {
		return d, nil
	}
	return nil, errOffline
}

func (ds *brokerDisks) placeLocked(key partitionKey, among []*brokerDisk) {
	if roomy := slices.DeleteFunc(slices.Clone(among), (*brokerDisk).full); len(roomy) > 0 {
		among = roomy
	}
	if len(among) > 0 {
		ds.setHomeLocked(key, slices.MinFunc(among, func(a, b *brokerDisk) int { return cmp.Compare(ds.mu.load[a], ds.mu.load[b]) }))
	}
}

// setHomeLocked gives a replica another home, or with nil none.
func (ds *brokerDisks) setHomeLocked(key partitionKey, d *brokerDisk) {
	if old := ds.mu.homes[key]; old != nil {
		ds.mu.load[old]--
		delete(ds.mu.homes, key)
	}
	if d != nil {
		ds.mu.load[d]++
		ds.mu.homes[key] = d
	}
}

// rehome notes that a replica has moved.
func (ds *brokerDisks) rehome(key partitionKey, d *brokerDisk) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.setHomeLocked(key, d)
}

func (ds *brokerDisks) refuse(key partitionKey, why error) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ds.mu.refused[key] = why
}

func (ds *brokerDisks) isRefused(key partitionKey) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return ds.mu.refused[key] != nil
}

// prefer notes where a replica is to go if the broker gets it.
func (ds *brokerDisks) prefer(topic string, index int32, d *brokerDisk) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.mu.preferred == nil || len(ds.mu.preferred) >= preferredMax {
		ds.mu.preferred = map[topicIndex]*brokerDisk{}
	}
	ds.mu.preferred[topicIndex{strings.Clone(topic), index}] = d
}

// placePreferred gives a new replica the home that was asked for, if one was.
func (ds *brokerDisks) placePreferred(topic string, key partitionKey) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	name := topicIndex{topic, key.index}
	if d := ds.mu.preferred[name]; d != nil && d.failure() == nil && ds.mu.homes[key] == nil {
		ds.setHomeLocked(key, d)
	}
	delete(ds.mu.preferred, name)
}

// forget forgets the replicas of a deleted topic.
func (ds *brokerDisks) forget(topic layout.ID, partitions int) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	for i := range int32(partitions) {
		ds.setHomeLocked(partitionKey{topic, i}, nil)
		delete(ds.mu.refused, partitionKey{topic, i})
	}
}

// registration returns the directories as the broker registers them.
func (ds *brokerDisks) registration() []layout.Directory {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	return ds.mu.registered
}

// close gives the directories back. One that is offline has been reported, and is not marked clean.
func (ds *brokerDisks) close(clean bool) (err error) {
	for _, d := range ds.all {
		switch {
		case d.lock == nil:
		case d.failure() != nil:
			_ = d.close(false)
		default:
			err = errors.Join(err, d.close(clean))
		}
	}
	return err
}
