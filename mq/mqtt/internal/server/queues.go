package server

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// This file bounds the memory of the output that waits for clients, any number of which may stop reading.
//
// The feed reads the Kafka log, and offers each message to the queue of each subscriber. The client's writer empties
// that queue into the socket. The log keeps the message, so offer may refuse it, and the feed reads it again later.
//
// A client "holds" its queued messages and replies, its unacknowledged deliveries, and its write buffer. What all
// clients hold sets the pressure, and the pressure sets each client's limits:
//
//	pressure  allowance  queue   write buffer
//	none      unlimited  1 MiB   32 KiB
//	high      32 KiB     16 KiB  32 KiB
//	critical  2 KiB      16 KiB  2 KiB
//
// The allowance does two things. A message that is larger is refused. And a client that holds more, and reads nothing
// for stallTimeout, is disconnected. Under critical pressure such a client also gets no further message.
//
// After a refusal, something must make the feed offer the message again:
//
//   - If the queue has messages, the client is "behind". Its writer asks the feed once it has emptied the queue.
//   - If the queue is empty, no write is coming, and the client is "starved". checkQueue wakes the writer once the
//     message would be admitted.
//
// A message of 1 MiB for 1,000 subscribers is in memory once, and should not count as 1,000 MiB. So a client "pins" a
// large message that is first in its queue or is being written. A pinned message counts once for all who pin it.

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
	// pressureHigh means that queues.beyondOrdinary exceeds half of the budget, queues.bytesMax.
	pressureHigh
	// pressureCritical means that queues.beyondSmall exceeds the whole budget.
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
	// beyondSmall and beyondOrdinary add up what each client holds beyond smallBytes and ordinaryBytes, plus the pinned
	// messages. A client with 40 KiB adds 38 KiB and 8 KiB. Only this excess causes pressure: clients within their
	// allowance are never disconnected, so pressure from their bytes might never end.
	beyondSmall, beyondOrdinary atomic.Int64
	starving                    atomic.Bool // some client may be starved, so reclaimMemory must call checkQueue

	mu   sync.Mutex
	pins map[*session.Message]int // the reference counts
}

// queueCount is one client's part of the queues.
type queueCount struct {
	bytes        int              // without the pinned messages
	bufferBytes  int              // the part of bytes that is the buffer of a write in progress
	pinnedFirst  *session.Message // the first message that waits, pinned if it is large
	pinnedWrite  *session.Message // the pinned message whose payload is being written without a copy
	starvedBytes int              // the size of a message that was refused although the client's queue was empty
	stalled      time.Duration    // how long the client has exceeded its allowance and taken no message
}

// admits reports whether a message may join the client's queue. The message must fit the allowance. Under critical
// pressure, so must what the client holds already, apart from its write buffer.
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

// pin pins m in place of the message in slot, a field of a queueCount. Either message may be nil.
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

// offer queues a message from the feed, and returns true. If there is no space, it marks the client as starved or as
// behind, and returns false.
func (c *conn) offer(d session.Delivery, level pressure) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.queue.admits(d.Size(), level) {
		if c.mu.session.QueuedBytes() == 0 {
			c.mu.queue.starvedBytes = d.Size()
			c.b.queues.starving.Store(true)
		} else {
			c.mu.behind = true
		}
		return false
	}
	queued := c.mu.session.Offer(d, level.queueBytes())
	if !queued {
		c.mu.behind = true
		return false
	}

	c.recountQueueLocked()
	// Start the writer, unless it is running or has nothing that it may send now.
	if !c.mu.writing && !c.mu.session.Idle() {
		c.flushLocked()
	}
	return true
}

// offerShared queues a message of a shared subscription, and returns true. It returns false if the connection is
// ending, if credit messages await the client already, or if there is no space. The caller then tries another member of
// the subscription, so this client is neither behind nor starved.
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

// recountQueueLocked counts anew what the client holds. A large first message is pinned instead of being counted here.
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
	c.b.queues.pin(&c.mu.queue.pinnedFirst, first)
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

// checkQueue restarts the delivery to a starved client whose message now fits, and disconnects a client that has
// stalled with more than its allowance. While memory is short or a client is starved, reclaimMemory calls it for each
// client, once in a reclaimPeriod.
func (c *conn) checkQueue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	level := c.b.queues.pressure()
	if c.mu.queue.starvedBytes > 0 {
		c.retryStarvedLocked(level)
	}
	c.checkStallLocked(level)
}

func (c *conn) retryStarvedLocked(level pressure) {
	if !c.mu.queue.admits(c.mu.queue.starvedBytes, level) {
		c.b.queues.starving.Store(true) // asks for the next check: reclaimMemory has cleared the flag
		return
	}
	c.mu.queue.starvedBytes = 0
	c.mu.behind = true // makes the writer refill the empty queue
	c.flushLocked()
}

// checkStallLocked times a client's stall, which grows only under pressure. A stall ends here if the client holds next
// to nothing, and in the writer whenever the client reads.
func (c *conn) checkStallLocked(level pressure) {
	q := &c.mu.queue
	hasPinned := q.pinnedFirst != nil || q.pinnedWrite != nil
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
