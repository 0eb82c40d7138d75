package crashtest_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/crashtest"
)

// billing is the service under test. It writes an invoice for each order.
func billing(ctx context.Context, p *crashtest.Process) error {
	client, err := p.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	if err != nil {
		return err
	}
	return consumer.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, order *mq.Record) error {
		return producer.Send(ctx, &mq.Record{Topic: "invoices", Value: order.Value}, nil)
	})
}

// Every order gets its invoice, whatever crashes. If Send gets a callback that only logs, the test fails.
// example.Test stands for a test function.
func Example() {
	example.Test(func(t *testing.T) {
		crashtest.Run(t, crashtest.Config{Seeds: 2}, func(t *testing.T, r *crashtest.Round) {
			r.CreateTopic("orders", 3)
			r.CreateTopic("invoices", 3)
			r.Service("billing", 2, billing)
			r.Disturb(func(n int) { r.Produce("orders", fmt.Sprint("order-", n)) })
			r.CheckAtLeastOnce(crashtest.Flow{From: "orders", To: "invoices"})
			fmt.Println("seed", r.Seed, "lost no order")
		})
	})
	// Output:
	// seed 1 lost no order
	// seed 2 lost no order
}
