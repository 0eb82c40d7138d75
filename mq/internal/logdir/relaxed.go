package logdir

import (
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// relaxedBytesMax bounds the list of relaxed topics when it is read.
const relaxedBytesMax = 64 << 20

// relaxedTopics is the file relaxed, with one id a line: the topics whose acknowledged records may be only in the page
// cache. A topic is added before its first unsynced record is acknowledged, and removed once all its records are synced
// and new ones are synced first. After a power failure this list decides, not the topic's current configuration.
//
// The goroutine that starts the broker changes it, and later the one that applies images. Others may read it.
type relaxedTopics struct {
	fs   vfs.FS
	name string
	ids  atomic.Pointer[map[layout.ID]bool] // replaced with each change
	lock chan struct{}                      // held while the file is written
	lost error                              // why the start could not read it
}

// load reads the file, which earlier releases do not write. After a clean end nothing is relaxed: every log was synced.
func (r *relaxedTopics) load(clean bool) error {
	ids := map[layout.ID]bool{}
	r.ids.Store(&ids)
	r.lock = make(chan struct{}, 1)
	if clean {
		return r.remove()
	}
	data, err := vfs.ReadFile(r.fs, r.name, relaxedBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if partition.IsDamage(err) {
		r.lost = err
	} else if err != nil {
		return err
	}
	for line := range strings.Lines(string(data)) {
		id, err := layout.ParseID(strings.TrimSuffix(line, "\n"))
		if err != nil {
			r.lost = err
			break
		}
		ids[id] = true
	}
	return nil
}

// assumeRelaxed replaces a damaged list by one of all topics that have files here.
func (d *Dir) assumeRelaxed() error {
	if d.relaxed.lost == nil {
		return nil
	}
	d.log.Warn("the list of topics that relax flush is damaged: any topic may have been in it", "file", d.relaxed.name, "err", d.relaxed.lost)
	all := maps.Clone(*d.relaxed.ids.Load())
	for key := range d.found {
		all[key.Topic] = true
	}
	d.relaxed.ids.Store(&all)
	return vfs.WriteFile(d.fs, d.relaxed.name, encodeRelaxed(all))
}

// mendRelaxed writes the file anew if it differs from the list in memory.
func (d *Dir) mendRelaxed() error {
	d.relaxed.lock <- struct{}{}
	defer func() { <-d.relaxed.lock }()
	return d.mendFile(relaxedFile, encodeRelaxed(*d.relaxed.ids.Load()), nil)
}

// remove removes the file. The removal need not be durable: a topic that is listed needlessly only makes its replicas
// leave their ISRs and catch up.
func (r *relaxedTopics) remove() error {
	if err := r.fs.Remove(r.name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// add and forget change the list durably, or not at all.
func (r *relaxedTopics) add(topics []layout.ID) error {
	next := maps.Clone(*r.ids.Load())
	for _, id := range topics {
		next[id] = true
	}
	return r.write(next)
}

func (r *relaxedTopics) forget(topics []layout.ID) error {
	next := maps.Clone(*r.ids.Load())
	for _, id := range topics {
		delete(next, id)
	}
	return r.write(next)
}

func (r *relaxedTopics) write(next map[layout.ID]bool) error {
	if maps.Equal(next, *r.ids.Load()) {
		return nil
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	if err := vfs.WriteFile(r.fs, r.name, encodeRelaxed(next)); err != nil {
		return err
	}
	r.ids.Store(&next)
	return nil
}

func encodeRelaxed(ids map[layout.ID]bool) (text []byte) {
	for _, id := range slices.SortedFunc(maps.Keys(ids), func(a, b layout.ID) int { return slices.Compare(a[:], b[:]) }) {
		text = append(text, id.String()+"\n"...)
	}
	return text
}

// Relaxes reports whether the directory has noted that the topic relaxes flush.
func (d *Dir) Relaxes(topic layout.ID) bool { return (*d.relaxed.ids.Load())[topic] }

// Relaxes reports whether every online directory has noted that a topic relaxes flush.
func (set *Set) Relaxes(topic layout.ID) bool {
	return !slices.ContainsFunc(set.All(), func(d *Dir) bool { return d.Failure() == nil && !d.Relaxes(topic) })
}

// RelaxedTopics returns the topics that any online directory has noted as relaxed.
func (set *Set) RelaxedTopics() map[layout.ID]bool {
	noted := map[layout.ID]bool{}
	for _, d := range set.Online() {
		maps.Copy(noted, *d.relaxed.ids.Load())
	}
	return noted
}

// NoteRelaxed notes durably, in every online directory, that the topics relax flush.
func (set *Set) NoteRelaxed(topics []layout.ID) error {
	return set.Each(func(d *Dir) error { return d.relaxed.add(topics) })
}

// ForgetRelaxed undoes NoteRelaxed. The caller has synced the topics' logs.
func (set *Set) ForgetRelaxed(topics []layout.ID) error {
	return set.Each(func(d *Dir) error { return d.relaxed.forget(topics) })
}

// ForgetLostRelaxed clears the notes of the directories that have not survived. The caller has taken the replicas of
// those topics out of their ISRs.
func (set *Set) ForgetLostRelaxed() error {
	return set.Each(func(d *Dir) error {
		if d.survived {
			return nil
		}
		return d.relaxed.write(map[layout.ID]bool{})
	})
}
