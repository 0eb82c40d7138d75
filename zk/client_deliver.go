package zk

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// This file hands events and replies to the program in the order of their arrival, so that the program learns of a
// change before it sees the changed data.
//
//  1. put queues what has arrived. The reply to a synchronous request skips the queue if no event is ahead of it.
//     Otherwise the reply is held in the queue until that event's callbacks have returned.
//  2. drain delivers the queued items, on one goroutine at a time. If nobody is draining, the connection's reader
//     drains what it has just put. For items from elsewhere (add), the delivery goroutine (run) does so.
//  3. A callback may block. checkSlow, on a timer, then releases the held replies. If the callback runs on the
//     connection's reader, checkSlow also starts a new reader.

// replyDelayMax is the period of checkSlow, so a reply is held for one to two times that at most. Callbacks take
// microseconds: the limit is for one that waits for a lock that the reply's caller holds.
const replyDelayMax = 100 * time.Millisecond

// deliveryItem is one thing to deliver: an event to watches, a state to its watchers, or a finished request to its
// caller. The first two count as events, and have no request r.
type deliveryItem struct {
	ev            Event
	watchers      []*watcher
	stateWatchers []*stateWatcher
	r             *request
}

func (it *deliveryItem) isEvent() bool { return it.r == nil }

// hasWaitingCaller reports whether the item is a synchronous request, which is delivered without a callback.
func (it *deliveryItem) hasWaitingCaller() bool { return it.r != nil && it.r.callback == nil }

// delivery is a client's queue of items. It is unbounded, so it never blocks the connection and never drops an item.
// The program itself limits the queue: each one-shot watch that it sets yields one event.
type delivery struct {
	gid    atomic.Uint64              // id of the goroutine that runs callbacks, or did last
	reader atomic.Pointer[clientConn] // the connection whose reader last ran callbacks, if any

	mu struct {
		sync.Mutex
		queue  []deliveryItem
		head   int // queue[:head] has been taken
		events int // events that are queued or being delivered

		// Each of these flags spans a part of the one before it.
		draining   bool // from when put or begin picks a goroutine to drain, until next finds the queue empty
		inItem     bool // from when next takes an item, until the following call of next
		itemIsSlow bool // from when checkSlow finds that item stuck, until the following call of next

		closed bool // set by close: the delivery goroutine ends when the queue is empty
		exited bool // it has ended; put clears this, and starts it again for a late item

		slow slowCheck
	}

	c       *Client
	wake    chan struct{} // wakes the delivery goroutine; capacity 1
	done    chan struct{} // closed when the delivery goroutine has returned, the first time
	endOnce sync.Once
}

func (d *delivery) init(c *Client) {
	d.c = c
	d.wake = make(chan struct{}, 1)
	d.done = make(chan struct{})
}

// add is put for a caller that leaves the draining to others. It does not block.
func (d *delivery) add(items []deliveryItem) {
	const canDrain = false
	d.put(items, canDrain)
}

// put queues items, takes ownership of them, and returns an empty slice for reuse. A caller that offers to deliver
// the items itself sets canDrain, and must then call drain if put returns true.
func (d *delivery) put(items []deliveryItem, canDrain bool) (spare []deliveryItem, drain bool) {
	if len(items) == 0 {
		return items, false
	}

	d.mu.Lock()
	items = d.wakeCallersLocked(items)
	if len(items) == 0 {
		d.mu.Unlock()
		return items, false
	}
	spare = d.enqueueLocked(items)
	restart := d.mu.exited
	d.mu.exited = false
	otherWillDrain := d.mu.draining || restart
	drain = canDrain && !otherWillDrain
	if drain {
		d.mu.draining = true
	}
	d.mu.Unlock()

	switch {
	case restart:
		go d.run()
	case !drain:
		d.wakeUp()
	}
	return spare, drain
}

// wakeCallersLocked counts the events among items, and wakes the callers whose replies need not wait for an earlier
// event. It returns the other items, which must be queued.
func (d *delivery) wakeCallersLocked(items []deliveryItem) []deliveryItem {
	kept := 0
	for i := range items {
		it := &items[i]
		if it.isEvent() {
			d.mu.events++
		}
		holdReplies := d.mu.events > 0 && !d.mu.itemIsSlow && !d.mu.closed
		if it.hasWaitingCaller() && (!holdReplies || it.r.urgent) { // urgent: the caller is itself a callback
			it.r.ready <- struct{}{}
			continue
		}
		if kept < i {
			items[kept] = *it
		}
		kept++
	}
	clear(items[kept:])
	return items[:kept]
}

// enqueueLocked queues items, and returns an empty slice for reuse. An empty queue is swapped, which saves a copy.
func (d *delivery) enqueueLocked(items []deliveryItem) (spare []deliveryItem) {
	if len(d.mu.queue) == 0 {
		spare = d.mu.queue
		d.mu.queue = items
		return spare
	}
	d.mu.queue = append(d.mu.queue, items...)
	clear(items)
	return items[:0]
}

func (d *delivery) wakeUp() { wake.Up(d.wake) }

// run is the delivery goroutine. It ends when close has been called and the queue is empty.
func (d *delivery) run() {
	returned := false
	defer func() {
		if !returned { // a callback has ended this goroutine, as a test's FailNow does
			go d.run()
			return
		}
		d.endOnce.Do(func() { close(d.done) })
	}()
	id := goid.Current()
	for {
		drain, ended := d.begin()
		if ended {
			returned = true
			return
		}
		if drain {
			d.drain(id)
		}
		<-d.wake
	}
}

// begin decides, and records, whether the delivery goroutine drains the queue or ends. While a reader is draining, it
// does neither.
func (d *delivery) begin() (drain, ended bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.draining {
		return false, false
	}
	empty := d.waitingLocked() == 0
	d.mu.draining = !empty
	d.mu.exited = empty && d.mu.closed
	if d.mu.exited {
		d.stopSlowCheckLocked()
	}
	return d.mu.draining, d.mu.exited
}

// close lets the goroutine end once it has delivered what is queued.
func (d *delivery) close() {
	d.mu.Lock()
	d.mu.closed = true
	d.mu.Unlock()
	d.wakeUp()
}

// drain delivers the queued items. id identifies the calling goroutine.
func (d *delivery) drain(id uint64) {
	d.gid.Store(id)
	var it deliveryItem
	eventDone, returned := false, false
	defer func() {
		if !returned {
			d.resumeAfterGoexit(it)
		}
	}()
	for {
		var found bool
		it, found = d.next(eventDone)
		if !found {
			returned = true
			return
		}
		switch {
		case it.isEvent():
			it.call()
		case it.hasWaitingCaller():
			it.r.ready <- struct{}{}
		default: // an asynchronous request
			it.r.decode(d.c.cfg.Chroot)
			it.r.callback(it.r)
			d.c.recycle(it.r)
		}
		eventDone = it.isEvent()
	}
}

// next takes the next item. If there is none it returns false, and another goroutine may drain. eventDone means that
// the previous item was an event whose callbacks have returned.
func (d *delivery) next(eventDone bool) (it deliveryItem, found bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if eventDone {
		d.mu.events--
	}
	d.mu.inItem = d.waitingLocked() > 0
	d.mu.itemIsSlow = false
	if !d.mu.inItem {
		d.mu.queue = d.mu.queue[:0]
		d.mu.head = 0
		if cap(d.mu.queue) > 4096 { // frees the memory of a burst
			d.mu.queue = nil
		}
		d.mu.draining = false
		if d.mu.closed {
			d.wakeUp() // the delivery goroutine may end now
		}
		return deliveryItem{}, false
	}

	// A busy queue may never become empty, so the taken items are also dropped once they make up half of a long queue.
	if d.mu.head >= 1024 && 2*d.mu.head >= len(d.mu.queue) {
		n := copy(d.mu.queue, d.mu.queue[d.mu.head:])
		clear(d.mu.queue[n:])
		d.mu.queue = d.mu.queue[:n]
		d.mu.head = 0
	}
	it = d.mu.queue[d.mu.head]
	d.mu.queue[d.mu.head] = deliveryItem{}
	d.mu.head++
	d.mu.slow.takenCount++
	d.startSlowCheckLocked()
	return it, true
}

// waitingLocked returns the number of items that have not been taken.
func (d *delivery) waitingLocked() int { return len(d.mu.queue) - d.mu.head }

// call runs an event's callbacks. It removes each one first, so that resumeAfterGoexit repeats none.
func (it *deliveryItem) call() {
	for len(it.watchers) > 0 {
		w := it.watchers[0]
		it.watchers = it.watchers[1:]
		w.fn(it.ev)
	}
	for len(it.stateWatchers) > 0 {
		s := it.stateWatchers[0]
		it.stateWatchers = it.stateWatchers[1:]
		if !s.stopped.Load() {
			s.fn(it.ev.State)
		}
	}
}

// resumeAfterGoexit lets other goroutines continue after a callback has ended its goroutine, as a test's FailNow does.
// An interrupted event returns to the queue, with the watchers that have not been called yet.
func (d *delivery) resumeAfterGoexit(it deliveryItem) {
	d.mu.Lock()
	if it.isEvent() {
		d.mu.head--
		d.mu.queue[d.mu.head] = it
	}
	d.mu.inItem = false
	d.mu.draining = false
	d.mu.Unlock()
	d.replaceBusyReader()
	d.wakeUp()
}

// slowCheck is the state of checkSlow. Setting a timer for each callback costs too much, so one timer serves many, and
// checkSlow measures progress by counting items.
type slowCheck struct {
	timer    *time.Timer // runs checkSlow
	timerSet bool

	takenCount    uint64 // items that next has taken so far
	takenAtCheck  uint64 // takenCount when the timer was last set
	queuedAtCheck uint64 // takenCount plus the waiting items at the last check; 0 before the first check
}

// startSlowCheckLocked sets the timer of checkSlow, unless it is set already.
func (d *delivery) startSlowCheckLocked() {
	if d.mu.slow.timerSet {
		return
	}
	d.mu.slow.timerSet = true
	d.mu.slow.takenAtCheck = d.mu.slow.takenCount
	d.mu.slow.queuedAtCheck = 0
	if d.mu.slow.timer == nil {
		d.mu.slow.timer = time.AfterFunc(replyDelayMax, d.checkSlow)
	} else {
		d.mu.slow.timer.Reset(replyDelayMax)
	}
}

// stopSlowCheckLocked stops the timer, which would keep a closed client in memory, with all that its callbacks use.
func (d *delivery) stopSlowCheckLocked() {
	if d.mu.slow.timerSet && d.mu.slow.timer.Stop() {
		d.mu.slow.timerSet = false
	}
}

// checkSlow releases the replies that have been held for a whole period. Say that at the last check 10 items had been
// taken and 5 more waited, so takenAtCheck is 10 and queuedAtCheck is 15.
//
//  1. No item is being delivered: the timer rests until the next one is taken.
//  2. takenCount is still 10: one callback is stuck. All held replies are released, and the timer rests too.
//  3. takenCount is 12: the queue moves, but its first 3 items waited at the last check already. The replies among
//     them are released, and the check is repeated.
func (d *delivery) checkSlow() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.inItem { // case 1
		d.mu.slow.timerSet = false
		return
	}

	stuckInOneItem := d.mu.slow.takenCount == d.mu.slow.takenAtCheck
	if stuckInOneItem { // case 2
		d.mu.slow.timerSet = false
		d.mu.itemIsSlow = true
		d.releaseLocked(d.waitingLocked())
	} else { // case 3
		if d.mu.slow.queuedAtCheck > d.mu.slow.takenCount {
			d.releaseLocked(int(d.mu.slow.queuedAtCheck - d.mu.slow.takenCount))
		}
		d.mu.slow.takenAtCheck = d.mu.slow.takenCount
		d.mu.slow.queuedAtCheck = d.mu.slow.takenCount + uint64(d.waitingLocked())
		d.mu.slow.timer.Reset(replyDelayMax)
	}
	d.replaceBusyReader()
}

// releaseLocked gives held requests to their callers, if they are among the next n items.
func (d *delivery) releaseLocked(n int) {
	kept := d.mu.queue[:d.mu.head]
	for i, it := range d.mu.queue[d.mu.head:] {
		if i >= n || !it.hasWaitingCaller() {
			kept = append(kept, it)
			continue
		}
		it.r.ready <- struct{}{}
	}
	clear(d.mu.queue[len(kept):])
	d.mu.queue = kept
}

// replaceBusyReader starts a new reader if the current one is running callbacks.
func (d *delivery) replaceBusyReader() {
	if cn := d.reader.Load(); cn != nil {
		cn.replaceReader()
	}
}

// keepReadingIfCallback is for a caller that is about to wait for a response. If that caller is a callback, it makes
// sure that another goroutine reads the connection.
func (d *delivery) keepReadingIfCallback() (isCallback bool) {
	if !d.runsCallback() || goid.Current() != d.gid.Load() {
		return false
	}
	d.replaceBusyReader()
	return true
}

// runsCallback reports whether a callback may be running.
func (d *delivery) runsCallback() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.inItem
}
