package harness

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

// Lines collects text from several goroutines.
type Lines struct {
	mu  sync.Mutex
	all []string
}

// Write adds b as one line.
func (l *Lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, string(b))
	return len(b), nil
}

// Logger returns a logger that writes to l.
func (l *Lines) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// Take returns what was written since the last call.
func (l *Lines) Take() (out []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	out, l.all = l.all, nil
	return out
}

// Background is a receiver that notes the values it gets.
type Background struct {
	Lines
	Stop func()
}

// Start starts a receiver and lets a second pass. With a nil handle the receiver accepts every message.
func (t *QueueTest) Start(cfg mq.QueueConfig, handle func(*mq.Message) error) *Background {
	ctx, cancel := context.WithCancel(t.Ctx)
	q, done := t.Queue(cfg), make(chan error, 1)
	b := &Background{Stop: func() { cancel(); require.NoError(t, <-done) }}
	go func() {
		done <- q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
			_, _ = b.Write(m.Value)
			if handle == nil {
				return nil
			}
			return handle(m)
		})
	}()
	t.Pass(time.Second)
	return b
}

// Receiver is a queue with a running receiver.
type Receiver struct {
	*mq.Queue
	Got  chan string // as "value/count"
	Done chan error
}

// ListenOn starts a receiver, and returns when it waits. Its handler blocks on the value "block".
func (t *QueueTest) ListenOn(cfg mq.QueueConfig) *Receiver {
	l := &Receiver{t.Queue(cfg), make(chan string, 100), make(chan error, 1)}
	go func() {
		l.Done <- l.Receive(t.Ctx, func(ctx context.Context, m *mq.Message) error {
			l.Got <- fmt.Sprintf("%s/%d", m.Value, m.Deliveries)
			if string(m.Value) == "block" {
				<-ctx.Done()
			}
			return ctx.Err()
		})
	}()
	time.Sleep(30 * time.Millisecond)
	return l
}

// StartMany starts n receivers, each with its own queue and topic.
func (t *QueueTest) StartMany(n int) (all []*Receiver) {
	for i := range n {
		name := fmt.Sprintf("q%02d", i)
		all = append(all, t.ListenOn(mq.QueueConfig{Name: name, Topic: name}))
	}
	return all
}

// After returns the deliveries that have come when some more time has passed.
func (l *Receiver) After(d time.Duration) (got []string) {
	synctest.Sleep(d)
	for len(l.Got) > 0 {
		got = append(got, <-l.Got)
	}
	return got
}

// SendValue sends a message to a receiver's queue.
func (t *QueueTest) SendValue(l *Receiver, value string) {
	require.NoError(t, l.Send(t.Ctx, &mq.Message{Value: []byte(value)}))
}

// BeginHandling runs Receive in the background, and returns when the first handler has begun.
func (t *QueueTest) BeginHandling(q *mq.Queue, handle func(context.Context, *mq.Message) error) <-chan error {
	begun, result := make(chan struct{}, 100), make(chan error, 1)
	go func() {
		result <- q.Receive(t.Ctx, func(ctx context.Context, m *mq.Message) error {
			begun <- struct{}{}
			return handle(ctx, m)
		})
	}()
	<-begun
	return result
}
