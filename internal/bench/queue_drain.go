package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/vivarium-go/vivarium/mq"
)

// drainRows returns the benchmarks that fill a queue with jobs, and measure how fast empty handlers drain it. Vivarium
// and NATS both have their default settings. The time runs from the first call of a handler until the server has the
// last acknowledgement.
func drainRows() (rows []Row) {
	for _, disk := range []bool{false, true} {
		name, where := "memory", "in memory"
		if disk {
			name, where = "disk", "on disk"
		}
		for _, workers := range []int{1, 16, 256} {
			d := drain{disk, workers}
			rows = append(rows, Row{
				Name: fmt.Sprintf("drain/%s-%d", name, workers), Title: fmt.Sprintf("drain a backlog %s, workers: %d", where, workers), Unit: "jobs/s",
				Subjects: []Subject{
					{Name: "vivarium in process", Role: Ours, Start: d.startOurs},
					{Name: "NATS in process", Role: Peer, Start: d.startNATS},
				},
			})
		}
	}
	return rows
}

// drain is the parameters of one such benchmark.
type drain struct {
	disk    bool
	workers int
}

// backlog counts the jobs that handlers have seen.
type backlog struct {
	jobs    int
	env     *Env
	seen    atomic.Int64
	first   sync.Once
	seconds func() float64 // the time since the first job was handled
	last    chan struct{}  // closed when the last job is handled
}

// newBacklog returns a backlog with 50,000 jobs for each second of Env.Dur.
func newBacklog(env *Env) *backlog {
	return &backlog{jobs: max(int(50_000*env.Dur.Seconds()), 1), env: env, last: make(chan struct{})}
}

func (b *backlog) handle() {
	b.first.Do(func() { b.seconds = b.env.stopwatch() })
	if b.seen.Add(1) == int64(b.jobs) {
		close(b.last)
	}
}

// rate waits for the last job, and returns the jobs per second. settled must block until the server has all
// acknowledgements.
func (b *backlog) rate(ctx context.Context, settled func() error) (float64, error) {
	select {
	case <-b.last:
	case <-ctx.Done():
		return 0, fmt.Errorf("handled %d of %d jobs: %w", b.seen.Load(), b.jobs, context.Cause(ctx))
	}
	err := settled()
	return float64(b.jobs) / b.seconds(), err
}

func (d drain) startOurs(ctx context.Context, env *Env) (*Bench, error) {
	o, err := startCluster(ctx, env, brokersOf{rf: 1, disk: d.disk, fsync: true})
	if err != nil {
		return nil, err
	}
	b := newBacklog(env)
	q, err := o.client.NewQueue(mq.QueueConfig{Name: mqTopic, Topic: mqTopic, Concurrency: d.workers})
	if err != nil {
		return nil, errors.Join(err, o.Close())
	}
	if err := q.Send(ctx, slices.Repeat([]*mq.Message{{Value: payload(recordBytes)}}, b.jobs)...); err != nil {
		return nil, errors.Join(err, o.Close())
	}
	return &Bench{Close: o.Close, Run: func(ctx context.Context) (float64, error) {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		receiving, stop := context.WithCancel(ctx)
		defer stop()
		done := make(chan error, 1)
		go func() {
			err := q.Receive(receiving, func(context.Context, *mq.Message) error { b.handle(); return nil })
			done <- err
			if err != nil {
				fail(err)
			}
		}()
		return b.rate(ctx, func() error { stop(); return <-done }) // Receive returns when its acknowledgements are saved
	}}, nil
}

func (d drain) startNATS(ctx context.Context, env *Env) (*Bench, error) {
	l, err := startNATS(natsOf{servers: 1, inProcess: true, disk: d.disk, workQueue: true})(ctx, env)
	if err != nil {
		return nil, err
	}
	bus := &natsBus{natsServers: l.(*natsServers), value: payload(recordBytes)}
	b := newBacklog(env)
	if bus.conn, bus.js, err = bus.connect(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	c, err := bus.fill(ctx, b.jobs)
	if err != nil {
		return nil, errors.Join(err, bus.Close())
	}
	return &Bench{Close: bus.Close, Run: func(ctx context.Context) (float64, error) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		running, err := c.Consume(d.spread(ctx, &wg, func(m jetstream.Msg) {
			b.handle()
			_ = m.Ack() // a lost acknowledgement shows in NumAckPending below
		}))
		if err != nil {
			return 0, err
		}
		defer running.Stop()
		return b.rate(ctx, func() error {
			for {
				if info, err := c.Info(ctx); err != nil || info.NumAckPending == 0 {
					return err
				}
				time.Sleep(time.Millisecond)
			}
		})
	}}, nil
}

// spread returns a handler that passes each message to one of the workers. A single worker is the caller itself.
func (d drain) spread(ctx context.Context, wg *sync.WaitGroup, handle jetstream.MessageHandler) jetstream.MessageHandler {
	if d.workers == 1 {
		return handle
	}
	jobs := make(chan jetstream.Msg, d.workers)
	for range d.workers {
		wg.Go(func() {
			for {
				select {
				case m := <-jobs:
					handle(m)
				case <-ctx.Done():
					return
				}
			}
		})
	}
	return func(m jetstream.Msg) {
		select {
		case jobs <- m:
		case <-ctx.Done():
		}
	}
}
