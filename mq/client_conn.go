package mq

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

const (
	frameHeaderBytes  = 4         // the length in front of every request and response
	correlationOffset = 4 + 2 + 2 // where the correlation id is in a request frame
	coalesceBytes     = 64 << 10
	pooledFrameBytes  = 4 << 20
	responseChunk     = 4 << 20
)

// clientConn is one connection to a broker. Requests are pipelined; the broker answers in order.
//
// Goroutines: read lives as long as the connection; flush lives while there is something to write, one at a time, so that
// what many callers enqueue meanwhile leaves in one write. Both end when the connection fails or is closed.
type clientConn struct {
	addr     string
	lane     int32
	conn     net.Conn
	now      nowait.Conn // of conn; nil if that can only wait
	clientID string
	limit    int // of one response
	versions map[int16]versionRange
	implicit bool // the cluster has finalized transactions whose partitions join by themselves
	expected expectedBroker
	wg       *sync.WaitGroup
	onFail   func(*clientConn, error)
	renew    func(c *clientConn, last time.Time) // logs in again, behind requests that may take until last
	steady   wire.Steady                         // belongs to the reading goroutine

	mu struct {
		sync.Mutex
		err         error
		correlation int32
		out         []*frame // to be written, in order
		flushing    bool
		pending     []pendingCall // written or to be written, unanswered, in order
		head        int           // pending[:head] are answered
		muted       time.Time     // until then the broker reads nothing
		renewAt     time.Time     // from then on requests wait for another login; zero: never
		held        []sending     // these do
	}
}

// frame is an encoded request. It belongs to whoever has it; conn.send takes it over, also when it fails.
type frame struct {
	b       []byte
	written func(error)   // of a request that is not answered: called once, when it was written or never will be
	timeout time.Duration // …and how long that may take before the connection counts as dead
}

// pendingCall is a request that awaits its answer. done is called exactly once, on the connection's reading goroutine or,
// when the connection fails, on the goroutine that noticed; it must not block. The body is the callee's.
type pendingCall struct {
	correlation int32
	slow        time.Time // from then on it is suspicious that there is no answer
	deadline    time.Time // from then on the connection counts as dead
	done        func(body []byte, err error)
}

// sending is what send was given.
type sending struct {
	f                 *frame
	expected, timeout time.Duration
	done              func([]byte, error)
}

func (f *frame) key() kmsg.Key { return kmsg.Key(binary.BigEndian.Uint16(f.b[frameHeaderBytes:])) }

var framePool = sync.Pool{New: func() any { return new(frame) }}

func newFrame() *frame {
	f := framePool.Get().(*frame)
	f.b, f.timeout = f.b[:0], 0
	return f
}

// finish releases the frame and tells who waits for its being written.
func (f *frame) finish(err error) {
	written := f.written
	f.release()
	if written != nil {
		written(err)
	}
}

// release gives the frame back; nobody may hold its bytes any more.
func (f *frame) release() {
	f.written = nil
	if cap(f.b) <= pooledFrameBytes {
		framePool.Put(f)
	}
}

// appendRequest encodes a request with its header; the length and the correlation id are filled in by send.
func appendRequest(b []byte, req kmsg.Request, clientID string) []byte {
	b = append(b, 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(req.Key()))
	b = binary.BigEndian.AppendUint16(b, uint16(req.GetVersion()))
	b = append(b, 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(len(clientID)))
	b = append(b, clientID...)
	if req.IsFlexible() {
		b = append(b, 0)
	}
	return req.AppendTo(b)
}

// decodeResponse decodes the body of an answer to req. With unsafe the response's strings and bytes alias body.
func decodeResponse(req kmsg.Request, body []byte, unsafe bool) (kmsg.Response, error) {
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if resp.IsFlexible() && req.Key() != int16(kmsg.ApiVersions) {
		rest, err := wire.SkipTags(body)
		if err != nil {
			return nil, fmt.Errorf("%w: %s response header: %w", ErrProtocol, kmsg.NameForKey(req.Key()), err)
		}
		body = rest
	}
	decode := wire.Decode
	if unsafe {
		decode = wire.DecodeAlias
	}
	if err := decode(resp, body); err != nil {
		return nil, fmt.Errorf("%w: %s response: %w", ErrProtocol, kmsg.NameForKey(req.Key()), err)
	}
	return resp, nil
}

// decode is decodeResponse that heeds the answer's throttle time: for so long the broker reads nothing from this connection (KIP-219), and is not late.
func (c *clientConn) decode(req kmsg.Request, body []byte, unsafe bool) (kmsg.Response, error) {
	resp, err := decodeResponse(req, body, unsafe)
	c.heed(resp)
	return resp, err
}

// decodeIn is decode for an answer that aliases body, and is valid until memory is used again.
func (c *clientConn) decodeIn(memory *wire.Steady, key, version int16, body []byte) (kmsg.Response, error) {
	if resp := memory.Response(key, version, body); resp != nil {
		c.heed(resp)
		return resp, nil
	}
	req := kmsg.RequestForKey(key)
	req.SetVersion(version)
	return c.decode(req, body, true)
}

func (c *clientConn) heed(resp kmsg.Response) {
	if t, ok := resp.(kmsg.ThrottleResponse); ok {
		if millis, after := t.Throttle(); after && millis > 0 {
			c.throttled(time.Duration(millis) * time.Millisecond)
		}
	}
}

// throttled gives the broker so much more time for every answer.
func (c *clientConn) throttled(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if until := time.Now().Add(d); until.After(c.mu.muted) {
		c.mu.muted = until
	}
	for i := range c.mu.pending[c.mu.head:] {
		call := &c.mu.pending[c.mu.head+i]
		call.slow, call.deadline = call.slow.Add(d), call.deadline.Add(d)
	}
}

// start begins reading. wg counts the connection's goroutines.
func (c *clientConn) start() {
	c.now, _ = nowait.New(c.conn)
	c.wg.Go(c.read)
}

// send enqueues a frame that appendRequest made. If the connection has failed it returns its error and done is not called;
// otherwise done is called once, with the body after the correlation id or with an error. A nil done is for requests that are not
// answered; then f.written is called once instead. If the answer takes longer than expected suspicion is raised, if it takes timeout the
// connection is closed.
func (c *clientConn) send(f *frame, expected, timeout time.Duration, done func([]byte, error)) error {
	return c.submit(sending{f, expected, timeout, done}, false)
}

// sendNow is send for a connection with one user, whose requests are few and waited for: the caller tries to write even while others
// are unanswered.
func (c *clientConn) sendNow(f *frame, expected, timeout time.Duration, done func([]byte, error)) error {
	return c.submit(sending{f, expected, timeout, done}, true)
}

func (c *clientConn) submit(s sending, prompt bool) error {
	f := s.f
	binary.BigEndian.PutUint32(f.b, uint32(len(f.b)-frameHeaderBytes))
	now := time.Now()
	c.mu.Lock()
	if c.mu.err != nil {
		err := c.mu.err
		c.mu.Unlock()
		f.release()
		return err
	}
	if c.mu.renewAt.IsZero() || !c.holdLocked(s, now) {
		if c.now != nil && s.done != nil && !c.mu.flushing && (prompt || len(c.mu.pending) == 0) && len(f.b) <= coalesceBytes {
			c.writeNowLocked(s, now)
		} else {
			c.enqueueLocked(s, now)
		}
	}
	c.mu.Unlock()
	return nil
}

// writeNowLocked is enqueueLocked where a goroutine would find nothing to join the frame with: the caller
// writes what is taken without waiting, and leaves the rest, and any error, to flush. The mutex is released while writing.
func (c *clientConn) writeNowLocked(s sending, now time.Time) {
	c.mu.flushing = true
	c.enqueueLocked(s, now)
	c.mu.out = slices.Delete(c.mu.out, 0, 1)
	c.mu.Unlock()
	n, _ := c.now.WriteNow(s.f.b)
	c.mu.Lock()
	c.mu.flushing = false
	if s.f.b = s.f.b[:copy(s.f.b, s.f.b[n:])]; len(s.f.b) > 0 && c.mu.err == nil {
		c.mu.out = slices.Insert(c.mu.out, 0, s.f)
	} else {
		s.f.release()
	}
	c.startFlushLocked()
}

// enqueueLocked gives a frame its place in the order, and has it written.
func (c *clientConn) enqueueLocked(s sending, now time.Time) {
	f := s.f
	if c.mu.muted.After(now) {
		now = c.mu.muted
	}
	c.mu.correlation++
	binary.BigEndian.PutUint32(f.b[correlationOffset:], uint32(c.mu.correlation))
	c.mu.out = append(c.mu.out, f)
	if f.timeout = s.timeout; s.done != nil {
		f.timeout = 0 // watched by overdue
		c.mu.pending = append(c.mu.pending, pendingCall{c.mu.correlation, now.Add(s.expected), now.Add(s.timeout), s.done})
	}
	c.startFlushLocked()
}

func (c *clientConn) startFlushLocked() {
	if !c.mu.flushing && len(c.mu.out) > 0 {
		c.mu.flushing = true
		c.wg.Add(1) // not wg.Go: its closure would be an allocation a request
		go c.flush()
	}
}

// flush writes what is enqueued until nothing is.
func (c *clientConn) flush() {
	defer c.wg.Done()
	var frames, spare []*frame
	var joined []byte
	for {
		c.mu.Lock()
		if len(c.mu.out) == 0 || c.mu.err != nil {
			c.mu.flushing = false
			c.mu.Unlock()
			return
		}
		frames, c.mu.out = c.mu.out, spare[:0]
		c.mu.Unlock()

		unanswered := slices.IndexFunc(frames, func(f *frame) bool { return f.timeout > 0 })
		if unanswered >= 0 {
			_ = c.conn.SetWriteDeadline(time.Now().Add(frames[unanswered].timeout))
		}
		var err error
		joined, err = c.writeFrames(frames, joined)
		if unanswered >= 0 {
			_ = c.conn.SetWriteDeadline(time.Time{})
		}
		if err != nil {
			c.fail(fmt.Errorf("mq: write to %s: %w", c.addr, err))
		}
		for _, f := range frames {
			f.finish(err)
		}
		clear(frames)
		spare = frames
	}
}

// writeFrames writes the frames, small ones joined in buf, which it returns for the next time.
func (c *clientConn) writeFrames(frames []*frame, buf []byte) ([]byte, error) {
	if len(frames) == 1 {
		_, err := c.conn.Write(frames[0].b)
		return buf, err
	}
	buf = buf[:0]
	var err error
	write := func(b []byte) {
		if err == nil && len(b) > 0 {
			_, err = c.conn.Write(b)
		}
	}
	for _, f := range frames {
		if len(buf)+len(f.b) > coalesceBytes {
			write(buf)
			buf = buf[:0]
		}
		if len(f.b) > coalesceBytes {
			write(f.b)
		} else {
			buf = append(buf, f.b...)
		}
	}
	write(buf)
	return buf, err
}

// read hands each response to its call, until the connection fails.
func (c *clientConn) read() {
	r := bufio.NewReaderSize(c.conn, 64<<10)
	var head [frameHeaderBytes]byte
	trusted := responseChunk
	for {
		if _, err := io.ReadFull(r, head[:]); err != nil {
			c.fail(fmt.Errorf("mq: connection to %s: %w", c.addr, err))
			return
		}
		size := int(int32(binary.BigEndian.Uint32(head[:])))
		if size < 4 || size > c.limit {
			c.fail(fmt.Errorf("%w: %s announced a response of %d bytes; the limit is %d", ErrProtocol, c.addr, size, c.limit))
			return
		}
		body, err := readBody(r, size, trusted)
		if err != nil {
			c.fail(fmt.Errorf("mq: connection to %s: %w", c.addr, err))
			return
		}
		trusted = max(trusted, size+size/2)
		call, ok := c.take(int32(binary.BigEndian.Uint32(body)))
		if !ok {
			c.fail(fmt.Errorf("%w: %s answered out of order", ErrProtocol, c.addr))
			return
		}
		call.done(body[4:], nil)
	}
}

// readBody reads size bytes; beyond trusted, memory grows with what has arrived, so an announced length alone costs little.
func readBody(r io.Reader, size, trusted int) ([]byte, error) {
	body := make([]byte, min(size, trusted))
	for filled := 0; ; {
		if _, err := io.ReadFull(r, body[filled:]); err != nil {
			return nil, err
		}
		if len(body) == size {
			return body, nil
		}
		filled = len(body)
		grown := make([]byte, min(size, 2*len(body)))
		copy(grown, body)
		body = grown
	}
}

// take removes the oldest unanswered call if it has the given correlation id.
func (c *clientConn) take(correlation int32) (pendingCall, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.head == len(c.mu.pending) || c.mu.pending[c.mu.head].correlation != correlation {
		return pendingCall{}, false
	}
	call := c.mu.pending[c.mu.head]
	c.mu.pending[c.mu.head] = pendingCall{}
	c.mu.head++
	if c.mu.head == len(c.mu.pending) {
		c.mu.pending, c.mu.head = c.mu.pending[:0], 0
	} else if c.mu.head >= 64 && c.mu.head*2 >= len(c.mu.pending) {
		n := copy(c.mu.pending, c.mu.pending[c.mu.head:])
		clear(c.mu.pending[n:])
		c.mu.pending, c.mu.head = c.mu.pending[:n], 0
	}
	return call, true
}

// fail closes the connection and fails what is unanswered. Only the first call has an effect.
func (c *clientConn) fail(err error) {
	c.mu.Lock()
	if c.mu.err != nil {
		c.mu.Unlock()
		return
	}
	c.mu.err = err
	pending := c.mu.pending[c.mu.head:]
	c.mu.pending, c.mu.head = nil, 0
	out, held := c.mu.out, c.mu.held
	c.mu.out, c.mu.held = nil, nil
	c.mu.Unlock()

	_ = c.conn.Close()
	c.onFail(c, err)
	for _, f := range out {
		f.finish(&notSentError{err})
	}
	for _, call := range pending {
		call.done(nil, err)
	}
	for _, s := range held {
		if s.f.finish(&notSentError{err}); s.done != nil {
			s.done(nil, &notSentError{err})
		}
	}
}

// failed returns the error the connection failed with, nil while it works.
func (c *clientConn) failed() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.err
}

// owes reports whether a request is unanswered.
func (c *clientConn) owes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.head < len(c.mu.pending) || len(c.mu.held) > 0
}

// overdue reports whether the oldest unanswered request should have been answered by now, and whether it is too late for it.
func (c *clientConn) overdue(now time.Time) (slow, dead bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.head == len(c.mu.pending) {
		return false, false
	}
	oldest := &c.mu.pending[c.mu.head]
	return now.After(oldest.slow), now.After(oldest.deadline)
}
