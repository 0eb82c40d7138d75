package zk

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/base/workers"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// One reader at a time parses a connection's frames, matches replies to the sent requests, and passes events to their
// watches. The reader may also run the program's callbacks. If a callback is slow or makes a request, a new reader
// takes over. clientConn.readerTurn numbers the readers in steps of two, and its lowest bit is set while the current
// reader runs callbacks.

// read is the reader loop. It runs on a goroutine that blocks for bytes or, in memory, on the worker that the
// connection calls when bytes arrive. See deliver for how another goroutine takes over.
func (cn *clientConn) read(turn uint64, h *workers.Worker) {
	for {
		buf := cn.buf
		if buf == nil {
			if h.Buffer == nil {
				h.Buffer = make([]byte, readBytesMin)
			}
			buf = h.Buffer
		}
		n, err := cn.receive(buf[len(cn.unparsed):])
		if n == 0 && err == nil && cn.callbackReader != nil {
			return // another goroutine may be reading by now
		}
		if err != nil {
			err = fmt.Errorf("read: %w", err)
		}
		if n > 0 {
			cn.unparsed = buf[:len(cn.unparsed)+n]
			if cn.buf != nil || len(cn.unparsed) == len(buf) {
				h.MayBlock() // a large reply, or many: do not delay other connections
			}
			if len(cn.unparsed) == len(buf) {
				cn.bufBytes = min(2*cn.bufBytes, readBytesMax)
			}
			cn.gotReply = false
			err = cmp.Or(cn.parse(), err, cn.checkLease())
			if cn.gotReply || len(cn.unparsed) > 0 || cn.bytesToSkip > 0 {
				cn.lastRead.Store(cn.age()) // complete events alone do not prove that the server hears the client
			}
			cn.compact()
		}
		if n > 0 && !cn.deliver(turn, h, err) {
			return
		}
		if err != nil {
			cn.fail(err)
			cn.goroutines.Done()
			return
		}
	}
}

// receive reads into p. On a connection driven by callbacks it returns 0, nil instead of blocking, and the connection
// calls resume later.
func (cn *clientConn) receive(p []byte) (int, error) {
	if cn.callbackReader != nil {
		return cn.callbackReader.ReadOr(p, cn.resume)
	}
	return cn.nc.Read(p)
}

// compact moves the unparsed bytes to the front of the connection's own buffer, and sizes the buffer for the rest of
// the frame. A connection driven by callbacks keeps no buffer when it is empty.
func (cn *clientConn) compact() {
	if cn.callbackReader != nil && len(cn.unparsed) == 0 {
		cn.unparsed = nil
		cn.buf = nil
		return
	}
	want := cn.bufBytes
	if len(cn.unparsed) >= 4 {
		frame := 4 + int(binary.BigEndian.Uint32(cn.unparsed))
		want = max(want, min(frame, 8*len(cn.unparsed))) // memory grows only with the bytes received
	}
	buf := cn.buf
	if want > len(buf) || want < len(buf)/4 {
		cn.buf = make([]byte, want)
	}
	cn.unparsed = cn.buf[:copy(cn.buf, cn.unparsed)]
}

// deliver passes on the items that were read. The reader runs the callbacks itself if no other goroutine is running
// any, which saves a wake-up for each. If a callback is slow or needs the connection, another goroutine takes over
// reading, and deliver returns false to end this one.
func (cn *clientConn) deliver(turn uint64, h *workers.Worker, err error) bool {
	d := &cn.c.delivery
	var drain bool
	if cn.items, drain = d.put(cn.items, err == nil); !drain {
		return true
	}
	cn.readerTurn.Store(turn | 1)
	d.reader.Store(cn)
	h.MayBlock()
	d.drain(h.Goroutine)
	return cn.readerTurn.CompareAndSwap(turn|1, turn)
}

// replaceReader starts a new reader goroutine if the current one is running callbacks.
func (cn *clientConn) replaceReader() {
	turn := cn.readerTurn.Load()
	if turn&1 == 1 && cn.readerTurn.CompareAndSwap(turn, turn+1) {
		go func() { cn.read(turn+1, workers.Self()) }()
	}
}

// parse consumes all complete frames of cn.unparsed, and appends the resulting items to cn.items.
func (cn *clientConn) parse() error {
	c := cn.c
	var err error
	c.mu.Lock()
	c.mu.lastReadReplies = 0
	for err == nil {
		if cn.bytesToSkip > 0 {
			n := min(cn.bytesToSkip, len(cn.unparsed))
			cn.unparsed = cn.unparsed[n:]
			cn.bytesToSkip -= n
		}
		if len(cn.unparsed) < 4 {
			break
		}
		n := int(int32(binary.BigEndian.Uint32(cn.unparsed)))
		if n < replyHeaderBytes {
			err = fmt.Errorf("malformed frame: a reply of %d bytes", n)
			break
		}
		if len(cn.unparsed) < 4+replyHeaderBytes {
			break
		}
		if n > cn.replyBytesMax {
			err = cn.oversizeLocked(cn.unparsed[4:4+replyHeaderBytes], n)
			cn.unparsed = cn.unparsed[4+replyHeaderBytes:]
			cn.bytesToSkip = n - replyHeaderBytes
			continue
		}
		if len(cn.unparsed) < 4+n {
			break
		}
		err = cn.frameLocked(cn.unparsed[4 : 4+n])
		cn.unparsed = cn.unparsed[4+n:]
	}
	c.mu.Unlock()
	return err
}

// frameLocked handles one frame from the server.
func (cn *clientConn) frameLocked(frame []byte) error {
	c := cn.c
	d := jute.NewReader(frame)
	var h jute.ReplyHeader
	h.Decode(&d)
	if h.Zxid > c.lastZxid.Load() {
		c.lastZxid.Store(h.Zxid)
	}
	if h.Xid == jute.XidNotification { // more events of the same transaction may follow
		return cn.eventLocked(h.Zxid, &d)
	}
	cn.gotReply = true
	return cn.replyLocked(h, &d)
}

// replyLocked handles one reply, whose body d reads.
func (cn *clientConn) replyLocked(h jute.ReplyHeader, d *jute.Reader) error {
	c := cn.c
	if h.Xid == jute.XidSetWatches { // there may be more watches to arm
		if h.Err != jute.CodeOK {
			return fmt.Errorf("watches were not armed again: %w", Error(h.Err))
		}
		return nil
	}
	if h.Xid == jute.XidPing && cn.lease.enabled && cn.extendLease(d) {
		return nil // a lease may overtake setWatches, so its zxid says nothing of events
	}
	c.mu.answeredZxid = max(c.mu.answeredZxid, h.Zxid)
	switch h.Xid {
	case jute.XidPing:
		return nil
	case jute.XidAuth:
		return cn.authLocked(h)
	}

	r, err := cn.popAnsweredLocked(h)
	if err != nil {
		return err
	}
	r.err = nil
	if h.Err != jute.CodeOK {
		r.err = responseError(h.Err, *d)
	}
	if r.abandoned && r.typ != jute.OpRemoveWatches { // a removal of watches takes effect even if nobody waits
		return nil
	}

	r.buf = append(r.buf[:0], d.Rest()...)
	cn.updateWatchesLocked(r)
	cn.items = appendFinished(cn.items, r)
	if r.typ == jute.OpCloseSession {
		return ErrClosed
	}
	return nil
}

// responseError returns the error of a response. The body names a limit if our server found a result too large.
func responseError(code jute.Code, body jute.Reader) error {
	if code != jute.CodeBadArguments || body.Len() == 0 {
		return Error(code)
	}
	var limit jute.TooLarge
	limit.Decode(&body)
	if body.Err() != nil {
		return Error(code)
	}
	return fmt.Errorf("%w: reply %w: the server's %s is %d", Error(code), ErrTooLarge, limit.Limit, limit.Bytes)
}

// popAnsweredLocked removes and returns the request that a reply answers, which must be the oldest.
func (cn *clientConn) popAnsweredLocked(h jute.ReplyHeader) (*request, error) {
	r := cn.c.mu.sent.head
	if r == nil || r.xid != h.Xid {
		return nil, fmt.Errorf("malformed frame: a reply to request %d, which is not the oldest", h.Xid)
	}
	cn.c.mu.sent.pop()
	cn.c.mu.lastReadReplies++
	cn.c.answeredLocked(r)
	r.zxid = h.Zxid
	return r, nil
}

// oversizeLocked fails the request whose reply is too large.
func (cn *clientConn) oversizeLocked(header []byte, n int) error {
	d := jute.NewReader(header)
	var h jute.ReplyHeader
	h.Decode(&d)
	r, err := cn.popAnsweredLocked(h)
	if err != nil {
		return err
	}
	r.err = fmt.Errorf("reply %w: %d bytes, ReplyBytesMax is %d", ErrTooLarge, n, cn.c.cfg.ReplyBytesMax)
	r.outcomeUnknown = !r.resendable
	cn.items = appendFinished(cn.items, r)
	return nil
}

// eventLocked passes an event to its watches.
func (cn *clientConn) eventLocked(zxid int64, d *jute.Reader) error {
	var e jute.WatcherEvent
	e.Decode(d)
	if err := d.Err(); err != nil {
		return fmt.Errorf("event: %w", err)
	}
	ws := cn.c.mu.watches.fire(EventType(e.Type), e.Path)
	if len(ws) == 0 {
		return nil // the watches have fired already or were abandoned
	}
	cn.items = append(cn.items, deliveryItem{})
	it := &cn.items[len(cn.items)-1]
	it.ev = Event{Type: EventType(e.Type), State: cn.c.State(), Path: clientPath(cn.chroot, e.Path), Zxid: max(zxid, 0)}
	it.watchers = ws
	return nil
}

// updateWatchesLocked arms or removes the request's watch in the client's table, if the reply shows that the server
// did.
func (cn *clientConn) updateWatchesLocked(r *request) {
	t := &cn.c.mu.watches
	switch {
	case r.watcher != nil && r.err == nil:
		t.add(r.watchKind, r.watchPath, r.watcher)
	case r.watcher != nil && r.typ == jute.OpExists && r.err == error(ErrNoNode): //nolint:errorlint // set by frameLocked
		t.add(watchExist, r.watchPath, r.watcher)
	case r.typ == jute.OpRemoveWatches && r.err == nil:
		if ws := t.remove(r.removeKind, r.watchPath); len(ws) > 0 {
			ev := Event{Type: EventWatchRemoved, State: cn.c.State(), Path: r.path}
			cn.items = append(cn.items, deliveryItem{ev: ev, watchers: ws})
		}
	}
}

// authLocked handles the reply to an AddAuth.
func (cn *clientConn) authLocked(h jute.ReplyHeader) error {
	c := cn.c
	r := cn.authSent.pop()
	if r == nil {
		return errors.New("malformed frame: a reply to no auth")
	}

	c.answeredLocked(r)
	r.zxid = h.Zxid
	r.buf = r.buf[:0]
	if h.Err != jute.CodeOK {
		r.err = Error(h.Err)
		cn.items = appendFinished(cn.items, r)
		return fmt.Errorf("scheme %q: %w", r.auth.Scheme, ErrAuthFailed)
	}

	auths := make([]Auth, 0, len(c.mu.auths)+1)
	for _, a := range c.mu.auths {
		if a.Scheme != r.auth.Scheme || string(a.Data) != string(r.auth.Data) {
			auths = append(auths, a)
		}
	}
	c.mu.auths = append(auths, *r.auth)
	cn.items = appendFinished(cn.items, r)
	return nil
}
