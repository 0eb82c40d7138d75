package bench

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/vivarium-go/vivarium/mq"
)

// bus is one server in this process, in memory. Each method prepares a workload and returns one step of it.
type bus interface {
	// job sends a job, takes the oldest and waits until its acknowledgement is confirmed, while so many others wait.
	job(ctx context.Context, waiting int) (func() error, error)
	// request asks a responder.
	request(ctx context.Context, how manner) (func() error, error)
	// publish sends a message, for which each of the subscribers calls got.
	publish(ctx context.Context, how manner, subscribers int, got func()) (func() error, error)
	Close() error
}

// manner is what both sides promise in a row, and over how many connections.
type manner int

const (
	oneConn manner = iota // nothing is stored or acknowledged (mq.Relay, core NATS), and all parties share one connection
	apart                 // likewise, and each party has its own connection
	stored                // messages are stored (topics, JetStream), and each subscriber has its own connection
)

func queueRows() []Row {
	type prepare func(context.Context, bus) (func() error, error)
	subject := func(name string, role Role, start func(context.Context, *Env) (bus, error), work prepare) Subject {
		return Subject{Name: name, Role: role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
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
	row := func(name, title string, work prepare) Row {
		return Row{Name: "queue/" + name, Title: title + ", p50", Unit: "µs", Lower: true, Subjects: []Subject{
			subject("vivarium in process", Ours, startOurBus, work), subject("NATS in process", Peer, startNATSBus, work),
		}}
	}
	job := func(waiting int) prepare {
		return func(ctx context.Context, b bus) (func() error, error) { return b.job(ctx, waiting) }
	}
	request := func(how manner) prepare {
		return func(ctx context.Context, b bus) (func() error, error) { return b.request(ctx, how) }
	}
	fanOut := func(how manner) prepare {
		return func(ctx context.Context, b bus) (func() error, error) { return publishToAll(ctx, b, how) }
	}
	return []Row{
		row("job", "send, receive and acknowledge a job", job(0)),
		row("job-10", "the same while 10 wait", job(10)),
		row("job-100k", "the same while 100,000 wait", job(100_000)),
		row("request", "request and reply, not stored, one connection", request(oneConn)),
		row("request-apart", "the same, two connections", request(apart)),
		row("request-stored", "the same, both stored and the question acknowledged", request(stored)),
		row("fan-out", "one message to 100 subscribers, not stored, one connection", fanOut(oneConn)),
		row("fan-out-apart", "the same, a connection each", fanOut(apart)),
		row("fan-out-stored", "the same, stored", fanOut(stored)),
	}
}

func publishToAll(ctx context.Context, b bus, how manner) (func() error, error) {
	const subscribers = 100
	var got atomic.Int64
	all := make(chan struct{}, 1)
	publish, err := b.publish(ctx, how, subscribers, func() {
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

// subscribe returns the relay to publish with. Each relay is one connection.
func (b *ourBus) subscribe(ctx context.Context, how manner, n int, group string, handle func(context.Context, *mq.Message) error) (*mq.Relay, error) {
	publisher, err := b.client.OpenRelay(ctx, mqTopic)
	for r := publisher; n > 0 && err == nil; n-- {
		if how == apart {
			if r, err = b.client.OpenRelay(ctx, mqTopic); err != nil {
				break
			}
		}
		_, err = r.Subscribe(ctx, mq.SubscriptionConfig{Group: group}, handle)
	}
	return publisher, err
}

func (b *ourBus) request(ctx context.Context, how manner) (func() error, error) {
	reply := func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, b.message) }
	if how != stored {
		r, err := b.subscribe(ctx, how, 1, "shop", reply)
		return func() error {
			_, err := r.Request(ctx, b.message)
			return err
		}, err
	}
	b.wg.Go(func() { // if it fails, so do the requests
		_ = b.queue.Receive(ctx, reply)
	})
	return func() error {
		_, err := b.client.Request(ctx, mqTopic, b.message)
		return err
	}, nil
}

func (b *ourBus) publish(ctx context.Context, how manner, subscribers int, got func()) (func() error, error) {
	if how != stored {
		r, err := b.subscribe(ctx, how, subscribers, "", func(context.Context, *mq.Message) error { got(); return nil })
		return func() error { return r.Publish(ctx, b.message) }, err
	}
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
	more  []*nats.Conn
	js    jetstream.JetStream
	value []byte
	stops []func()
}

func startNATSBus(ctx context.Context, env *Env) (bus, error) {
	l, err := natsR1InProcess.start(ctx, env)
	if err != nil {
		return nil, err
	}
	b := &natsBus{natsServers: l.(*natsServers), value: payload(recordBytes)}
	if b.conn, b.js, err = b.connect(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return b, nil
}

func (b *natsBus) Close() error {
	for _, stop := range b.stops {
		stop()
	}
	for _, c := range append(b.more, b.conn) {
		c.Close()
	}
	return b.natsServers.Close()
}

// fill publishes the jobs that wait, and returns their consumer.
func (b *natsBus) fill(ctx context.Context, waiting int) (jetstream.Consumer, error) {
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
	return b.js.CreateConsumer(ctx, mqTopic, jetstream.ConsumerConfig{Durable: mqTopic, AckPolicy: jetstream.AckExplicitPolicy})
}

func (b *natsBus) job(ctx context.Context, waiting int) (func() error, error) {
	c, err := b.fill(ctx, waiting)
	if err != nil {
		return nil, err
	}
	// Now and then a pull stalls. The client then pulls again after two missed heartbeats, and one slow job leaves the median alone.
	jobs, err := c.Messages(jetstream.PullMaxMessages(jobsAhead), jetstream.PullHeartbeat(time.Second/2), jetstream.WithMessagesErrOnMissingHeartbeat(false))
	if err != nil {
		return nil, err
	}
	b.stops = append(b.stops, jobs.Stop)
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

// party returns the connection of a subscriber.
func (b *natsBus) party(how manner) (*nats.Conn, jetstream.JetStream, error) {
	if how == oneConn {
		return b.conn, b.js, nil
	}
	c, js, err := b.connect()
	if err == nil {
		b.more = append(b.more, c)
	}
	return c, js, err
}

func (b *natsBus) subscribe(how manner, group string, handle nats.MsgHandler) error {
	c, _, err := b.party(how)
	if err != nil {
		return err
	}
	_, err = c.QueueSubscribe("news", group, handle)
	return errors.Join(err, c.Flush())
}

func (b *natsBus) consume(ctx context.Context, stream string, acks jetstream.AckPolicy, handle jetstream.MessageHandler) error {
	_, js, err := b.party(stored)
	if err != nil {
		return err
	}
	c, err := js.CreateConsumer(ctx, stream, jetstream.ConsumerConfig{AckPolicy: acks})
	if err != nil {
		return err
	}
	running, err := c.Consume(handle)
	if err == nil {
		b.stops = append(b.stops, running.Stop)
	}
	return err
}

func (b *natsBus) request(ctx context.Context, how manner) (func() error, error) {
	if how == stored {
		return b.requestStored(ctx)
	}
	return func() error {
		_, err := b.conn.RequestWithContext(ctx, "news", b.value)
		return err
	}, b.subscribe(how, "shop", func(m *nats.Msg) { _ = m.Respond(b.value) })
}

// requestStored does with two streams what mq.Client.Request does with two topics.
func (b *natsBus) requestStored(ctx context.Context) (func() error, error) {
	const replies = "replies"
	answered := make(chan struct{}, 1)
	_, err := b.js.CreateStream(ctx, jetstream.StreamConfig{Name: replies, Storage: jetstream.MemoryStorage})
	err = errors.Join(err, b.consume(ctx, replies, jetstream.AckNonePolicy, func(jetstream.Msg) { answered <- struct{}{} }),
		b.consume(ctx, mqTopic, jetstream.AckExplicitPolicy, func(m jetstream.Msg) {
			if _, err := b.js.Publish(ctx, replies, b.value); err == nil {
				_ = m.Ack()
			}
		}))
	return func() error {
		if _, err := b.js.PublishAsync(mqTopic, b.value); err != nil {
			return err
		}
		select {
		case <-answered:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}, err
}

func (b *natsBus) publish(ctx context.Context, how manner, subscribers int, got func()) (_ func() error, err error) {
	if how != stored {
		for ; subscribers > 0 && err == nil; subscribers-- {
			err = b.subscribe(how, "", func(*nats.Msg) { got() })
		}
		return func() error { return b.conn.Publish("news", b.value) }, err
	}
	for ; subscribers > 0 && err == nil; subscribers-- {
		err = b.consume(ctx, mqTopic, jetstream.AckNonePolicy, func(jetstream.Msg) { got() })
	}
	return func() error {
		_, err := b.js.Publish(ctx, mqTopic, b.value)
		return err
	}, err
}
