package zk

import (
	"context"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// clientState is what Client.mu guards.
type clientState struct {
	sync.Mutex

	answered     int   // responses in the last read, which estimates the concurrent callers
	answeredZxid int64 // of the newest answer to a request: all events up to it have come
	watches      watchTable

	// Requests move from queue to sent to their callers. queue is not yet sent;
	// sent is on conn, whose replies come in the same order.
	queue, sent requestList
	outstanding int             // requests submitted and not answered
	waiters     []chan struct{} // calls that wait for outstanding to fall
	refuse      error           // why nothing more is accepted, once closing
	closeLost   bool            // a connection broke with the request to close on it

	contexts map[<-chan struct{}]*contextWatch // by their Done
	idle     *contextWatch                     // the entry of contexts that no request uses; may be nil
	lastDone <-chan struct{}                   // of the last call's context

	conn          *clientConn // nil without connection
	writerIdle    bool        // conn's writer waits for a token
	password      []byte
	seenWritable  bool // the session is known to a server with a quorum
	auths         []Auth
	stateWatchers []*stateWatcher
	lastErr       error // why there is no connection
	connected     chan struct{}
	online        context.Context // of WhileConnected; nil: not asked for, and not connected yet
	offline       context.CancelFunc
}

// read executes an operation that has one result. Its request is recycled.
func (c *Client) read(ctx context.Context, op Op, opts []ReadOption) (OpResult, error) {
	var r *request
	var err error
	if len(opts) == 0 {
		r, err = c.newOpRequest(op)
	} else {
		r, err = c.newReadRequest(op, opts)
	}
	if err != nil {
		return OpResult{Path: op.path, Err: err}, err
	}
	err = c.do(ctx, r)
	if r.abandoned { // the client owns the request until its response arrives
		return OpResult{Path: op.path, Err: err}, err
	}
	res := r.result()
	if err == nil && r.typ == jute.OpCreate && !op.bare { // its reply tells no times
		if s, err := c.Exists(ctx, res.Path); err == nil && s.Czxid == res.Stat.Czxid {
			res.Stat.Ctime, res.Stat.Mtime = s.Ctime, s.Ctime
		}
	}
	c.recycle(r)
	return res, err
}

func (c *Client) multi(ctx context.Context, ops []Op, read bool) ([]OpResult, error) {
	r, err := c.newMultiRequest(ops, read)
	if err != nil {
		return nil, err
	}
	err = c.do(ctx, r)
	return r.results, err
}

// do executes a request.
func (c *Client) do(ctx context.Context, r *request) error {
	if err := c.submit(ctx, r); err != nil {
		r.err = err
		return r.finalErr()
	}
	if err := c.wait(ctx, r); err != nil {
		return err
	}
	r.decode(c.cfg.Chroot)
	return r.finalErr()
}

// wait waits until a request is finished, or else returns why it was given up.
func (c *Client) wait(ctx context.Context, r *request) error {
	if r.watched {
		<-r.ready
		return r.givenUp
	}
	select {
	case <-r.ready:
		return nil
	case <-ctx.Done():
	}
	given, err := c.abandon(r, ctx.Err())
	if !given {
		<-r.ready
	}
	return err
}

// goRequest executes a request asynchronously. err is the error of building the request, if any.
func (c *Client) goRequest(ctx context.Context, r *request, err error) {
	if err == nil {
		err = c.submit(ctx, r)
	}
	if err == nil {
		return
	}
	r.err = err
	c.del.add([]item{{r: r}})
}

// recycle keeps a finished request for another call. One that was abandoned is left to the garbage collector.
func (c *Client) recycle(r *request) {
	if r.abandoned || r.ready == nil || cap(r.buf) > 64<<10 {
		return
	}
	*r = request{buf: r.buf[:0], ready: r.ready}
	c.requests.Put(r)
}

// submit passes a request to the connection. If it fails the request remains the caller's.
func (c *Client) submit(ctx context.Context, r *request) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if _, err := c.supportedOp(r.typ); err != nil {
		return err
	}

	c.mu.Lock()
	full := c.mu.outstanding >= c.cfg.OutstandingMax
	if (full || r.done == nil) && c.del.busy() { // inCallback is slow
		c.mu.Unlock()
		r.inCallback = c.del.inCallback()
		c.mu.Lock()
	}
	for c.mu.refuse == nil && c.mu.outstanding >= c.cfg.OutstandingMax && !r.inCallback {
		if err := c.waitSlotLocked(ctx); err != nil {
			c.mu.Unlock()
			return err
		}
	}
	if err := c.mu.refuse; err != nil {
		c.mu.Unlock()
		return err
	}

	done := ctx.Done()
	switch {
	case done == nil:
		r.watched = true
	case r.done != nil:
		c.watchContextLocked(ctx, r)
	case done == c.mu.lastDone && r.typ != jute.OpAuth: // those are not in sent
		r.watched = true
		c.watchContextLocked(ctx, r)
	}
	c.mu.lastDone = done
	c.enqueue(r)
	return nil
}

// enqueue queues a request, arranges for it to be written, and releases Client.mu.
func (c *Client) enqueue(r *request) {
	c.mu.outstanding++
	r.phase = phaseQueued
	c.mu.queue.push(r)
	cn, idle := c.mu.conn, c.mu.writerIdle
	alone := c.mu.outstanding == 1 && c.mu.answered <= 1
	c.mu.writerIdle = false
	c.mu.Unlock()
	switch {
	case idle && alone && cn.direct != nil:
		cn.writeNow()
	case idle:
		cn.wake <- struct{}{}
	}
}

// waitSlotLocked waits, unlocked, until a request may have been answered.
func (c *Client) waitSlotLocked(ctx context.Context) error {
	space := make(chan struct{})
	c.mu.waiters = append(c.mu.waiters, space)
	c.mu.Unlock()
	var err error
	select {
	case <-space:
	case <-ctx.Done():
		err = ctx.Err()
	}
	c.mu.Lock()
	if err != nil {
		n := len(c.mu.waiters)
		c.mu.waiters = slices.DeleteFunc(c.mu.waiters, func(w chan struct{}) bool { return w == space })
		if len(c.mu.waiters) == n { // it was our turn: pass it on
			c.wakeWaiterLocked()
		}
	}
	return err
}

func (c *Client) wakeWaiterLocked() {
	if len(c.mu.waiters) > 0 {
		close(c.mu.waiters[0])
		c.mu.waiters = c.mu.waiters[1:]
	}
}

// answeredLocked stops counting a request as outstanding. The caller must finish the request.
func (c *Client) answeredLocked(r *request) {
	r.phase = phaseAnswered
	if w := r.context; w != nil {
		r.context = nil
		w.n--
		if w.n == 0 {
			c.idleLocked(w)
		}
	}
	c.mu.outstanding--
	c.wakeWaiterLocked()
}

// abandon gives up a request whose context has ended with err. It returns false if the response has already arrived.
// Otherwise the client now owns the request, and a sent request stays in the list until its response arrives.
func (c *Client) abandon(r *request, err error) (given bool, report error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.phase == phaseAnswered {
		return false, nil
	}
	if r.phase == phaseQueued {
		c.mu.queue.remove(func(x *request) bool { return x == r })
		c.answeredLocked(r)
		return true, c.giveUpLocked(r, err, false)
	}
	return true, c.giveUpLocked(r, err, !r.again)
}

// giveUpLocked makes the error of a request that nobody waits for any more.
func (c *Client) giveUpLocked(r *request, err error, unknown bool) error {
	r.abandoned = true
	return &OpError{Op: r.name, Path: r.path, Err: err, Unknown: unknown}
}

// contextWatch waits for the end of a context on behalf of all requests that share it, which is cheaper than one
// wait for each request.
type contextWatch struct {
	ctx  context.Context
	n    int // requests outstanding
	stop func() bool
}

// watchContextLocked arranges for r to be abandoned when ctx ends.
func (c *Client) watchContextLocked(ctx context.Context, r *request) {
	done := ctx.Done()
	w := c.mu.contexts[done]
	if w == nil {
		w = &contextWatch{ctx: ctx}
		w.stop = context.AfterFunc(ctx, func() { c.abandonAll(w) })
		if c.mu.contexts == nil {
			c.mu.contexts = make(map[<-chan struct{}]*contextWatch)
		}
		c.mu.contexts[done] = w
	}
	w.n++
	if c.mu.idle == w {
		c.mu.idle = nil
	}
	r.context = w
}

// idleLocked keeps one unused contextWatch, because the next request is likely to have the same context.
func (c *Client) idleLocked(w *contextWatch) {
	if c.mu.contexts[w.ctx.Done()] != w {
		return // it has fired
	}
	if old := c.mu.idle; old != nil {
		old.stop()
		c.forgetLocked(old)
	}
	c.mu.idle = w
}

// forgetLocked drops a watch on a context that nobody has any more.
func (c *Client) forgetLocked(w *contextWatch) {
	if done := w.ctx.Done(); c.mu.contexts[done] == w {
		delete(c.mu.contexts, done)
	}
	if c.mu.idle == w {
		c.mu.idle = nil
	}
}

// abandonAll is abandon for all requests of a context.
func (c *Client) abandonAll(w *contextWatch) {
	var reports []item
	abandon := func(r *request, unknown bool) {
		err := c.giveUpLocked(r, w.ctx.Err(), unknown)
		if r.done == nil {
			r.givenUp = err
			r.ready <- struct{}{}
			return
		}
		reports = append(reports, item{r: &request{name: r.name, path: r.path, done: r.done, err: err}})
	}
	c.mu.Lock()
	c.forgetLocked(w)
	for r := c.mu.sent.head; r != nil; r = r.next {
		if r.context == w && !r.abandoned {
			abandon(r, !r.again)
		}
	}
	given := c.mu.queue.remove(func(r *request) bool { return r.context == w })
	for r := given.pop(); r != nil; r = given.pop() {
		c.answeredLocked(r)
		abandon(r, false)
	}
	c.mu.Unlock()
	c.del.add(reports)
}

// finished adds a finished request to what is to be delivered, unless nobody waits for it.
func finished(items []item, r *request) []item {
	if r.abandoned {
		return items
	}
	return append(items, item{r: r})
}

// setStateLocked changes the state and appends the news of it.
func (c *Client) setStateLocked(items []item, s State) []item {
	if State(c.state.Swap(int32(s))) == s {
		return items
	}
	if c.mu.offline != nil {
		c.mu.offline()
	}
	if s == StateConnected {
		c.mu.online, c.mu.offline = context.WithCancel(context.Background())
	}
	if len(c.mu.stateWatchers) == 0 {
		return items
	}
	return append(items, item{ev: Event{Type: EventSession, State: s}, states: c.mu.stateWatchers})
}
