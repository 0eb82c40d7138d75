package logdir

import (
	"bytes"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// relaxedBytesMax bounds the list of relaxed topics when it is read.
const relaxedBytesMax = 64 << 20

// relaxedTopics is the file "relaxed", with one topic id a line. A relaxed topic acknowledges records before they are
// synced, so they may be only in the page cache. A topic is added before its first such acknowledgement. It is removed
// once it is no longer relaxed and all its records are synced. After a power failure this list says which replicas may
// have lost records; the topic's configuration cannot, since it may have changed.
//
// One goroutine at a time changes the list: the one that starts the broker, and later the one that applies changes of
// the metadata. Any goroutine may read it.
type relaxedTopics struct {
	fs     vfs.FS
	name   string
	ids    atomic.Pointer[idSet] // replaced with each change
	lock   chan struct{}         // a mutex that keeps mendRelaxed and a change from writing at once
	damage error                 // why load could not read the file; assumeRelaxed then replaces it
}

// idSet is a sorted set of topic ids. It is a slice because every new relaxed topic copies and writes the whole set.
type idSet []zklayout.ID

func compareIDs(a, b zklayout.ID) int { return bytes.Compare(a[:], b[:]) }

func (s idSet) has(id zklayout.ID) bool {
	_, ok := slices.BinarySearchFunc(s, id, compareIDs)
	return ok
}

// with returns a new set that also has ids.
func (s idSet) with(ids []zklayout.ID) idSet {
	next := make(idSet, 0, len(s)+len(ids))
	for _, id := range slices.Compact(slices.SortedFunc(slices.Values(ids), compareIDs)) {
		at, listed := slices.BinarySearchFunc(s, id, compareIDs)
		next = append(next, s[:at]...)
		s = s[at:]
		if !listed {
			next = append(next, id)
		}
	}
	return append(next, s...)
}

func (s idSet) encode() []byte {
	text := make([]byte, 0, len(s)*len(zklayout.ID{}.String()+"\n"))
	for _, id := range s {
		text = append(id.AppendTo(text), '\n')
	}
	return text
}

// decodeIDs is the inverse of encode. With an error, it returns the ids before the damaged line.
func decodeIDs(text []byte) (ids []zklayout.ID, _ error) {
	for line := range strings.Lines(string(text)) {
		id, err := zklayout.ParseID(strings.TrimSuffix(line, "\n"))
		if err != nil {
			return ids, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// load reads the file, which earlier releases do not write. After a clean end nothing is relaxed: every log was synced.
func (r *relaxedTopics) load(disk vfs.FS, name string, clean bool) error {
	r.fs = disk
	r.name = name
	r.ids.Store(new(idSet))
	r.lock = make(chan struct{}, 1)
	if clean {
		return r.remove()
	}

	data, err := vfs.ReadFile(r.fs, r.name, relaxedBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if partition.IsDamage(err) {
		r.damage = err
	} else if err != nil {
		return err
	}

	ids, err := decodeIDs(data)
	if err != nil {
		r.damage = err
	}
	r.ids.Store(new(idSet{}.with(ids)))
	return nil
}

// assumeRelaxed replaces a damaged list by one of all topics that have files here.
func (d *Dir) assumeRelaxed() error {
	if d.relaxed.damage == nil {
		return nil
	}
	d.log.Warn("the list of topics that relax flush is damaged: any topic may have been in it", "file", d.relaxed.name, "err", d.relaxed.damage)
	var found []zklayout.ID
	for key := range d.foundAtOpen {
		found = append(found, key.Topic)
	}
	all := d.relaxed.ids.Load().with(found)
	d.relaxed.ids.Store(&all)
	return vfs.WriteFile(d.fs, d.relaxed.name, all.encode())
}

// mendRelaxed writes the file anew if it differs from the list in memory.
func (d *Dir) mendRelaxed() error {
	d.relaxed.lock <- struct{}{}
	defer func() { <-d.relaxed.lock }()
	contentIfMissing := idSet{}.encode()
	return d.mendFile(relaxedFile, d.relaxed.ids.Load().encode(), contentIfMissing)
}

// remove removes the file. The removal need not be durable: a topic that is listed needlessly only makes its replicas
// leave their ISRs and catch up.
func (r *relaxedTopics) remove() error {
	return ignoreNotExist(r.fs.Remove(r.name))
}

// add and forget change the list durably, or not at all.
func (r *relaxedTopics) add(topics []zklayout.ID) error { return r.replace(r.ids.Load().with(topics)) }

func (r *relaxedTopics) forget(topics []zklayout.ID) error {
	forgotten := idSet{}.with(topics)
	return r.replace(slices.DeleteFunc(slices.Clone(*r.ids.Load()), forgotten.has))
}

func (r *relaxedTopics) replace(next idSet) error {
	if slices.Equal(next, *r.ids.Load()) {
		return nil
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	if err := vfs.WriteFile(r.fs, r.name, next.encode()); err != nil {
		return err
	}
	r.ids.Store(&next)
	return nil
}

// Relaxes reports whether the directory has noted that the topic relaxes flush.
func (d *Dir) Relaxes(topic zklayout.ID) bool { return d.relaxed.ids.Load().has(topic) }

// Relaxes reports whether every online directory has noted that a topic relaxes flush.
func (set *Set) Relaxes(topic zklayout.ID) bool {
	return !slices.ContainsFunc(set.All(), func(d *Dir) bool { return d.Failure() == nil && !d.Relaxes(topic) })
}

// RelaxedTopics returns the topics that any online directory has noted as relaxed.
func (set *Set) RelaxedTopics() map[zklayout.ID]bool {
	noted := map[zklayout.ID]bool{}
	for _, d := range set.Online() {
		for _, id := range *d.relaxed.ids.Load() {
			noted[id] = true
		}
	}
	return noted
}

// NoteRelaxed notes durably, in every online directory, that the topics relax flush.
func (set *Set) NoteRelaxed(topics []zklayout.ID) error {
	return set.Each(func(d *Dir) error { return d.relaxed.add(topics) })
}

// ForgetRelaxed undoes NoteRelaxed. The caller has synced the topics' logs.
func (set *Set) ForgetRelaxed(topics []zklayout.ID) error {
	return set.Each(func(d *Dir) error { return d.relaxed.forget(topics) })
}

// ClearLostRelaxed empties the list in each directory whose page cache was lost. The caller has taken the replicas of
// those topics out of their ISRs.
func (set *Set) ClearLostRelaxed() error {
	return set.Each(func(d *Dir) error {
		if d.pageCacheSurvived {
			return nil
		}
		return d.relaxed.replace(idSet{})
	})
}
