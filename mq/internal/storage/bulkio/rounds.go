package bulkio

import (
	"sync"
	"sync/atomic"
	"time"
)

// One sync of the file system is cheaper than hundreds of syncs of small files, but it also writes other programs'
// data. Such a sync is called a round. Invariant: a round counts only for the changes that ended before it began.
//
//  1. While few callers sync, each syncs its own file.
//  2. Further callers join the next round. The first of them leads it, and waits briefly for more.
//  3. If enough have joined, the leader syncs the file system. Otherwise, or if that fails, each syncs its own file.

const (
	// aloneMax is how many callers sync their own files at a time. Each takes a thread.
	aloneMax = 8
	// roundMin is the least number of files' syncs for which a sync of the whole file system pays off.
	roundMin = 16
	// A round begins when no caller has come for gatherStep, and after gatherSteps of them at the latest.
	gatherStep  = time.Millisecond
	gatherSteps = 20
	// A round that takes longer than slowEach for each sync that it replaces has mostly written other files. Rounds
	// then pause for as long as that one took.
	slowEach = 5 * time.Millisecond
)

// rounds is group commit for files that have nothing in common but their file system.
type rounds struct {
	syncVolume func() error  // syncs the file system; nil if the system cannot
	aloneSlots chan struct{} // has an element for each caller that syncs its own file
	roundSlot  chan struct{} // has an element while a round is under way
	// changes counts the changes that have ended, and durable those that a round has covered. changes starts at 1, for
	// what the last process has left unsynced.
	changes, durable atomic.Uint64

	mu struct {
		sync.Mutex
		next      *round    // has not begun
		disabled  bool      // no more rounds take place: syncVolume is nil, or has failed
		notBefore time.Time // no round begins before this time
	}
}

// round is one sync of the file system. It covers the callers that joined before it began.
type round struct {
	syncs  int // how many syncs of files it replaces
	done   chan struct{}
	synced bool // set before done is closed
}

func newRounds(syncVolume func() error) *rounds {
	r := &rounds{syncVolume: syncVolume, aloneSlots: make(chan struct{}, aloneMax), roundSlot: make(chan struct{}, 1)}
	r.mu.disabled = syncVolume == nil
	r.noteChange()
	return r
}

// noteChange must be called at the end of every change to a file or a directory, also of one that has failed.
func (r *rounds) noteChange() { r.changes.Add(1) }

// sync makes a file durable. If many callers wait and onVolume says that the file is on this file system, it joins a
// round; otherwise it calls syncFile. It returns at once for such a file if nothing has changed since the last round
// began, as when a start recovers its logs.
func (r *rounds) sync(syncFile func() error, onVolume func() bool) error {
	allDurable := r.changes.Load() <= r.durable.Load()
	if allDurable && onVolume() {
		return nil
	}
	busy := len(r.roundSlot) > 0 || len(r.aloneSlots) == aloneMax
	if busy && onVolume() {
		if synced := r.join(1); synced {
			return nil
		}
	}

	r.aloneSlots <- struct{}{}
	defer func() { <-r.aloneSlots }()
	return syncFile()
}

// join adds a caller that needs this many syncs to the next round, and waits for it. It reports whether the round has
// synced the file system.
func (r *rounds) join(syncs int) bool {
	r.mu.Lock()
	if r.mu.disabled || time.Now().Before(r.mu.notBefore) {
		r.mu.Unlock()
		return false
	}

	leads := r.mu.next == nil
	if leads {
		r.mu.next = &round{done: make(chan struct{})}
	}
	next := r.mu.next
	next.syncs += syncs
	r.mu.Unlock()

	if leads {
		r.lead(next)
	}
	<-next.done
	return next.synced
}

// lead carries out a round. The kernel reports a failure only once and names no file, so later rounds would prove
// nothing. After a failure every caller therefore syncs its own file, and learns whether that file has failed.
func (r *rounds) lead(next *round) {
	defer close(next.done)
	r.roundSlot <- struct{}{}
	defer func() { <-r.roundSlot }()
	if takesPlace := r.gather(next); !takesPlace {
		return
	}

	begin := time.Now()
	changes := r.changes.Load()
	next.synced = r.syncVolume() == nil
	if next.synced {
		r.durable.Store(changes)
	} else {
		r.noteChange() // an earlier write may have failed, so sync must not take all files for durable
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.disabled = !next.synced
	if took := time.Since(begin); took > time.Duration(next.syncs)*slowEach {
		r.mu.notBefore = time.Now().Add(took)
	}
}

// gather waits while callers keep coming, closes the round to others, and reports whether it is to take place.
func (r *rounds) gather(next *round) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	syncsSeen := 0
	for step := 0; step < gatherSteps && next.syncs > syncsSeen; step++ {
		syncsSeen = next.syncs
		r.mu.Unlock()
		time.Sleep(gatherStep)
		r.mu.Lock()
	}
	r.mu.next = nil
	return next.syncs >= roundMin && !r.mu.disabled
}
