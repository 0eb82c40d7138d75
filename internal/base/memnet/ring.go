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

// Each direction of an in-memory connection is a bounded ring buffer. The simulated faults act on that buffer: a
// partition hides its bytes from the reader, a delay gives each write a time of arrival, and CutAfter resets the
// connection after a number of bytes.
//
// A reader either blocks, or leaves a callback (resume) that a pool of goroutines runs once there is something to read.
// An idle connection then needs no goroutine.

const (
	ringFirst = 512       // a ring's initial size; this buffer is embedded in the half
	ringMax   = 512 << 10 // bytes in flight in one direction before a write waits
)

// halfConn is one direction of a connection.
//
// Bytes in [readPos, readPos+buffered) of the ring, modulo its size, are owned by the reader; the
// rest is the writer's. The ring's size is a power of two.
type halfConn struct {
	mu                sync.Mutex
	writing           bool // a Write is in progress, and excludes others
	writerClosed      bool // the writer closed: the reader drains, then io.EOF
	readerClosed      bool // the reader closed: writes fail
	stalled           bool // a partition: bytes are kept, none arrive
	readExpired       bool // the reader's deadline has passed
	writeExpired      bool // the writer's deadline has passed
	ring              []byte
	readPos, buffered int
	// blockedWrite is the rest of a Write that waits for free space. When the ring is empty the reader copies from here
	// directly.
	blockedWrite []byte

	bytesUntilReset int64         // bytes until the connection is reset; negative: never
	totalWritten    int64         // bytes ever written
	latency         time.Duration // each write arrives this much later
	arrivals        []arrival     // arrival times of what is in the ring, oldest first
	resetErr        error         // reset: both ends fail at once, unread bytes are lost
	cond            sync.Cond     // anything above changed, see changedLocked
	pool            *workers.Pool
	inPool          bool                  // this half is a member of the pool
	resume          func(*workers.Worker) // the pool runs it when there is something to read; may be nil

	readDeadline, writeDeadline deadline

	initialRing [ringFirst]byte

	// With Network.BackOff, stalled outlasts partitioned until the next simulated retransmission (backoff.go).
	partitioned    bool
	stalledWriteAt time.Time   // of the first write that the stall holds back; zero: there is none
	retransmit     *time.Timer // clears stalled; may be nil

	wakeAt    time.Time // when a timer wakes the reader for the next delayed arrival; zero: no timer is set
	resetConn func()    // called without mu when bytesUntilReset is used up
}

// arrival records that the bytes before stream position end arrive at due.
type arrival struct {
	end int64
	due time.Time
}

func newHalfConn(pool *workers.Pool) *halfConn {
	h := &halfConn{bytesUntilReset: -1, pool: pool}
	h.cond.L = &h.mu
	h.ring = h.initialRing[:]
	h.readDeadline = deadline{half: h, expired: &h.readExpired}
	h.writeDeadline = deadline{half: h, expired: &h.writeExpired}
	return h
}

// changedLocked wakes everybody who waits for a change of the half.
func (h *halfConn) changedLocked() {
	h.cond.Broadcast()
	ended := h.writerClosed || h.readerClosed || h.resetErr != nil
	readable := h.buffered > 0 || ended || h.readExpired
	if resume := h.resume; resume != nil && readable {
		h.resume = nil
		h.pool.Run(resume)
	}
}

// read waits for bytes. If resume is not nil it returns instead, and the pool calls resume when a retry may succeed.
func (h *halfConn) read(p []byte, resume func(*workers.Worker)) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		switch {
		case h.readerClosed:
			return 0, net.ErrClosed
		case h.resetErr != nil:
			return 0, h.resetErr
		case h.readExpired:
			return 0, os.ErrDeadlineExceeded
		case len(p) == 0:
			return 0, nil
		}
		if ready := h.arrivedLocked(); ready > 0 {
			n := h.takeLocked(p[:min(len(p), ready)])
			return n + h.readBlockedWriteLocked(p[n:]), nil
		}
		if h.writerClosed && h.buffered == 0 && !h.stalled {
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

// arrivedLocked returns how many bytes have arrived by now. If all are still delayed, it sets a timer for the first.
func (h *halfConn) arrivedLocked() int {
	if h.stalled || h.buffered == 0 {
		return 0
	}
	if len(h.arrivals) == 0 {
		return h.buffered
	}

	now := time.Now()
	if first := h.arrivals[0]; first.due.After(now) {
		if h.wakeAt.IsZero() || first.due.Before(h.wakeAt) {
			h.wakeAt = first.due
			time.AfterFunc(first.due.Sub(now), h.wake)
		}
		return 0
	}

	totalRead := h.totalWritten - int64(h.buffered)
	ready := 0
	for _, next := range h.arrivals {
		if next.due.After(now) {
			break
		}
		ready = int(next.end - totalRead)
	}
	return ready
}

func (h *halfConn) wake() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.wakeAt = time.Time{}
	h.changedLocked()
}

// takeLocked moves len(p) buffered bytes from the ring to p.
func (h *halfConn) takeLocked(p []byte) int {
	wasFull := h.buffered == ringMax
	c := copy(p, h.ring[h.readPos:min(h.readPos+h.buffered, len(h.ring))])
	if c < len(p) {
		c += copy(p[c:], h.ring[:h.buffered-c])
	}

	h.readPos = (h.readPos + c) & (len(h.ring) - 1)
	h.buffered -= c
	if h.buffered == 0 {
		h.readPos = 0 // the start of the ring is likely in the CPU cache
	}
	totalRead := h.totalWritten - int64(h.buffered)
	for len(h.arrivals) > 0 && h.arrivals[0].end <= totalRead {
		h.arrivals = h.arrivals[1:]
	}

	if wasFull {
		h.changedLocked()
	}
	return c
}

// readBlockedWriteLocked copies directly from a blocked Write, unless the ring holds earlier bytes or a fault must
// count them.
func (h *halfConn) readBlockedWriteLocked(p []byte) int {
	needsRing := h.buffered > 0 || h.latency > 0 || h.bytesUntilReset >= 0
	if len(h.blockedWrite) == 0 || needsRing || h.writeErrorLocked() != nil {
		return 0
	}
	n := copy(p, h.blockedWrite)
	h.blockedWrite = h.blockedWrite[n:]
	h.totalWritten += int64(n)
	return n
}

func (h *halfConn) write(p []byte) (written int, err error) {
	written, resetConn, err := h.fill(p)
	if resetConn != nil {
		resetConn()
	}
	return written, err
}

// fill writes p, waiting for free space. If it reaches the byte at which the connection is to be reset, it returns a
// function that the caller must call without the lock.
func (h *halfConn) fill(p []byte) (written int, resetConn func(), err error) {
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
		if h.bytesUntilReset == 0 {
			return written, h.resetConn, syscall.ECONNRESET
		}
		space := ringMax - h.buffered
		if space == 0 {
			taken := h.awaitSpaceLocked(p)
			written += taken
			p = p[taken:]
			if len(p) == 0 {
				return written, nil, nil
			}
			continue
		}
		c := min(space, len(p))
		if h.bytesUntilReset > 0 {
			c = int(min(int64(c), h.bytesUntilReset))
			h.bytesUntilReset -= int64(c)
		}
		h.putLocked(p[:c])
		written += c
		p = p[c:]
	}
}

// awaitSpaceLocked waits for a change of a full ring. Meanwhile the reader may copy from p directly, and the result is
// how many bytes it took.
func (h *halfConn) awaitSpaceLocked(p []byte) int {
	h.blockedWrite = p
	h.cond.Wait()
	taken := len(p) - len(h.blockedWrite)
	h.blockedWrite = nil
	return taken
}

// writeNow writes as much of p as fits without waiting. It writes nothing if the write would fail or a CutAfter is
// pending, because only the method write handles those cases.
func (h *halfConn) writeNow(p []byte) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.writing || h.bytesUntilReset >= 0 || h.writeErrorLocked() != nil {
		return 0
	}
	n := min(len(p), ringMax-h.buffered)
	if n > 0 {
		h.putLocked(p[:n])
	}
	return n
}

func (h *halfConn) writeErrorLocked() error {
	switch {
	case h.writerClosed:
		return net.ErrClosed
	case h.resetErr != nil:
		return h.resetErr
	case h.readerClosed:
		return syscall.EPIPE
	case h.writeExpired:
		return os.ErrDeadlineExceeded
	}
	return nil
}

func (h *halfConn) putLocked(p []byte) {
	if h.stalled && h.stalledWriteAt.IsZero() {
		h.stalledWriteAt = time.Now()
	}
	if h.buffered+len(p) > len(h.ring) {
		h.growLocked(h.buffered + len(p))
	}

	w := (h.readPos + h.buffered) & (len(h.ring) - 1)
	c := copy(h.ring[w:], p)
	copy(h.ring, p[c:])
	h.buffered += len(p)
	h.totalWritten += int64(len(p))
	// Even after the latency is lifted, these bytes must arrive behind those that are still delayed.
	if h.latency > 0 || len(h.arrivals) > 0 {
		h.arrivals = append(h.arrivals, arrival{end: h.totalWritten, due: time.Now().Add(h.latency)})
	}
	h.changedLocked()
}

func (h *halfConn) growLocked(need int) {
	size := max(ringFirst, len(h.ring))
	for size < need {
		size *= 2
	}
	ring := make([]byte, size)
	c := copy(ring, h.ring[h.readPos:min(h.readPos+h.buffered, len(h.ring))])
	copy(ring[c:], h.ring[:h.buffered-c])
	h.ring = ring
	h.readPos = 0
}

// closeWriter ends the stream: the reader gets the buffered bytes, and then io.EOF.
func (h *halfConn) closeWriter() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writerClosed = true
	h.writeDeadline.stopLocked()
	h.changedLocked()
}

func (h *halfConn) closeReader() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.readerClosed = true
	h.ring = nil
	h.readPos = 0
	h.buffered = 0
	h.arrivals = nil
	h.readDeadline.stopLocked()
	if h.retransmit != nil {
		h.retransmit.Stop()
	}
	h.changedLocked()
	if h.inPool {
		h.pool.Leave()
	}
}

func (h *halfConn) reset(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.resetErr == nil {
		h.resetErr = err
	}
	h.changedLocked()
}

// setFaults begins or ends a partition, and sets the latency. With backOff, the bytes that a partition has held back
// arrive only at the next retransmission, as in TCP.
func (h *halfConn) setFaults(blocked bool, latency time.Duration, backOff bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer h.changedLocked()
	h.partitioned = blocked
	h.stalled = blocked
	h.latency = latency
	if blocked {
		return
	}

	heldBytesBack := !h.stalledWriteAt.IsZero() && !h.readerClosed
	if backOff && heldBytesBack {
		h.awaitRetransmissionLocked()
		return
	}
	h.stalledWriteAt = time.Time{}
}

func (h *halfConn) resetAfter(n int64, resetConn func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.bytesUntilReset = n
	h.resetConn = resetConn
}
