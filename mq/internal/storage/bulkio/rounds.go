package bulkio

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// aloneMax is how many callers sync their own files at a time. Each takes a thread.
	aloneMax = 8
	// roundMin is from how many callers on a sync of the file system is worth what else it writes.
	roundMin = 16
	// A round begins when no caller has come for gatherStep, and after gatherSteps of them at the latest.
	gatherStep  = time.Millisecond
	gatherSteps = 20
	// A round that takes longer than slowEach for each of its callers has mostly written other files. There is no other
	// for as long as it took.
	slowEach = 5 * time.Millisecond
)

// rounds is group commit for files that have nothing in common but their file system.
type rounds struct {
	all   func() error  // syncs the file system; nil: nothing does
	alone chan struct{} // has an element for each caller that syncs its own file
	turn  chan struct{} // has an element while a round is under way
	// changes counts the changes that have ended, and durable those that a round has covered. The first stands for
	// whatever the last process left.
	changes, durable atomic.Uint64

	mu struct {
		sync.Mutex
		next   *round // has not begun
		failed bool
		rest   time.Time // no round before
	}
}

// round is one sync of the file system. It covers the callers that joined before it began.
type round struct {
	callers int // one for each sync that it replaces
	done    chan struct{}
	synced  bool // set before done is closed
}

func newRounds(all func() error) *rounds {
	r := &rounds{all: all, alone: make(chan struct{}, aloneMax), turn: make(chan struct{}, 1)}
	r.mu.failed = all == nil
	r.changed()
	return r
}

// changed must be called at the end of every change to a file or a directory, also of one that has failed.
func (r *rounds) changed() { r.changes.Add(1) }

// sync makes a file durable: by own, or with others if many wait and covered says that the file is on this file system.
// Then it has nothing to wait for if nothing has changed since a round began, as when a start recovers its logs.
func (r *rounds) sync(own func() error, covered func() bool) error {
	settled := r.changes.Load() <= r.durable.Load()
	crowded := len(r.turn) > 0 || len(r.alone) == aloneMax
	if (settled || crowded) && covered() && (settled || r.join(1)) {
		return nil
	}
	r.alone <- struct{}{}
	defer func() { <-r.alone }()
	return own()
}

// join waits for the next round in place of so many syncs, and reports whether that has synced the file system.
func (r *rounds) join(syncs int) bool {
	r.mu.Lock()
	if r.mu.failed || time.Now().Before(r.mu.rest) {
		r.mu.Unlock()
		return false
	}
	first := r.mu.next == nil
	if first {
		r.mu.next = &round{done: make(chan struct{})}
	}
	next := r.mu.next
	next.callers += syncs
	r.mu.Unlock()
	if first {
		r.lead(next)
	}
	<-next.done
	return next.synced
}

// lead carries a round out. A failure names no file and is told once only, so that later rounds would prove nothing:
// from then on every caller syncs its own file, and learns of that file's failure.
func (r *rounds) lead(next *round) {
	defer close(next.done)
	r.turn <- struct{}{}
	defer func() { <-r.turn }()
	if !r.gather(next) {
		return
	}
	begin, changes := time.Now(), r.changes.Load()
	if next.synced = r.all() == nil; next.synced {
		r.durable.Store(changes)
	} else {
		r.changed() // the failure may be that of an earlier write
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.failed = !next.synced
	if took := time.Since(begin); took > time.Duration(next.callers)*slowEach {
		r.mu.rest = time.Now().Add(took)
	}
}

// gather waits while callers keep coming, closes the round to others, and reports whether it is to take place.
func (r *rounds) gather(next *round) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for step, before := 0, 0; step < gatherSteps && next.callers > before; step++ {
		before = next.callers
		r.mu.Unlock()
		time.Sleep(gatherStep)
		r.mu.Lock()
	}
	r.mu.next = nil
	return next.callers >= roundMin && !r.mu.failed
}
