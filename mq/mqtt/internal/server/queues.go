package server

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// Each client has a queue of output, and any number of clients may stop reading. The log keeps every message, so the
// gateway can refuse to queue one and offer it again later.
//
// Invariant: once the queues have used their part of the budget, a client's output grows only to about smallBytes.
//  1. recountQueueLocked adds up what each client holds: messages, replies, unacknowledged deliveries and its write
//     buffer.
//  2. That sum sets the pressure. The higher the pressure, the less offer queues and the less the writer copies.
//  3. Under pressure, checkQueue disconnects a client that holds more than its allowance and takes no message.
//
// Clients share a message's memory. A large message that is being written, or is next, is therefore pinned: it is
// reference-counted, and counts once for all those clients. A client is starved if pressure has kept a message out of
// its empty queue. No write will then restart its delivery, so checkQueue does.

const (
	// queueBytesMax bounds the messages that wait in memory for one client. queueBytesMin is the bound under pressure.
	queueBytesMax, queueBytesMin = 1 << 20, 16 << 10
	// ordinaryBytes and smallBytes are a client's allowance under high and under critical pressure.
	ordinaryBytes, smallBytes = 32 << 10, 2 << 10
	// stallTimeout is how long a client may exceed its allowance and take no message.
	stallTimeout = 30 * time.Second

	// queuesPart names the queues' part of the gateway's memory budget.
	queuesPart = "messages that wait for clients"
)

// pressure says how short of memory the queues are.
type pressure int

const (
	pressureNone pressure = iota
	// pressureHigh means that the bytes beyond each client's ordinaryBytes take half of the queues' part.
	pressureHigh
	// pressureCritical means that the bytes beyond each client's smallBytes take all of that part.
	pressureCritical
)

// allowance returns how many bytes a client may hold for any length of time.
func (p pressure) allowance() int {
	switch p {
	case pressureHigh:
		return ordinaryBytes
	case pressureCritical:
		return smallBytes
	}
	return math.MaxInt
}

// queueBytes returns the bound of the messages that wait for one client.
func (p pressure) queueBytes() int {
	if p == pressureNone {
		return queueBytesMax
	}
	return queueBytesMin
}

// writeBytes returns about how much a writer may copy into its buffer, and how many bytes of replies may wait.
func (p pressure) writeBytes() int { return min(writeBytes, p.allowance()) }

// queues counts the memory for the output of all clients. A message counts for each client that awaits it, except that
// a pinned message counts once for all that have pinned it. It is safe for concurrent use.
type queues struct {
	bytesMax int64
	bytes    atomic.Int64
	// These are the parts of bytes that exceed the clients' allowances. Only they cause pressure, because the gateway
	// never takes an allowance back, and the pressure would then never end.
	beyondSmall, beyondOrdinary atomic.Int64
	starving                    atomic.Bool // some client may be starved

	mu   sync.Mutex
	pins map[*session.Message]int // the reference counts
}

// queueCount is one client's part of the queues.
type queueCount struct {
	bytes        int              // without the pinned messages
	bufferBytes  int              // the part of bytes that is the buffer of a write in progress
	first        *session.Message // the first message that waits, pinned if it is large
	writing      *session.Message // the pinned message whose payload is being written without a copy
	starvedBytes int              // the size of a message that was refused although the client's queue was empty
	stalled      time.Duration    // how long the client has exceeded its allowance and taken no message
}

// admits reports whether the client may get a message of some size.
func (q *queueCount) admits(size int, level pressure) bool {
	if level == pressureCritical && q.bytes-q.bufferBytes > smallBytes {
		return false
	}
	return size <= level.allowance()
}

func (q *queues) pressure() pressure {
	switch {
	case q.beyondSmall.Load() > q.bytesMax:
		return pressureCritical
	case q.beyondOrdinary.Load() > q.bytesMax/2:
		return pressureHigh
	}
	return pressureNone
}

// resize notes that what a client holds has changed from before to after bytes.
func (q *queues) resize(before, after int) {
	q.bytes.Add(int64(after - before))
	if max(before, after) > smallBytes {
		q.beyondSmall.Add(int64(max(after, smallBytes) - max(before, smallBytes)))
		q.beyondOrdinary.Add(int64(max(after, ordinaryBytes) - max(before, ordinaryBytes)))
	}
}

// addPinned counts the bytes of a pinned message, which no allowance covers. bytes is negative for its release.
func (q *queues) addPinned(bytes int) {
	q.bytes.Add(int64(bytes))
	q.beyondSmall.Add(int64(bytes))
	q.beyondOrdinary.Add(int64(bytes))
}

// pin pins m in place of the message in slot, which is a queueCount's first or writing. Either message may be nil.
func (q *queues) pin(slot **session.Message, m *session.Message) {
	old := *slot
	if old == m {
		return
	}
	*slot = m

	q.mu.Lock()
	defer q.mu.Unlock()
	if m != nil {
		q.pins[m]++
		if q.pins[m] == 1 {
			q.addPinned(m.Size)
		}
	}
	if old != nil {
		q.pins[old]--
		if q.pins[old] == 0 {
			delete(q.pins, old)
			q.addPinned(-old.Size)
		}
	}
}

// offer queues a message from the feed, which reads the log for all clients. It returns false if there is no space. The
// client is then behind: once its queue is empty, its writer has the missed messages read from the log again.
func (c *conn) offer(d session.Delivery, level pressure) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	admitted := c.mu.queue.admits(d.Size(), level)
	if !admitted && c.mu.session.QueuedBytes() == 0 {
		c.mu.queue.starvedBytes = d.Size()
		c.b.queues.starving.Store(true)
		return false
	}

	if !admitted || !c.mu.session.Offer(d, level.queueBytes()) {
		c.mu.behind = true
		return false
	}

	c.recountQueueLocked()
	if !c.mu.writing && !c.mu.session.Idle() {
		c.flushLocked()
	}
	return true
}

// offerShared queues a message of a shared subscription, if fewer than credit messages await the client.
func (c *conn) offerShared(d session.Delivery, credit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.stopped || c.mu.broken || !c.mu.session.WantsShared(credit) {
		return false
	}
	level := c.b.queues.pressure()
	if !c.mu.queue.admits(d.Size(), level) || c.mu.session.QueuedBytes() > level.queueBytes() {
		return false
	}

	c.mu.session.Offer(d, math.MaxInt)
	c.recountQueueLocked()
	c.flushLocked()
	return true
}

// recountQueueLocked brings the client's part of the queues up to date.
func (c *conn) recountQueueLocked() {
	bytes := c.mu.session.HeldBytes() + c.mu.queue.bufferBytes
	if first := c.mu.session.First(); first != nil && first.Size > ordinaryBytes {
		c.setCountLocked(bytes-first.Size, first)
	} else {
		c.setCountLocked(bytes, nil)
	}
}

// setCountLocked records that the client holds bytes, besides the message first, which it pins. first may be nil.
func (c *conn) setCountLocked(bytes int, first *session.Message) {
	c.b.queues.pin(&c.mu.queue.first, first)
	if bytes != c.mu.queue.bytes {
		c.b.queues.resize(c.mu.queue.bytes, bytes)
		c.mu.queue.bytes = bytes
	}
}

// uncountQueue removes a client from the queues, after its last write.
func (c *conn) uncountQueue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setCountLocked(0, nil)
}

// checkQueue runs once in a reclaimPeriod. It restarts the delivery to a starved client whose message now fits, and
// disconnects a client that has stalled with more than its allowance.
func (c *conn) checkQueue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := &c.mu.queue
	level := c.b.queues.pressure()
	if q.starvedBytes > 0 && q.admits(q.starvedBytes, level) {
		q.starvedBytes = 0
		c.mu.behind = true // makes the writer refill the empty queue
		c.flushLocked()
	}
	if q.starvedBytes > 0 {
		c.b.queues.starving.Store(true)
	}

	hasPinned := q.first != nil || q.writing != nil
	if !hasPinned && q.bytes <= smallBytes {
		q.stalled = 0
	}
	if level == pressureNone {
		return
	}

	if hasPinned || q.bytes > level.allowance() {
		q.stalled += reclaimPeriod
	}
	if q.stalled > stallTimeout {
		c.stopLocked(refusal(packet.QuotaExceeded, "the client has taken no message for %v, and the gateway needs its memory", stallTimeout))
	}
}
