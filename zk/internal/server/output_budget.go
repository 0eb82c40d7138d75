package server

import (
	"container/list"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	outputShare = outputKeepBytesMax // the part of each buffer that is outside the budget
	outputSmall = 4 << 10            // a reply up to this size does not wait for space
	outputChunk = 256 << 10          // a client that has taken as much is making progress
	outputGrace = 2 * time.Second    // without progress, after which a client may be disconnected
)

var errOutputFull = errors.New("zk: client does not read what it is sent, and OutputBytesTotalMax is reached")

// outputBudget bounds the total memory of replies and events that clients have not read: used never exceeds max.
// Only a buffer's capacity above outputShare counts, so connections with small replies never use the budget. The
// measures grow with the part of max that is used.
//
// Above a quarter (tight), the server reads no requests from a client that holds budget until its output is sent.
//
// Above a half, replies larger than outputSmall wait. Two queues take turns, so that clients that have read large
// replies before do not wait behind a crowd of new ones. Clients that have read nothing for outputGrace are
// disconnected, the longest stalled first. Events and the loop's replies cannot wait, and still get budget.
//
// Above three quarters, clients are disconnected without that grace. A client whose output would exceed max is
// disconnected itself.
type outputBudget struct {
	max   int64
	tight atomic.Bool

	mu      sync.Mutex
	used    int64
	ending  int64        // the part of used that disconnected clients have yet to release
	wanted  int64        // the sum that the waiting replies need
	holders list.List    // of *conn: the one without progress for the longest time first
	waiting [2]list.List // of *outputWait, oldest first: new clients, and clients with outputHold.reads
	turn    int
}

// outputHold is one connection's part. outputBudget.mu guards it.
type outputHold struct {
	bytes int64
	at    time.Time     // of its last progress
	place *list.Element // among the holders; nil: it has nothing, or is cut off
	cut   bool
	reads bool // the client has read a large output completely before
}

type outputWait struct {
	c       *conn
	bytes   int64
	queue   *list.List
	granted chan struct{} // closed when bytes are c's
}

func (r *outputBudget) holdLocked(c *conn, n int64) {
	r.used += n
	c.hold.bytes += n
	switch {
	case c.hold.cut:
		r.ending += n
	case c.hold.place == nil:
		c.hold.at, c.hold.place = time.Now(), r.holders.PushBack(c)
	}
	r.tight.Store(r.used > r.max/4)
}

func (r *outputBudget) fitsLocked(n int64) bool {
	return r.used+n <= r.max/2 || (r.used == 0 && n <= r.max)
}

// tryTake reserves n bytes for c if they are free and no other client waits.
func (r *outputBudget) tryTake(c *conn, n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting[0].Len()+r.waiting[1].Len() > 0 || !r.fitsLocked(n) {
		return false
	}
	r.holdLocked(c, n)
	return true
}

// force reserves n bytes for output that cannot wait. It returns false if that would exceed max.
func (r *outputBudget) force(c *conn, n int64) bool {
	r.mu.Lock()
	ok := r.used+n <= r.max
	if ok {
		r.holdLocked(c, n)
	}
	pressed := r.used > r.max/2
	r.mu.Unlock()
	if pressed {
		r.evictStalled()
	}
	return ok
}

// give releases n bytes of c's budget after their output has been sent or lost.
func (r *outputBudget) give(c *conn, n int64) {
	if n == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.used -= n
	c.hold.bytes -= n
	if c.hold.cut {
		r.ending -= n
	}
	if c.hold.bytes == 0 && c.hold.place != nil {
		r.holders.Remove(c.hold.place)
		c.hold.place = nil
	}
	r.progressLocked(c)
	r.tight.Store(r.used > r.max/4)
	r.grantLocked()
}

// progress records that a client is reading its output.
func (r *outputBudget) progress(c *conn, whole bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.hold.reads = c.hold.reads || whole
	r.progressLocked(c)
}

func (r *outputBudget) progressLocked(c *conn) {
	if c.hold.place != nil {
		c.hold.at = time.Now()
		r.holders.MoveToBack(c.hold.place)
	}
}

func (r *outputBudget) grantLocked() {
	for {
		e := r.waiting[r.turn].Front()
		if e == nil {
			r.turn = 1 - r.turn
			e = r.waiting[r.turn].Front()
		}
		if e == nil || !r.fitsLocked(e.Value.(*outputWait).bytes) {
			return
		}
		w := r.waiting[r.turn].Remove(e).(*outputWait)
		r.turn = 1 - r.turn
		r.wanted -= w.bytes
		r.holdLocked(w.c, w.bytes)
		close(w.granted)
	}
}

// wait blocks until it has reserved n bytes for c. It returns false if the connection ends first or n exceeds max.
// It keeps the session alive meanwhile, because the server is not reading the client's pings.
func (r *outputBudget) wait(c *conn, n int64) bool {
	if n > r.max {
		c.close(errOutputFull)
		return false
	}
	w := &outputWait{c: c, bytes: n, granted: make(chan struct{})}
	r.mu.Lock()
	r.wanted += n
	w.queue = &r.waiting[0]
	if c.hold.reads {
		w.queue = &r.waiting[1]
	}
	place := w.queue.PushBack(w)
	r.grantLocked()
	r.mu.Unlock()
	for {
		again := time.NewTimer(r.evictStalled())
		select {
		case <-w.granted:
			again.Stop()
			return true
		case <-c.ctx.Done():
			again.Stop()
			r.leave(w, place)
			return false
		case <-again.C:
			c.hear()
		}
	}
}

// leave ends a wait whose connection has ended.
func (r *outputBudget) leave(w *outputWait, place *list.Element) {
	r.mu.Lock()
	select {
	case <-w.granted:
		r.mu.Unlock()
		r.give(w.c, w.bytes)
	default:
		defer r.mu.Unlock()
		w.queue.Remove(place)
		r.wanted -= w.bytes
		r.grantLocked()
	}
}

// evictStalled disconnects stalled clients until the waiting replies fit. It returns the time until the next check.
func (r *outputBudget) evictStalled() time.Duration {
	again := outputGrace
	var gone []*conn
	now := time.Now()
	r.mu.Lock()
	for e := r.holders.Front(); e != nil; e = r.holders.Front() {
		left := r.used - r.ending
		if left+r.wanted <= r.max/2 {
			break
		}
		c := e.Value.(*conn)
		if silent := now.Sub(c.hold.at); silent < outputGrace && left <= r.max/4*3 {
			again = outputGrace - silent
			break
		}
		r.holders.Remove(e)
		c.hold.place, c.hold.cut = nil, true
		r.ending += c.hold.bytes
		gone = append(gone, c)
	}
	r.mu.Unlock()
	for _, c := range gone {
		c.hangUp(errOutputFull)
	}
	return again
}

// bytes returns the reserved bytes.
func (r *outputBudget) bytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.used
}

// reserveLocked reserves budget for the growth of the connection's buffer to out. If the budget is short, it returns
// the missing bytes when canWait is set, and otherwise disconnects the client. The caller holds the output lock.
func (c *conn) reserveLocked(out []byte, canWait bool) (lacks int64) {
	o, budget := &c.output, &c.s.budget
	need := int64(cap(out) - o.paid) // above 0
	granted := o.granted
	o.granted = 0
	switch {
	case granted >= need:
		budget.give(c, granted-need)
	case canWait:
		budget.give(c, granted)
		if !budget.tryTake(c, need) {
			return need
		}
	default:
		budget.give(c, granted)
		if !budget.force(c, need) {
			c.cutOffLocked(errOutputFull)
			return 0
		}
	}
	o.paid = cap(out)
	return 0
}

// waitForShare waits until the connection has the budget that a reply lacked. It returns false if the connection
// ends.
func (c *conn) waitForShare(lacks int64) bool {
	if !c.s.budget.wait(c, lacks) {
		return false
	}
	c.output.Lock()
	defer c.output.Unlock()
	if c.output.closed {
		c.s.budget.give(c, lacks)
		return false
	}
	c.output.granted += lacks
	return true
}

// giveGranted gives back what the reply did not need after all.
func (c *conn) giveGranted() {
	c.output.Lock()
	defer c.output.Unlock()
	c.s.budget.give(c, c.output.granted)
	c.output.granted = 0
}

// writeLarge writes output that holds budget, and then releases the budget.
func (c *conn) writeLarge(out []byte, taken int64) error {
	defer c.s.budget.give(c, taken)
	for {
		n, err := c.net.Write(out[:min(len(out), outputChunk)])
		if err != nil {
			return err
		}
		out = out[n:]
		c.hear() // its requests may have to wait meanwhile, pings too
		c.s.budget.progress(c, len(out) == 0)
		if len(out) == 0 {
			return nil
		}
	}
}

// closeOutputLocked ends the output; what is not sent is lost. Idempotent.
func (c *conn) closeOutputLocked() {
	o := &c.output
	o.closed = true
	c.s.budget.give(c, int64(o.paid-outputShare)+o.granted)
	o.buf, o.paid, o.granted = nil, outputShare, 0
	o.cond.Broadcast()
}

// fullLocked says whether the client has so much to read that its requests wait.
func (c *conn) fullLocked() bool {
	return len(c.output.buf) > c.s.pauseBytes() || (cap(c.output.buf) > outputShare && c.s.budget.tight.Load())
}

// pauseBytes returns the unread output above which a client's requests wait.
func (s *Server) pauseBytes() int { return min(outputPause, s.cfg.OutputBytesMax/4) }
