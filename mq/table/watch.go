package table

import (
	"context"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
)

// pendingMax bounds the changes that wait for one watcher.
const pendingMax = 1024

// watcher is one loop over Watch. The store's mutex guards pending and base.
type watcher struct {
	prefix  string
	wake    chan struct{}
	pending []row
	// base is set while changes are not collected. It is the state that the loop will have seen after the changes in
	// pending.
	base *rows
}

// noteLocked tells the watcher of a change. all holds the rows before that change.
func (w *watcher) noteLocked(all *rows, change row) {
	switch {
	case w.base != nil || !strings.HasPrefix(change.key, w.prefix):
	case len(w.pending) == pendingMax:
		w.skipLocked(all)
	default:
		w.pending = append(w.pending, change)
		wake.Up(w.wake)
	}
}

// skipLocked stops collecting changes, and keeps a snapshot of the rows. The loop later gets the difference from that
// snapshot.
func (w *watcher) skipLocked(all *rows) {
	if w.base == nil {
		w.base = all.Clone()
		wake.Up(w.wake)
	}
}

// watch yields the state and then the changes. It returns nil when ctx ends or yield returns false.
func (s *store) watch(ctx context.Context, prefix string, yield func(row) bool) error {
	w := &watcher{prefix: prefix, wake: make(chan struct{}, 1), base: newRows()}
	s.mu.Lock()
	s.mu.watchers[w] = struct{}{}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.mu.watchers, w)
	}()

	for ctx.Err() == nil && s.ctx.Err() == nil {
		s.mu.Lock()
		changes := slices.Values(w.pending)
		if len(w.pending) == 0 && w.base != nil {
			changes, w.base = difference(w.base, s.mu.reader.rows.Clone(), prefix), nil
		} else if w.base != nil {
			wake.Up(w.wake)
		}

		w.pending = nil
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
	return mq.ErrClosed
}
