package frame

import "io"

// This file manages a Reader's input buffer, whose unread bytes are buffer[start:stop]. An idle connection keeps only
// its own small buffer. A large frame or a busy connection borrows a larger one until that is drained.

// Buffers lends a Reader the buffers of more than SizeMin bytes.
type Buffers interface {
	// Borrow returns a buffer of at least n bytes. If needed is false, the buffer would only save reads, and Borrow may
	// return nil.
	Borrow(n int, needed bool) ([]byte, error)
	Return([]byte)
}

// fill reads until n bytes are unread. After an error, such as a timeout, it can be called again.
func (r *Reader) fill(n int) error {
	if r.stop-r.start >= n {
		return nil
	}
	if err := r.makeSpace(n); err != nil {
		return err
	}

	read, err := io.ReadAtLeast(r.Source, r.buffer[r.stop:], n-r.stop)
	r.stop += read
	return err
}

// makeSpace moves the unread bytes to the start of a buffer of at least n bytes.
func (r *Reader) makeSpace(n int) error {
	if r.own == nil {
		r.own = make([]byte, SizeMin)
	}

	if r.start == r.stop { // all is consumed, so only a frame header is awaited, and the connection may stay idle
		r.replaceBuffer(r.own)
		return nil
	}

	larger, err := r.largerBuffer(n)
	if larger == nil {
		r.moveUnread(r.buffer)
		return err
	}
	r.replaceBuffer(larger)
	r.borrowed = r.Buffers != nil
	return err
}

// largerBuffer returns a buffer of at least n bytes, or nil if the Reader is to keep its present buffer.
func (r *Reader) largerBuffer(n int) ([]byte, error) {
	needed := n > len(r.buffer)
	busy := !r.borrowed && r.stop == len(r.buffer) // the last read filled the buffer
	switch {
	case r.Buffers != nil && (needed || busy):
		return r.Buffers.Borrow(n, needed)
	case needed:
		return make([]byte, n), nil
	}
	return nil, nil
}

// moveUnread copies the unread bytes to the start of dst.
func (r *Reader) moveUnread(dst []byte) {
	r.stop = copy(dst, r.buffer[r.start:r.stop])
	r.start = 0
}

// replaceBuffer moves the unread bytes to another buffer, and gives the old buffer back if it was borrowed.
func (r *Reader) replaceBuffer(next []byte) {
	r.moveUnread(next)
	if r.borrowed {
		r.Buffers.Return(r.buffer)
	}
	r.buffer = next
	r.borrowed = false
}
