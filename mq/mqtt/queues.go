package mqtt

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

const (
	// queueBytesMax bounds the messages that wait in memory for one client. queueBytesMin is the bound while the queues
	// are full.
	queueBytesMax, queueBytesMin = 1 << 20, 16 << 10
	// queueBytesFree is what a client may hold without counting towards full queues. The gateway never takes that back,
	// so many stalled clients would otherwise keep the queues full for good.
	queueBytesFree = 32 << 10
	// stallTimeout is how long a client may hold much memory and take no message while the queues are full.
	stallTimeout = 30 * time.Second

	queuesPart = "messages that wait for clients"
)

// queues counts the memory for the messages on their way to all clients. A message counts for each client that awaits
// it, except that a large one counts once for all that have pinned it. It is safe for concurrent use.
type queues struct {
	bytesMax  int64
	bytes     atomic.Int64
	freeBytes atomic.Int64 // the part of bytes that is within queueBytesFree
	starving  atomic.Bool  // a client may be starved

	mu   sync.Mutex
	pins map[*session.Message]int
}

// queueCount is one client's part of the queues.
type queueCount struct {
	bytes          int              // without the pinned messages
	first, writing *session.Message // pinned: the first that waits and the one being written, if they are large
	starved        bool             // its next message is large, and was not queued because the queues were full
	stalled        time.Duration    // for which it has taken nothing while they were
}

// used returns the bytes that count towards bytesMax.
func (q *queues) used() int64 { return q.bytes.Load() - q.freeBytes.Load() }

func (q *queues) full() bool { return q.used() > q.bytesMax }

// pin replaces the message in one of a client's slots. Either message may be nil.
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
			q.bytes.Add(int64(m.Size))
		}
	}
	if old != nil {
		q.pins[old]--
		if q.pins[old] == 0 {
			delete(q.pins, old)
			q.bytes.Add(int64(-old.Size))
		}
	}
}

// offer queues a message from the feed. It returns false if there is no space, and the client is behind from now on.
func (c *conn) offer(d session.Delivery, full bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if full && d.Message.Large() && c.mu.s.QueuedBytes() == 0 {
		c.mu.queue.starved = true
		c.b.queues.starving.Store(true)
		return false
	}

	bytesMax := queueBytesMax
	if full {
		bytesMax = queueBytesMin
	}
	if !c.mu.s.Offer(d, bytesMax) {
		c.mu.behind = true
		return false
	}

	c.countLocked()
	if !c.mu.writing && !c.mu.s.Idle() {
		c.flushLocked()
	}
	return true
}

// offerShared queues a message of a shared subscription, if fewer than credit messages await the client.
func (c *conn) offerShared(d session.Delivery, credit int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.stopped || c.mu.broken || !c.mu.s.WantsShared(credit) {
		return false
	}
	queued := c.mu.s.QueuedBytes()
	needsMuch := d.Message.Large() || queued > queueBytesMin
	if queued > queueBytesMax || (needsMuch && c.b.queues.full()) {
		return false
	}

	c.mu.s.Offer(d, math.MaxInt)
	c.countLocked()
	c.flushLocked()
	return true
}

// countLocked brings the client's part of the queues up to date.
func (c *conn) countLocked() {
	bytes := c.mu.s.HeldBytes()
	if first := c.mu.s.First(); first != nil && first.Large() {
		c.setCountLocked(bytes-first.Size, first)
	} else {
		c.setCountLocked(bytes, nil)
	}
}

func (c *conn) setCountLocked(bytes int, first *session.Message) {
	c.b.queues.pin(&c.mu.queue.first, first)
	if bytes != c.mu.queue.bytes {
		c.b.queues.bytes.Add(int64(bytes - c.mu.queue.bytes))
		c.b.queues.freeBytes.Add(int64(min(bytes, queueBytesFree) - min(c.mu.queue.bytes, queueBytesFree)))
		c.mu.queue.bytes = bytes
	}
}

// uncount removes a client from the queues, after its last write.
func (c *conn) uncount() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setCountLocked(0, nil)
}

// checkQueue is called once in a reclaimPeriod. While the queues are full, it stops a client that has stalled with much
// memory. Otherwise it lets a starved client go on.
func (c *conn) checkQueue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := &c.mu.queue
	if !c.b.queues.full() {
		if q.starved {
			q.starved, c.mu.behind = false, true
			c.flushLocked()
		}
		return
	}

	if q.starved {
		c.b.queues.starving.Store(true)
	}
	if q.first != nil || q.writing != nil || q.bytes > queueBytesFree {
		q.stalled += reclaimPeriod
	}
	if q.stalled > stallTimeout {
		c.stopLocked(refusal(packet.QuotaExceeded, "the client has taken no message for %v, and the gateway needs its memory", stallTimeout))
	}
}
