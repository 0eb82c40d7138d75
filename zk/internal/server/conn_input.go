package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// This file reads a client's frames: each is a length of 4 bytes and a request.
//
// Incomplete requests must not fill the heap. So the buffer starts small, and grows with the bytes that have arrived,
// not with the length that a frame announces. The unread bytes are buf[from:].
//
//   - Up to 16 KiB, the buffer may grow whenever a read fills it.
//   - Beyond that, it doubles only for a frame that does not fit, and no further than that frame needs.
//   - To grow when it holds over 64 KiB, it needs a slot of frontend.largeBuffers, a semaphore that all connections
//     share. It then grows eightfold.
//   - A buffer of over 64 KiB is dropped after its frame, and its slot is released.

const (
	clientReadMin   = 2 << 10  // the initial buffer: there may be thousands of idle connections
	clientReadBytes = 16 << 10 // the buffer of a busy connection
	clientKeepBytes = 64 << 10 // the largest buffer that an idle connection keeps
)

var errClientFrame = errors.New("zk: client sent a frame of a length that is not allowed")

// nextFrame returns the next frame in the buffer, or nil if that is incomplete. The frame is valid until the next fill.
func (q *requestReader) nextFrame() ([]byte, error) {
	have := q.buf[q.from:]
	if len(have) < 4 {
		return nil, nil
	}
	n := int(int32(binary.BigEndian.Uint32(have)))
	if n <= 0 || n > q.c.front.cfg.FrameBytesMax {
		q.c.front.stats.FramesTooLong.Add(1)
		return nil, fmt.Errorf("%w: %d, and FrameBytesMax (jute.maxbuffer) is %d", errClientFrame, n, q.c.front.cfg.FrameBytesMax)
	}
	if len(have) < 4+n {
		return nil, nil
	}
	q.from += 4 + n
	return have[4 : 4+n], nil
}

// awaitFrame is nextFrame, but reads from the socket until the frame is complete.
func (q *requestReader) awaitFrame() ([]byte, error) {
	for {
		if frame, err := q.nextFrame(); frame != nil || err != nil {
			return frame, err
		}
		if err := q.fill(); err != nil {
			return nil, err
		}
	}
}

// fill makes space in the buffer, and reads from the socket once.
func (q *requestReader) fill() error {
	q.discardConsumed()
	full := len(q.buf) == cap(q.buf)
	tooSmallForTraffic := q.lastReadFilled && cap(q.buf) < clientReadBytes
	if full || tooSmallForTraffic {
		if err := q.grow(); err != nil {
			return err
		}
	}

	if q.c.readOnly { // no leader expires a read-only session
		if err := q.c.net.SetReadDeadline(time.Now().Add(q.c.timeout)); err != nil {
			return err
		}
	}
	n, err := q.c.net.Read(q.buf[len(q.buf):cap(q.buf)])
	q.buf = q.buf[:len(q.buf)+n]
	q.lastReadFilled = len(q.buf) == cap(q.buf)
	q.tally.at = time.Since(q.c.front.started) // the time of arrival, for the statistics
	if n > 0 {
		return nil
	}
	return err
}

// discardConsumed moves the unread bytes to the front. After a large frame, it goes back to the small buffer.
func (q *requestReader) discardConsumed() {
	if q.from == 0 {
		return
	}
	rest := q.buf[q.from:]
	if cap(q.buf) > clientKeepBytes && len(rest) < clientReadBytes {
		q.buf = slices.Grow(q.smallBuf, clientReadBytes)
		q.smallBuf = nil
		q.txn = tree.Txn{} // it points into the large buffer
		q.releaseLargeBuffer()
	}
	q.buf = append(q.buf[:0], rest...)
	q.from = 0
}

// grow enlarges the buffer. It returns io.EOF if the connection ends during the wait for a slot.
func (q *requestReader) grow() error {
	// The frame that opens a connection, of helloFrameBytesMax (64 KiB) at most, never waits for a slot.
	if !q.hasLargeBuffer && len(q.buf) > helloFrameBytesMax+4 {
		if !q.acquireSlot(q.c.front.largeBuffers) {
			return io.EOF
		}
		q.hasLargeBuffer = true
	}

	size := len(q.buf) + max(clientReadMin, cap(q.buf))
	if q.hasLargeBuffer { // the slot allows for a whole frame, so fewer steps will do
		size = 8 * len(q.buf)
	}
	if len(q.buf) >= clientReadBytes { // the buffer holds the start of one frame, whose length nextFrame has checked
		size = min(size, 4+int(binary.BigEndian.Uint32(q.buf)))
	}
	if cap(q.buf) <= clientKeepBytes && size > clientKeepBytes {
		q.smallBuf = q.buf[:0] // discardConsumed returns to it
	}
	q.buf = append(slices.Grow([]byte(nil), size), q.buf...)
	return nil
}

// releaseLargeBuffer releases the slot that the reader acquired to grow its buffer.
func (q *requestReader) releaseLargeBuffer() {
	if q.hasLargeBuffer {
		q.hasLargeBuffer = false
		q.c.front.largeBuffers.Release()
	}
}
