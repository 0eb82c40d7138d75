package peer

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
)

const (
	// idleMax is how long a Sender keeps a connection that nobody uses.
	idleMax = time.Minute
	// exchangeMax bounds one exchange, connecting included.
	exchangeMax = 10 * time.Second
)

// Request is what a Sender queues.
type Request interface {
	// Fail reports that no response will come. The other broker may have carried out the request.
	Fail(err error)
}

// Sender sends requests to other brokers, on one connection each. Requests that are queued during an exchange with a
// broker go together in the next one.
// An exchange is the sending of a batch of requests and the reading of their responses.
type Sender[R Request] struct {
	ctx      context.Context
	dialer   *Dialer
	image    func() *metadata.Image
	exchange func(*Conn, []R) error
	wg       sync.WaitGroup

	mu     sync.Mutex
	closed bool
	queues map[int32]*queue[R]
}

// queue holds the requests that wait for one broker.
type queue[R Request] struct {
	waiting []R
	wake    chan struct{}
}

// NewSender returns a sender that works until ctx ends. exchange sends one or more requests and completes each; if it
// returns an error, all of them fail.
func NewSender[R Request](ctx context.Context, d *Dialer, image func() *metadata.Image, exchange func(*Conn, []R) error) *Sender[R] {
	return &Sender[R]{ctx: ctx, dialer: d, image: image, exchange: exchange, queues: map[int32]*queue[R]{}}
}

// Send queues a request for a broker. It does not wait.
func (s *Sender[R]) Send(broker int32, req R) {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		req.Fail(context.Canceled)
		return
	}
	defer s.mu.Unlock()

	q := s.queues[broker]
	if q == nil {
		q = &queue[R]{wake: make(chan struct{}, 1)}
		s.queues[broker] = q
		s.wg.Go(func() { s.run(broker, q) })
	}
	q.waiting = append(q.waiting, req)
	wake.Up(q.wake)
}

// Close returns when every request has completed or failed. The sender's context must have ended.
func (s *Sender[R]) Close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.wg.Wait()
}

// run sends a broker's queue until it has been empty for idleMax, or the context ends.
func (s *Sender[R]) run(broker int32, q *queue[R]) {
	var conn *Conn
	idle := time.NewTimer(idleMax)
	defer idle.Stop()
	for {
		woken := false
		select {
		case <-q.wake:
			woken = true
		case <-idle.C:
		case <-s.ctx.Done():
		}

		s.mu.Lock()
		batch := q.waiting
		q.waiting = nil
		done := !woken && len(batch) == 0
		if done {
			delete(s.queues, broker)
		}
		s.mu.Unlock()

		if done {
			if conn != nil {
				conn.Close()
			}
			return
		}
		if len(batch) > 0 {
			conn = s.send(broker, conn, batch)
			idle.Reset(idleMax)
		}
	}
}

// send makes one exchange, and returns the connection if it can be used again.
func (s *Sender[R]) send(broker int32, conn *Conn, batch []R) *Conn {
	ctx, cancel := context.WithTimeout(s.ctx, exchangeMax)
	defer cancel()
	if conn == nil {
		var err error
		conn, err = s.dialer.DialBroker(ctx, s.image(), broker, s.dialer.ClientID(), ResponseBytesMax)
		if err != nil {
			failAll(batch, err)
			return nil
		}
	}

	cancelClose := context.AfterFunc(ctx, conn.Close)
	// Guard closes the connection early if waiting becomes pointless, as when the broker has left the cluster.
	unguard := conn.Guard(ctx, s.image, broker)
	err := s.exchange(conn, batch)
	unguard()
	stillOpen := cancelClose()
	if err != nil {
		conn.Close()
		failAll(batch, err)
		return nil
	}
	if !stillOpen {
		return nil // the timeout has closed the connection after the last response
	}
	return conn
}

func failAll[R Request](batch []R, err error) {
	for _, req := range batch {
		req.Fail(err)
	}
}

// Call is a Request that is sent as it is. Its Sender uses Pipeline.
type Call struct {
	ctx  context.Context
	req  kmsg.Request
	resp kmsg.Response
	done chan error
}

// Fail implements Request. It does nothing if the call got its response before the exchange failed.
func (c *Call) Fail(err error) {
	if c.resp == nil {
		c.done <- err
	}
}

// Ask sends a request through a sender and waits for the response.
func Ask(ctx context.Context, s *Sender[*Call], broker int32, req kmsg.Request) (kmsg.Response, error) {
	c := &Call{ctx: ctx, req: req, done: make(chan error, 1)}
	s.Send(broker, c)
	select {
	case err := <-c.done:
		return c.resp, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// pipelineDepth is how many requests Pipeline sends before it reads their responses.
const pipelineDepth = 64

// Pipeline is the exchange of a Sender of calls. It leaves out calls whose callers have given up: those are being
// sent again.
func Pipeline(conn *Conn, calls []*Call) error {
	for chunk := range slices.Chunk(calls, pipelineDepth) {
		chunk = slices.DeleteFunc(slices.Clone(chunk), func(c *Call) bool { return c.ctx.Err() != nil })
		if err := conn.renewLogin(); err != nil {
			return err
		}

		first := conn.corr + 1 // the correlation id that the chunk's first request will get
		for _, c := range chunk {
			if err := conn.write(c.req); err != nil {
				return err
			}
		}

		for i, c := range chunk {
			resp, err := conn.Receive(c.req, first+int32(i))
			if err != nil {
				return err
			}
			c.resp = resp
			conn.SwapBuffer(nil) // the response keeps the buffer
			c.done <- nil
		}
	}
	return nil
}
