package zk

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

// replyDelayMax is how long a running callback may delay the replies that arrived after its event; they are released
// after one to two times replyDelayMax. Callbacks take microseconds: the limit is for one that waits for a lock that a
// caller holds.
const replyDelayMax = 100 * time.Millisecond

// deliveryItem is one thing to deliver: an event to watches, a state to its watchers, or a finished request to its
// caller. It is an event if it has watches or state watchers.
type deliveryItem struct {
	ev            Event
	watchers      []*watcher
	stateWatchers []*stateWatcher
	r             *request
}

func (it *deliveryItem) isEvent() bool { return it.r == nil }

// hasWaitingCaller reports whether the item is a synchronous request, which is delivered without a callback.
func (it *deliveryItem) hasWaitingCaller() bool { return it.r != nil && it.r.callback == nil }

// delivery runs a client's callbacks in order, on one goroutine at a time: its own or, while that is idle, a
// connection's reader; see clientConn.deliver. Its queue is unbounded, so it never blocks the connection and never
// drops an item. The program itself limits the queue: each one-shot watch that it sets yields one event.
//
// delivery also orders events before newer data. A reply that arrived after an event is queued behind it, and reaches
// its caller when the event's callbacks have returned. There are two exceptions: a reply that a callback waits for
// (request.urgent), and one that a slow callback has delayed for replyDelayMax.
//
// The goroutine that sets draining delivers items until the queue is empty, and then clears the flag. Meanwhile a timer
// runs checkSlow, which detects a stuck callback by seeing that no further item was taken. After close, the delivery
// goroutine ends when the queue is empty, and a later item starts it again.
type delivery struct {
	gid    atomic.Uint64              // id of the goroutine that runs callbacks, or did last
	reader atomic.Pointer[clientConn] // the connection whose reader last ran callbacks, if any

	mu struct {
		sync.Mutex
		queue         []deliveryItem
		head          int // queue[:head] has been taken
		events        int // in the queue or running
		closed        bool
		exited        bool   // the delivery goroutine has returned
		draining      bool   // a goroutine is in drain, or about to be
		inItem        bool   // that goroutine is delivering an item
		itemIsSlow    bool   // replies are not held for that item
		takenCount    uint64 // items taken so far
		timerSet      bool
		takenAtCheck  uint64      // takenCount when the timer was set
		queuedAtCheck uint64      // items queued so far, as of the last checkSlow
		timer         *time.Timer // runs checkSlow
	}

	c       *Client
	wake    chan struct{} // capacity 1
	done    chan struct{} // closed when the goroutine has returned, the first time
	endOnce sync.Once
}

func (d *delivery) init(c *Client) {
	d.c = c
	d.wake = make(chan struct{}, 1)
	d.done = make(chan struct{})
}

// add delivers, in order, the items from one read of the connection or one change of state. It does not block.
func (d *delivery) add(items []deliveryItem) {
	const canDrain = false
	d.put(items, canDrain)
}

// put is add, but takes ownership of items and returns an empty slice for reuse. A caller that offers to deliver the
// items itself sets canDrain, and must then call drain if put returns true.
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
		if it.hasWaitingCaller() && (!holdReplies || it.r.urgent) {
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

// checkSlow detects slow callbacks. It then releases held replies to their callers, and lets another goroutine read the
// connection. It runs on a timer that is shared by many callbacks, because setting one for each costs too much.
func (d *delivery) checkSlow() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mu.inItem {
		d.mu.timerSet = false
		return
	}

	stuckInOneItem := d.mu.takenCount == d.mu.takenAtCheck
	if stuckInOneItem {
		d.mu.timerSet = false
		d.mu.itemIsSlow = true
		d.releaseLocked(d.waitingLocked())
	} else {
		// The queue moves. Only the items that were in it at the last check have waited too long.
		if d.mu.queuedAtCheck > d.mu.takenCount {
			d.releaseLocked(int(d.mu.queuedAtCheck - d.mu.takenCount))
		}
		d.mu.takenAtCheck = d.mu.takenCount
		d.mu.queuedAtCheck = d.mu.takenCount + uint64(d.waitingLocked())
		d.mu.timer.Reset(replyDelayMax)
	}
	d.replaceBusyReader()
}

// waitingLocked returns the number of items that have not been taken.
func (d *delivery) waitingLocked() int { return len(d.mu.queue) - d.mu.head }

// replaceBusyReader starts a new reader if the current one is running callbacks.
func (d *delivery) replaceBusyReader() {
	if cn := d.reader.Load(); cn != nil {
		cn.replaceReader()
	}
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
			d.wakeUp()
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
	d.mu.takenCount++
	d.startSlowCheckLocked()
	return it, true
}

// startSlowCheckLocked sets the timer of checkSlow, unless it is set already.
func (d *delivery) startSlowCheckLocked() {
	if d.mu.timerSet {
		return
	}
	d.mu.timerSet = true
	d.mu.takenAtCheck = d.mu.takenCount
	d.mu.queuedAtCheck = 0
	if d.mu.timer == nil {
		d.mu.timer = time.AfterFunc(replyDelayMax, d.checkSlow)
	} else {
		d.mu.timer.Reset(replyDelayMax)
	}
}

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
	return d.mu.draining, d.mu.exited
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

// close lets the goroutine end once it has delivered what is queued.
func (d *delivery) close() {
	d.mu.Lock()
	d.mu.closed = true
	d.mu.Unlock()
	d.wakeUp()
}

// runsCallback reports whether a callback may be running.
func (d *delivery) runsCallback() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.inItem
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
