package table

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
)

// A slow watcher must neither block the table nor use unbounded memory. Each watcher queues up to pendingMax changes.
// Beyond that it keeps a snapshot of the rows instead, and later receives the difference between the snapshot and the
// current rows. A new watcher starts with an empty snapshot, so it first receives the whole state.

// pendingMax bounds the changes that wait for one watcher.
const pendingMax = 1024

// watcher is one loop over Watch. The store's mutex guards pending and snapshot.
type watcher struct {
	prefix  string
	wake    chan struct{}
	pending []row
	// snapshot is set while changes are not collected. It is the state that the loop will have seen after the changes
	// in pending.
	snapshot *rows
}

// watchers finds the watchers of a key without visiting the others.
type watchers struct {
	byPrefix map[string]map[*watcher]struct{}
	lengths  map[int]int // how many watchers have a prefix of each length
}

func newWatchers() watchers {
	return watchers{byPrefix: map[string]map[*watcher]struct{}{}, lengths: map[int]int{}}
}

func (ws watchers) add(w *watcher) {
	if ws.byPrefix[w.prefix] == nil {
		ws.byPrefix[w.prefix] = map[*watcher]struct{}{}
	}
	ws.byPrefix[w.prefix][w] = struct{}{}
	ws.lengths[len(w.prefix)]++
}

func (ws watchers) remove(w *watcher) {
	delete(ws.byPrefix[w.prefix], w)
	if len(ws.byPrefix[w.prefix]) == 0 {
		delete(ws.byPrefix, w.prefix)
	}
	ws.lengths[len(w.prefix)]--
	if ws.lengths[len(w.prefix)] == 0 {
		delete(ws.lengths, len(w.prefix))
	}
}

// notifyLocked tells a change to the watchers of its key. all holds the rows before that change.
func (ws watchers) notifyLocked(all *rows, change row) {
	for length := range ws.lengths {
		if length > len(change.key) {
			continue
		}
		for w := range ws.byPrefix[change.key[:length]] {
			w.notifyLocked(all, change)
		}
	}
}

// snapshotLocked calls snapshotLocked of every watcher.
func (ws watchers) snapshotLocked(all *rows) {
	for _, samePrefix := range ws.byPrefix {
		for w := range samePrefix {
			w.snapshotLocked(all)
		}
	}
}

// notifyLocked tells the watcher of a change. all holds the rows before that change.
func (w *watcher) notifyLocked(all *rows, change row) {
	if w.snapshot != nil {
		return
	}
	if len(w.pending) == pendingMax {
		w.snapshotLocked(all)
		return
	}
	w.pending = append(w.pending, change)
	wake.Up(w.wake)
}

// takeLocked returns the watcher's next changes: the queued ones if there are any, or else the difference between its
// snapshot and the current rows. The caller may iterate over them without the mutex.
func (w *watcher) takeLocked(current *rows) iter.Seq[row] {
	if len(w.pending) == 0 && w.snapshot != nil {
		changes := difference(w.snapshot, current.snapshot(), w.prefix)
		w.snapshot = nil
		return changes
	}

	if w.snapshot != nil {
		wake.Up(w.wake) // the next call returns the difference
	}
	changes := slices.Values(w.pending)
	w.pending = nil
	return changes
}

// snapshotLocked stops collecting changes, and keeps a snapshot of the rows. The loop later gets the difference from
// that snapshot.
func (w *watcher) snapshotLocked(all *rows) {
	if w.snapshot == nil {
		w.snapshot = all.snapshot()
		wake.Up(w.wake)
	}
}

// watch yields the state and then the changes. It returns nil when ctx ends or yield returns false.
func (s *store) watch(ctx context.Context, prefix string, yield func(row) bool) error {
	w := &watcher{prefix: prefix, wake: make(chan struct{}, 1), snapshot: newRows()}
	s.mu.Lock()
	s.mu.watchers.add(w)
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.watchers.remove(w)
	}()

	for ctx.Err() == nil && s.ctx.Err() == nil {
		s.mu.Lock()
		changes := w.takeLocked(s.mu.reader.rows)
		s.mu.Unlock()
		for change := range changes {
			if ctx.Err() != nil || !yield(change) {
				return nil
			}
		}

		select {
		case <-w.wake:
		case <-ctx.Done():
		case <-s.ctx.Done():
		}
	}

	if ctx.Err() != nil {
		return nil
	}
	s.source.EndLoop(ctx)
	return cmp.Or(s.client.Err(), mq.ErrClosed)
}
