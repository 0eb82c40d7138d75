// Monolith connects the modules of one process with typed events on an in-memory bus. It places an order every second
// until it is interrupted, and then lets the subscribers finish all events before it exits.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/typed"
)

// An Event is a struct that names its topic. It is sent as JSON, so its fields must be exported.
type Event interface{ Topic() string }

type (
	orderPlaced   struct{ Order, Cents int }
	invoiceIssued struct{ Order, Cents int }
	orderShipped  struct{ Order int }
)

func (orderPlaced) Topic() string   { return "orders.placed" }
func (invoiceIssued) Topic() string { return "invoices.issued" }
func (orderShipped) Topic() string  { return "orders.shipped" }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, log.New(os.Stdout, "", 0)); err != nil {
		log.Fatal(err)
	}
}

// run subscribes the modules, and places orders until ctx ends or a subscriber stops.
func run(ctx context.Context, out *log.Logger) error {
	bus, ctx, err := Open(ctx)
	if err != nil {
		return err
	}
	err = errors.Join(
		Subscribe(ctx, bus, "billing", func(ctx context.Context, e orderPlaced) error {
			return bus.Publish(ctx, invoiceIssued{Order: e.Order, Cents: e.Cents * 120 / 100})
		}),
		Subscribe(ctx, bus, "shipping", func(ctx context.Context, e invoiceIssued) error {
			return bus.Publish(ctx, orderShipped{Order: e.Order})
		}),
		Subscribe(ctx, bus, "ledger", func(_ context.Context, e invoiceIssued) error {
			out.Printf("ledger: %d cents for order %d", e.Cents, e.Order)
			return nil
		}),
		Subscribe(ctx, bus, "mail", func(_ context.Context, e orderShipped) error {
			out.Printf("mail: order %d is on its way", e.Order)
			return nil
		}),
	)
	for order := 1; err == nil && ctx.Err() == nil; order++ { // in a service, this is the HTTP server
		err = bus.Publish(context.WithoutCancel(ctx), orderPlaced{Order: order, Cents: 500})
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	return errors.Join(err, bus.Stop())
}

// A Bus delivers each event to every subscriber of its type, in the order of publication.
type Bus struct {
	client      *mq.Client
	producer    *mq.Producer
	subscribers *errgroup.Group
}

// Open starts a bus. The returned context ends with ctx, or when a subscriber stops with an error; call Stop then.
func Open(ctx context.Context) (*Bus, context.Context, error) {
	// The retention bounds the heap. It also deletes unhandled events, so no subscriber may fall that far behind.
	client, err := mq.Open(ctx, "mem:?retention=10m")
	if err != nil {
		return nil, nil, err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true}) // for events without subscribers
	if err != nil {
		return nil, nil, errors.Join(err, client.Close())
	}
	subscribers, ctx := errgroup.WithContext(ctx)
	return &Bus{client, producer, subscribers}, ctx, nil
}

// Publish returns when the broker has the event. Handlers may call it.
func (b *Bus) Publish(ctx context.Context, e Event) error {
	record, err := typed.Adapter[Event]{}.Record(e.Topic(), nil, e)
	if err != nil {
		return err
	}
	return b.producer.SendSync(ctx, record)
}

// Subscribe calls handle for one event of type E at a time, until Stop. If handle fails or panics four times, the event
// is logged and dead-lettered. Each subscriber of a type needs its own module name.
func Subscribe[E Event](ctx context.Context, b *Bus, module string, handle func(context.Context, E) error) error {
	var event E
	err := b.client.CreateTopic(ctx, mq.TopicSpec{Name: event.Topic(), Partitions: 1}) // one partition keeps the order
	if err != nil && !errors.Is(err, mq.ErrTopicAlreadyExists) {
		return err
	}
	group := module + "." + event.Topic()
	consumer, err := b.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{event.Topic()}})
	if err != nil {
		return err
	}

	cfg := mq.HandleConfig{DeliveriesMax: 4, DeadLetters: "dlq." + group} // retries after 1 s, 2 s and 4 s
	handler := typed.Adapter[E]{}.RecordHandler(func(ctx context.Context, e E, _ *mq.Record) error { return handle(ctx, e) })
	b.subscribers.Go(func() error {
		defer consumer.Close()
		return consumer.Handle(context.Background(), cfg, handler) // not ctx: the backlog is handled after the signal
	})
	return nil
}

// Stop waits until the subscribers have handled all events, including those that they publish meanwhile, and then stops
// the bus. Stop all other publishers first.
func (b *Bus) Stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
	defer cancel()
	return errors.Join(b.client.ShutdownWhenIdle(ctx), b.subscribers.Wait())
}
