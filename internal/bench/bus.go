package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
)

// This file measures an event bus in memory. Each subscriber reads all topics, and the bus stores its progress.

// busShape is the size of an event bus. handlers is how many events each subscriber may handle at a time.
type busShape struct{ topics, subscribers, handlers int }

func (s busShape) topicNames() (names []string) {
	for i := range s.topics {
		names = append(names, fmt.Sprint("events.", i))
	}
	return names
}

// eventBus is a running bus.
type eventBus interface {
	// subscribe starts a subscriber, which calls handle for each event.
	subscribe(ctx context.Context, name string, topics []string, handle func()) error
	// publish returns when the bus has stored the event.
	publish(ctx context.Context, topic string, value []byte) error
	Close() error
}

type openEventBus func(ctx context.Context, env *Env, shape busShape) (eventBus, error)

func busRows() (rows []Row) {
	for _, shape := range []busShape{{1, 1, 1}, {50, 1, 1}, {1, 8, 1}, {1, 8, 16}, {50, 8, 1}} {
		name := fmt.Sprintf("bus/topics-%d-subscribers-%d", shape.topics, shape.subscribers)
		title := fmt.Sprintf("processor time for an event; topics: %d, subscribers: %d", shape.topics, shape.subscribers)
		if shape.handlers > 1 {
			name += fmt.Sprint("-handlers-", shape.handlers)
			title += fmt.Sprint(", handlers of each: ", shape.handlers)
		}
		rows = append(rows, Row{Name: name, Title: title, Unit: "µs", Lower: true, Subjects: shape.subjects((*busLoad).perEvent)})
	}
	return append(rows, Row{
		Name: "bus/idle", Title: "100 idle subscribers: processor time", Unit: "µs/s", Lower: true,
		Durs: settleDurs + idleDurs, Subjects: busShape{1, 100, 1}.subjects((*busLoad).whileIdle),
	})
}

func (s busShape) subjects(measure func(*busLoad, *Env) *Bench) []Subject {
	subject := func(name string, role Role, open openEventBus) Subject {
		return Subject{Name: name, Role: role, Start: func(ctx context.Context, env *Env) (*Bench, error) {
			load := &busLoad{topics: s.topicNames(), value: payload(recordBytes), handled: make(chan struct{}, s.subscribers)}
			var err error
			load.bus, err = open(ctx, env, s)
			if err != nil {
				return nil, err
			}
			if err := load.start(ctx); err != nil {
				return nil, errors.Join(err, load.bus.Close())
			}
			return measure(load, env), nil
		}}
	}
	var subjects []Subject
	if s.handlers == 1 { // a consumer handles one record at a time
		subjects = append(subjects, subject("consumers", Ours, openConsumerBus))
	}
	return append(subjects, subject("queues", Ours, openQueueBus), subject("NATS", Peer, openStreamBus))
}

// busLoad publishes one event at a time, to the topics in turn.
type busLoad struct {
	bus     eventBus
	topics  []string
	value   []byte
	handled chan struct{} // its capacity is the number of subscribers
}

// start starts the subscribers, and gives them an event on each topic.
func (l *busLoad) start(ctx context.Context) error {
	for i := range cap(l.handled) {
		if err := l.bus.subscribe(ctx, fmt.Sprint("subscriber-", i), l.topics, func() { wake.Up(l.handled) }); err != nil {
			return err
		}
	}
	return l.round(ctx)
}

// round publishes an event to each topic, and waits for all subscribers after each event.
func (l *busLoad) round(ctx context.Context) error {
	for _, topic := range l.topics {
		if err := l.bus.publish(ctx, topic, l.value); err != nil {
			return err
		}
		for range cap(l.handled) {
			if !wake.Wait(ctx, l.handled) {
				return ctx.Err()
			}
		}
	}
	return nil
}

func (l *busLoad) perEvent(env *Env) *Bench {
	return &Bench{Close: l.bus.Close, Run: func(ctx context.Context) (float64, error) {
		before := ownSeconds()
		events := 0
		for began := time.Now(); events == 0 || time.Since(began) < env.Dur; events += len(l.topics) {
			if err := l.round(ctx); err != nil {
				return 0, err
			}
		}
		return (ownSeconds() - before) * 1e6 / float64(events), nil
	}}
}

func (l *busLoad) whileIdle(env *Env) *Bench {
	return usageCounter(processorMicros).whileIdle(env, os.Getpid(), l.bus.Close)
}

// memoryBus is a client of mem:, with a producer.
type memoryBus struct {
	client   *mq.Client
	producer *mq.Producer
	loops    errgroup.Group
}

func openMemoryBus(ctx context.Context, topics []string) (*memoryBus, error) {
	client, err := mq.Open(ctx, "mem:")
	if err != nil {
		return nil, err
	}
	for _, topic := range topics {
		if err := client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1}); err != nil {
			return nil, errors.Join(err, client.Close())
		}
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &memoryBus{client: client, producer: producer}, nil
}

func (b *memoryBus) publish(ctx context.Context, topic string, value []byte) error {
	return b.producer.SendSync(ctx, &mq.Record{Topic: topic, Value: value})
}

func (b *memoryBus) Close() error {
	return errors.Join(b.client.Shutdown(context.Background()), b.loops.Wait())
}

// consumerBus has a consumer group for each subscriber.
type consumerBus struct{ *memoryBus }

func openConsumerBus(ctx context.Context, _ *Env, shape busShape) (eventBus, error) {
	b, err := openMemoryBus(ctx, shape.topicNames())
	return consumerBus{b}, err
}

func (b consumerBus) subscribe(ctx context.Context, name string, topics []string, handle func()) error {
	consumer, err := b.client.NewConsumer(mq.ConsumerConfig{Group: name, Topics: topics})
	if err != nil {
		return err
	}
	b.loops.Go(func() error {
		return consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
			handle()
			return nil
		})
	})
	return nil
}

// queueBus has an EventQueue for each subscriber and topic.
type queueBus struct {
	*memoryBus
	handlers int
}

func openQueueBus(ctx context.Context, _ *Env, shape busShape) (eventBus, error) {
	b, err := openMemoryBus(ctx, shape.topicNames())
	return queueBus{b, shape.handlers}, err
}

func (b queueBus) subscribe(ctx context.Context, name string, topics []string, handle func()) error {
	for _, topic := range topics {
		cfg := mq.EventQueue(name+"."+topic, topic)
		cfg.Concurrency = b.handlers
		q, err := b.client.NewQueue(cfg)
		if err != nil {
			return err
		}
		if err := q.Declare(ctx); err != nil {
			return err
		}
		b.loops.Go(func() error {
			return q.Receive(ctx, func(context.Context, *mq.Message) error {
				handle()
				return nil
			})
		})
	}
	return nil
}

// streamBus is one stream of JetStream, with a subject for each topic and a durable consumer for each subscriber.
type streamBus struct {
	servers   *natsServers
	js        jetstream.JetStream
	stream    jetstream.Stream
	consumers []jetstream.ConsumeContext
	handlers  int
	workers   sync.WaitGroup
	closed    chan struct{}
}

func openStreamBus(ctx context.Context, env *Env, shape busShape) (eventBus, error) {
	servers, err := startNATS(natsOf{servers: 1, inProcess: true, noPort: true})(ctx, env)
	if err != nil {
		return nil, err
	}
	b := &streamBus{servers: servers.(*natsServers), handlers: shape.handlers, closed: make(chan struct{})}
	_, b.js, err = b.servers.connect()
	if err != nil {
		return nil, errors.Join(err, servers.Close())
	}
	b.stream, err = b.js.UpdateStream(ctx, jetstream.StreamConfig{Name: mqTopic, Subjects: shape.topicNames(), Storage: jetstream.MemoryStorage})
	if err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

func (b *streamBus) subscribe(ctx context.Context, name string, _ []string, handle func()) error {
	consumer, err := b.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: name})
	if err != nil {
		return err
	}
	callback := func(m jetstream.Msg) {
		handle()
		_ = m.Ack() // it fails only once the bus closes
	}
	if b.handlers > 1 {
		callback = b.startWorkers(callback)
	}
	consuming, err := consumer.Consume(callback)
	if err != nil {
		return err
	}
	b.consumers = append(b.consumers, consuming)
	return nil
}

// startWorkers returns a callback that passes each message to one of several goroutines, which call handle.
func (b *streamBus) startWorkers(handle func(jetstream.Msg)) func(jetstream.Msg) {
	messages := make(chan jetstream.Msg)
	for range b.handlers {
		b.workers.Go(func() {
			for {
				select {
				case m := <-messages:
					handle(m)
				case <-b.closed:
					return
				}
			}
		})
	}
	return func(m jetstream.Msg) {
		select {
		case messages <- m:
		case <-b.closed:
		}
	}
}

func (b *streamBus) publish(ctx context.Context, topic string, value []byte) error {
	_, err := b.js.Publish(ctx, topic, value)
	return err
}

func (b *streamBus) Close() error {
	for _, consuming := range b.consumers {
		consuming.Stop()
	}
	close(b.closed)
	b.workers.Wait()
	b.js.Conn().Close()
	return b.servers.Close()
}
