package zk

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/workers"
)

// This file reads a connection's bytes and splits them into frames. client_reply.go handles each frame.
//
// One goroutine at a time is the connection's reader. On a socket the reader blocks until bytes arrive. An in-memory
// connection (callbackReader) needs no goroutine while it is idle: its reader returns when there is nothing to read,
// and the connection calls read again, on a pooled worker goroutine, when bytes arrive.
//
// The reader also runs the program's callbacks, which saves waking another goroutine. But nobody reads meanwhile, so a
// callback that waits for a reply would deadlock, and a slow one would stall all calls. In both cases replaceReader
// starts a new reader. Each reader has a number, its turn, and clientConn.readerTurn holds the current one. A reader
// that returns from the callbacks and finds another turn there has been replaced, and exits.

const (
	firstTurn       = 0
	turnInCallbacks = 1 // this bit of readerTurn is set while the reader runs callbacks, and may be replaced
	turnStep        = 2 // from one reader's turn to the next, which leaves that bit free

	lengthBytes = 4 // the length prefix of a frame
)

// read is the reader loop. worker stands for the calling goroutine. All readers of a connection count as one in
// cn.goroutines, so only the reader that sees the connection fail calls Done.
func (cn *clientConn) read(turn uint64, worker *workers.Worker) {
	for {
		buf := cn.readBuffer(worker)
		n, err := cn.receive(buf[len(cn.unparsed):])
		wouldBlock := n == 0 && err == nil && cn.callbackReader != nil
		if wouldBlock {
			return // the connection calls read again, and may have done so already
		}
		if err != nil {
			err = fmt.Errorf("read: %w", err)
		}

		if n > 0 {
			cn.extendUnparsed(buf, n, worker)
			parseErr := cn.parse()
			leaseErr := cn.checkLease() // fails if the server has not confirmed the session for too long
			err = cmp.Or(parseErr, err, leaseErr)
			if cn.gotReply || cn.midFrame() {
				cn.recordRead() // complete events alone do not prove that the server hears the client
			}
			cn.compact()
		}
		if err != nil {
			cn.c.delivery.add(cn.items) // the frames before the failure are valid
			cn.fail(err)
			cn.goroutines.Done()
			return
		}

		if replaced := cn.deliver(turn, worker); replaced {
			return
		}
	}
}

// readBuffer returns the buffer to read into, which begins with the unparsed bytes. An in-memory connection without
// unparsed bytes has no buffer, and borrows the worker's.
func (cn *clientConn) readBuffer(worker *workers.Worker) []byte {
	if cn.buf != nil {
		return cn.buf
	}
	if len(worker.Buffer) < cn.bufBytes {
		worker.Buffer = make([]byte, cn.bufBytes)
	}
	return worker.Buffer
}

// extendUnparsed adds the n bytes that were just read into buf. If they fill buf, the next buffer will be larger.
func (cn *clientConn) extendUnparsed(buf []byte, n int, worker *workers.Worker) {
	cn.unparsed = buf[:len(cn.unparsed)+n]
	filled := len(cn.unparsed) == len(buf)
	if filled {
		cn.bufBytes = min(2*cn.bufBytes, readBytesMax)
	}
	if filled || cn.buf != nil {
		worker.MayBlock() // much is arriving, so the pool should give its other connections to another worker
	}
}

// midFrame reports, after parse, whether only a part of the last frame has arrived.
func (cn *clientConn) midFrame() bool { return len(cn.unparsed) > 0 || cn.bytesToSkip > 0 }

// receive reads into p. On an in-memory connection it returns 0, nil instead of blocking.
func (cn *clientConn) receive(p []byte) (int, error) {
	if cn.callbackReader != nil {
		return cn.callbackReader.ReadOr(p, cn.resume)
	}
	return cn.nc.Read(p)
}

// compact moves the unparsed bytes to the front of the connection's own buffer, and sizes the buffer for the rest of
// the frame. An in-memory connection keeps no buffer when no bytes are unparsed.
func (cn *clientConn) compact() {
	if cn.callbackReader != nil && len(cn.unparsed) == 0 {
		cn.unparsed = nil
		cn.buf = nil
		return
	}
	want := cn.bufBytes
	if len(cn.unparsed) >= lengthBytes {
		frameBytes := lengthBytes + int(binary.BigEndian.Uint32(cn.unparsed))
		want = max(want, min(frameBytes, 8*len(cn.unparsed))) // a false length must not cause a huge allocation
	}
	if want > len(cn.buf) || want < len(cn.buf)/4 {
		cn.buf = make([]byte, want)
	}
	cn.unparsed = cn.buf[:copy(cn.buf, cn.unparsed)]
}

// deliver passes on the parsed replies and events, and runs their callbacks unless another goroutine is running
// callbacks already. It reports whether a new reader has replaced the caller meanwhile.
func (cn *clientConn) deliver(turn uint64, worker *workers.Worker) (replaced bool) {
	const canDrain = true
	d := &cn.c.delivery
	spare, mustDrain := d.put(cn.items, canDrain)
	cn.items = spare
	if !mustDrain {
		return false
	}

	cn.readerTurn.Store(turn | turnInCallbacks)
	d.reader.Store(cn) // tells the queue of callbacks whose reader to replace
	worker.MayBlock()
	d.drain(worker.Goroutine)
	stillReader := cn.readerTurn.CompareAndSwap(turn|turnInCallbacks, turn)
	return !stillReader
}

// replaceReader starts a new reader goroutine if the current one is running callbacks.
func (cn *clientConn) replaceReader() {
	current := cn.readerTurn.Load()
	if current&turnInCallbacks == 0 {
		return
	}
	next := (current &^ turnInCallbacks) + turnStep
	if cn.readerTurn.CompareAndSwap(current, next) {
		go func() { cn.read(next, workers.Self()) }()
	}
}

// parse consumes all complete frames of cn.unparsed, and appends their replies and events to cn.items.
func (cn *clientConn) parse() error {
	cn.c.mu.Lock()
	defer cn.c.mu.Unlock()
	cn.c.mu.lastReadReplies = 0
	cn.gotReply = false
	for {
		if found, err := cn.parseFrameLocked(); !found || err != nil {
			return err
		}
	}
}

// parseFrameLocked consumes the next frame, or returns false if more bytes must arrive first. Of a reply above
// ReplyBytesMax it needs only the header; later calls discard the body as it arrives.
func (cn *clientConn) parseFrameLocked() (found bool, _ error) {
	skipped := min(cn.bytesToSkip, len(cn.unparsed))
	cn.unparsed = cn.unparsed[skipped:]
	cn.bytesToSkip -= skipped
	if len(cn.unparsed) < lengthBytes {
		return false, nil
	}

	size := int(int32(binary.BigEndian.Uint32(cn.unparsed)))
	rest := cn.unparsed[lengthBytes:]
	switch {
	case size < replyHeaderBytes:
		return false, fmt.Errorf("malformed frame: a reply of %d bytes", size)
	case size > cn.replyBytesMax && len(rest) >= replyHeaderBytes:
		cn.unparsed = rest[replyHeaderBytes:]
		cn.bytesToSkip = size - replyHeaderBytes
		return true, cn.handleOversizeLocked(rest[:replyHeaderBytes], size)
	case len(rest) < size:
		return false, nil
	}
	cn.unparsed = rest[size:]
	return true, cn.handleFrameLocked(rest[:size])
}
