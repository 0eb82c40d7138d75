package memnet

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/workers"
)

const (
	ringFirst = 512       // a ring's initial size; this buffer is embedded in the half
	ringMin   = 4 << 10   // a ring's smallest size once it grows
	ringMax   = 512 << 10 // bytes in flight in one direction before a write waits
)

// half is one direction of a connection.
//
// Bytes in [r, r+n) of the ring, modulo its size, are owned by the reader; the
// rest is the writer's. The ring's size is a power of two.
type half struct {
	mu        sync.Mutex
	writing   bool // a Write is in progress, and excludes others
	finished  bool // the writer closed: the reader drains, then io.EOF
	abandoned bool // the reader closed: writes fail
	stalled   bool // a partition: bytes are kept, none arrive
	readLate  bool // the reader's deadline has passed
	writeLate bool // the writer's deadline has passed
	ring      []byte
	r, n      int
	// blockedWrite is the rest of a Write that waits for free space. When the ring is empty the reader copies from here
	// directly.
	blockedWrite []byte

	cutLeft int64         // bytes until the connection is cut; negative: never
	total   int64         // bytes ever written
	latency time.Duration // each write arrives this much later
	marks   []mark        // arrival times of what is in the ring, oldest first
	broken  error         // reset: both ends fail at once, unread bytes are lost
	cond    sync.Cond     // anything above changed, see changedLocked
	pool    *workers.Pool
	inPool  bool                  // this half is a member of the pool
	resume  func(*workers.Worker) // the pool runs it when there is something to read; may be nil

	readDeadline, writeDeadline deadline

	first [ringFirst]byte

	blocked    bool        // the partition lasts; see Network.BackOff for a stall that outlasts it
	heldSince  time.Time   // of the first write that the stall holds back; zero: there is none
	retransmit *time.Timer // ends such a stall; may be nil

	wakeAt time.Time // when the pending wake fires; zero: none is pending
	cut    func()    // called without mu when cutLeft is used up
}

// mark records that the bytes before stream position end arrive at due.
type mark struct {
	end int64
	due time.Time
}

func newHalf(c *workers.Pool) *half {
	h := &half{cutLeft: -1, pool: c}
	h.cond.L = &h.mu
	h.ring = h.first[:]
	h.readDeadline = deadline{half: h, late: &h.readLate}
	h.writeDeadline = deadline{half: h, late: &h.writeLate}
	return h
}

// deadline is a read or write deadline. The half's mutex guards its fields. generation distinguishes a replaced timer
// from its successor.
type deadline struct {
	half       *half
	late       *bool
	timer      *time.Timer
	generation uint64
	at         time.Time // of timer
}

func (d *deadline) set(t time.Time) {
	h := d.half
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.timer != nil {
		if t.Equal(d.at) && time.Until(t) > 0 {
			return
		}
		d.timer.Stop()
		d.timer = nil
	}
	d.generation++
	*d.late = false
	if !t.IsZero() {
		wait := time.Until(t)
		if wait <= 0 {
			*d.late = true
		} else {
			generation := d.generation
			d.at = t
			d.timer = time.AfterFunc(wait, func() { d.expire(generation) })
		}
	}
	h.changedLocked()
}

func (d *deadline) expire(generation uint64) {
	d.half.mu.Lock()
	defer d.half.mu.Unlock()
	if d.generation == generation {
		*d.late = true
		d.half.changedLocked()
	}
}

// stopLocked ends the timer of a closed end.
func (d *deadline) stopLocked() {
	d.generation++
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
}

// changedLocked wakes everybody who waits for a change of the half.
func (h *half) changedLocked() {
	h.cond.Broadcast()
	ended := h.finished || h.abandoned || h.broken != nil
	readable := h.n > 0 || ended || h.readLate
	if resume := h.resume; resume != nil && readable {
		h.resume = nil
		h.pool.Run(resume)
	}
}

// read waits for bytes. If resume is not nil it returns instead, and the pool calls resume when a retry may succeed.
func (h *half) read(p []byte, resume func(*workers.Worker)) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		switch {
		case h.abandoned:
			return 0, net.ErrClosed
		case h.broken != nil:
			return 0, h.broken
		case h.readLate:
			return 0, os.ErrDeadlineExceeded
		case len(p) == 0:
			return 0, nil
		}
		if ready := h.arrivedLocked(); ready > 0 {
			n := h.takeLocked(p[:min(len(p), ready)])
			return n + h.readBlockedWriteLocked(p[n:]), nil
		}
		if h.finished && h.n == 0 && !h.stalled {
			return 0, io.EOF
		}
		if resume != nil {
			h.resume = resume
			if !h.inPool {
				h.inPool = true
				h.pool.Join()
			}
			return 0, nil
		}
		h.cond.Wait()
	}
}

// arrivedLocked returns how many bytes have arrived by now, and sets a timer for when the next ones are due.
func (h *half) arrivedLocked() int {
	if h.stalled || h.n == 0 {
		return 0
	}
	if len(h.marks) == 0 {
		return h.n
	}
	now := time.Now()
	read := h.total - int64(h.n)
	ready := 0
	for _, m := range h.marks {
		if m.due.After(now) {
			if ready == 0 && (h.wakeAt.IsZero() || m.due.Before(h.wakeAt)) {
				h.wakeAt = m.due
				time.AfterFunc(m.due.Sub(now), h.wake)
			}
			break
		}
		ready = int(m.end - read)
	}
	return ready
}

func (h *half) wake() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wakeAt = time.Time{}
	h.changedLocked()
}

func (h *half) takeLocked(p []byte) int {
	wasFull := h.n == ringMax
	c := copy(p, h.ring[h.r:min(h.r+h.n, len(h.ring))])
	if c < len(p) {
		c += copy(p[c:], h.ring[:h.n-c])
	}
	h.r = (h.r + c) & (len(h.ring) - 1)
	h.n -= c
	if h.n == 0 {
		h.r = 0 // the start of the ring is likely in the CPU cache
	}
	for read := h.total - int64(h.n); len(h.marks) > 0 && h.marks[0].end <= read; {
		h.marks = h.marks[1:]
	}
	if wasFull {
		h.changedLocked()
	}
	return c
}

// readBlockedWriteLocked copies directly from a blocked Write, unless the ring holds earlier bytes or a fault must
// count them.
func (h *half) readBlockedWriteLocked(p []byte) int {
	needsRing := h.n > 0 || h.latency > 0 || h.cutLeft >= 0
	if len(h.blockedWrite) == 0 || needsRing || h.writeErrorLocked() != nil {
		return 0
	}
	n := copy(p, h.blockedWrite)
	h.blockedWrite = h.blockedWrite[n:]
	h.total += int64(n)
	return n
}

func (h *half) write(p []byte) (written int, err error) {
	written, hit, err := h.fill(p)
	if hit != nil {
		hit()
	}
	return written, err
}

// fill writes p, waiting for free space. If it reaches the byte at which the connection is to be cut, it returns a
// function that the caller must call without the lock.
func (h *half) fill(p []byte) (written int, hit func(), err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.writing {
		if err := h.writeErrorLocked(); err != nil {
			return 0, nil, err
		}
		h.cond.Wait()
	}
	h.writing = true
	defer func() {
		h.writing = false
		h.changedLocked()
	}()

	for {
		if err := h.writeErrorLocked(); err != nil {
			return written, nil, err
		}
		if len(p) == 0 {
			return written, nil, nil
		}
		if h.cutLeft == 0 {
			return written, h.cut, syscall.ECONNRESET
		}
		space := ringMax - h.n
		if space == 0 {
			h.blockedWrite = p
			h.cond.Wait()
			written += len(p) - len(h.blockedWrite)
			if p, h.blockedWrite = h.blockedWrite, nil; len(p) == 0 {
				return written, nil, nil
			}
			continue
		}
		c := min(space, len(p))
		if h.cutLeft > 0 {
			c = int(min(int64(c), h.cutLeft))
			h.cutLeft -= int64(c)
		}
		h.putLocked(p[:c])
		written += c
		p = p[c:]
	}
}

func (h *half) writeNow(p []byte) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.writing || h.cutLeft >= 0 || h.writeErrorLocked() != nil {
		return 0
	}
	n := min(len(p), ringMax-h.n)
	if n > 0 {
		h.putLocked(p[:n])
	}
	return n
}

func (h *half) writeErrorLocked() error {
	switch {
	case h.finished:
		return net.ErrClosed
	case h.broken != nil:
		return h.broken
	case h.abandoned:
		return syscall.EPIPE
	case h.writeLate:
		return os.ErrDeadlineExceeded
	}
	return nil
}

func (h *half) putLocked(p []byte) {
	if h.stalled && h.heldSince.IsZero() {
		h.heldSince = time.Now()
	}
	if h.n+len(p) > len(h.ring) {
		h.growLocked(h.n + len(p))
	}
	w := (h.r + h.n) & (len(h.ring) - 1)
	c := copy(h.ring[w:], p)
	copy(h.ring, p[c:])
	h.n += len(p)
	h.total += int64(len(p))
	if h.latency > 0 || len(h.marks) > 0 {
		h.marks = append(h.marks, mark{end: h.total, due: time.Now().Add(h.latency)})
	}
	h.changedLocked()
}

func (h *half) growLocked(need int) {
	size := max(ringMin, len(h.ring))
	for size < need {
		size *= 2
	}
	ring := make([]byte, size)
	c := copy(ring, h.ring[h.r:min(h.r+h.n, len(h.ring))])
	copy(ring[c:], h.ring[:h.n-c])
	h.ring, h.r = ring, 0
}

// finish closes the writer's side. abandon closes the reader's, and reset breaks both.
func (h *half) finish() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.finished = true
	h.writeDeadline.stopLocked()
	h.changedLocked()
}

func (h *half) abandon() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.abandoned = true
	h.ring, h.r, h.n, h.marks = nil, 0, 0, nil
	h.readDeadline.stopLocked()
	if h.retransmit != nil {
		h.retransmit.Stop()
	}
	h.changedLocked()
	if h.inPool {
		h.pool.Leave()
	}
}

func (h *half) reset(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.broken == nil {
		h.broken = err
	}
	h.changedLocked()
}

func (h *half) shape(blocked bool, latency time.Duration, backOff bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.blocked, h.stalled, h.latency = blocked, blocked, latency
	switch {
	case blocked:
	case backOff && !h.heldSince.IsZero() && !h.abandoned:
		h.awaitRetransmissionLocked()
	default:
		h.heldSince = time.Time{}
	}
	h.changedLocked()
}

func (h *half) cutAfter(n int64, cut func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cutLeft, h.cut = n, cut
}
