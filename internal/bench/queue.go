package bench

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/vivarium-go/vivarium/mq"
)

// bus is one server in this process, in memory, with one client. Each method prepares a workload and returns one step of it.
type bus interface {
	// job sends a job, takes the oldest and waits until its acknowledgement is confirmed, while so many others wait.
	job(ctx context.Context, waiting int) (func() error, error)
	// request asks a responder.
	request(ctx context.Context) (func() error, error)
	// publish sends a message, for which each of the subscribers calls got.
	publish(ctx context.Context, subscribers int, got func()) (func() error, error)
	Close() error
}

func queueRows() []Row {
	type prepare func(context.Context, bus) (func() error, error)
	subject := func(name string, role Role, t Target, start func(context.Context, *Env) (bus, error), work prepare) Subject {
		return Subject{Name: name, Role: role, Target: t, Start: func(ctx context.Context, env *Env) (*Bench, error) {
			b, err := start(ctx, env)
			if err != nil {
				return nil, err
			}
			step, err := work(ctx, b)
			if err == nil {
				err = step()
			}
			if err != nil {
				return nil, errors.Join(err, b.Close())
			}
			return &Bench{Close: b.Close, Run: func(context.Context) (float64, error) { return latency(env.Dur, func(int) error { return step() }) }}, nil
		}}
	}
	row := func(name, title string, t Target, work prepare) Row {
		return Row{Name: "queue/" + name, Title: title + ", p50", Unit: "µs", Lower: true, Subjects: []Subject{
			subject("vivarium in process", Ours, t, startOurBus, work), subject("NATS in process", Peer, Target{}, startNATSBus, work),
		}}
	}
	job := func(waiting int) prepare {
		return func(ctx context.Context, b bus) (func() error, error) { return b.job(ctx, waiting) }
	}
	return []Row{
		row("job", "send, receive and acknowledge a job", Target{Ratio: 1, Figure: "70"}, job(0)),
		row("job-10", "the same while 10 wait", Target{Ratio: 1, Figure: "70"}, job(10)),
		row("job-100k", "the same while 100,000 wait", Target{Ratio: 1, Figure: "70"}, job(100_000)),
		row("request", "request and reply (NATS stores neither)", Target{Ratio: 0.5, Figure: "35"},
			func(ctx context.Context, b bus) (func() error, error) { return b.request(ctx) }),
		row("fan-out", "one message to 100 subscribers (NATS does not store it)", Target{Ratio: 1, Figure: "100"}, publishToAll),
	}
}

func publishToAll(ctx context.Context, b bus) (func() error, error) {
	const subscribers = 100
	var got atomic.Int64
	all := make(chan struct{}, 1)
	publish, err := b.publish(ctx, subscribers, func() {
		if got.Add(1)%subscribers == 0 {
			all <- struct{}{}
		}
	})
	return func() error {
		if err := publish(); err != nil {
			return err
		}
		select {
		case <-all:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}, err
}

// jobsAhead is how many jobs a receiver holds.
const jobsAhead = 8

type ourBus struct {
	*ourBrokers
	queue   *mq.Queue
	message *mq.Message
	wg      sync.WaitGroup
	stop    func()
}

func startOurBus(ctx context.Context, env *Env) (bus, error) {
	o, err := startCluster(ctx, env, brokersOf{rf: 1})
	if err != nil {
		return nil, err
	}
	q, err := o.client.NewQueue(mq.QueueConfig{Name: mqTopic, Topic: mqTopic, InFlightMax: jobsAhead})
	if err == nil {
		err = q.Send(ctx) // creates the topic
	}
	if err != nil {
		return nil, errors.Join(err, o.Close())
	}
	return &ourBus{ourBrokers: o, queue: q, message: &mq.Message{Value: payload(recordBytes)}, stop: func() {}}, nil
}

func (b *ourBus) Close() error {
	b.stop()
	defer b.wg.Wait()
	return b.ourBrokers.Close()
}

func (b *ourBus) job(ctx context.Context, waiting int) (func() error, error) {
	next, stop := iter.Pull2(b.queue.Messages(ctx))
	b.stop = stop
	return func() error {
		if err := b.queue.Send(ctx, b.message); err != nil {
			return err
		}
		m, err, _ := next()
		if m == nil {
			return errors.Join(err, ctx.Err())
		}
		return m.Settle(ctx, nil)
	}, b.queue.Send(ctx, slices.Repeat([]*mq.Message{b.message}, waiting)...)
}

func (b *ourBus) request(ctx context.Context) (func() error, error) {
	b.wg.Go(func() { // if it fails, so do the requests
		_ = b.queue.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, b.message) })
	})
	return func() error {
		_, err := b.client.Request(ctx, mqTopic, b.message)
		return err
	}, nil
}

// publish has consumers without a group, which acknowledge nothing, as the subscribers of NATS.
func (b *ourBus) publish(ctx context.Context, subscribers int, got func()) (func() error, error) {
	for range subscribers {
		c, err := b.client.NewConsumer(mq.ConsumerConfig{Topics: []string{mqTopic}})
		if err != nil {
			return nil, err
		}
		b.wg.Go(func() {
			for _, err := range c.Records(ctx) {
				if err == nil {
					got()
				}
			}
		})
	}
	return func() error { return b.queue.Send(ctx, b.message) }, nil
}

type natsBus struct {
	*natsServers
	conn  *nats.Conn
	js    jetstream.JetStream
	value []byte
	stop  func()
}

func startNATSBus(ctx context.Context, env *Env) (bus, error) {
	l, err := natsR1InProcess.start(ctx, env)
	if err != nil {
		return nil, err
	}
	b := &natsBus{natsServers: l.(*natsServers), value: payload(recordBytes), stop: func() {}}
	if b.conn, b.js, err = b.connect(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return b, nil
}

func (b *natsBus) Close() error {
	b.stop()
	b.conn.Close()
	return b.natsServers.Close()
}

func (b *natsBus) job(ctx context.Context, waiting int) (func() error, error) {
	for i := range waiting {
		if _, err := b.js.PublishAsync(mqTopic, b.value); err != nil {
			return nil, err
		}
		if (waiting-i)%1000 == 1 { // the server drops what it cannot queue
			select {
			case <-b.js.PublishAsyncComplete():
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
	}
	c, err := b.js.CreateConsumer(ctx, mqTopic, jetstream.ConsumerConfig{Durable: mqTopic, AckPolicy: jetstream.AckExplicitPolicy})
	if err != nil {
		return nil, err
	}
	jobs, err := c.Messages(jetstream.PullMaxMessages(jobsAhead))
	if err != nil {
		return nil, err
	}
	b.stop = jobs.Stop
	return func() error {
		if _, err := b.js.Publish(ctx, mqTopic, b.value); err != nil {
			return err
		}
		m, err := jobs.Next()
		if err != nil {
			return err
		}
		return m.DoubleAck(ctx)
	}, nil
}

func (b *natsBus) request(ctx context.Context) (func() error, error) {
	_, err := b.conn.QueueSubscribe("prices", "shop", func(m *nats.Msg) { _ = m.Respond(b.value) })
	return func() error {
		_, err := b.conn.RequestWithContext(ctx, "prices", b.value)
		return err
	}, err
}

func (b *natsBus) publish(_ context.Context, subscribers int, got func()) (func() error, error) {
	for range subscribers {
		if _, err := b.conn.Subscribe("news", func(*nats.Msg) { got() }); err != nil {
			return nil, err
		}
	}
	return func() error { return b.conn.Publish("news", b.value) }, nil
}
