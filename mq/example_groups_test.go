package mq_test

import (
	"context"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A report reads the records of one day.
func ExampleClient_Read() {
	ctx := context.Background()
	client, producer := openWithTopic(ctx, "orders", 1)
	defer client.Close()
	today := time.Now()
	for age, order := range []string{"tea", "milk", "bread"} {
		check(producer.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte(order), Timestamp: today.AddDate(0, 0, -age)}))
	}

	for r, err := range client.Read(ctx, "orders", mq.AtTime(today.AddDate(0, 0, -1)), mq.AtTime(today)) {
		check(err)
		fmt.Printf("yesterday: %s\n", r.Value)
	}
	// Output: yesterday: milk
}

// Any process can wait until a group has handled what was sent.
func ExampleClient_AwaitGroup() {
	ctx := context.Background()
	client, producer := openWithTopic(ctx, "orders", 1)
	defer client.Close()
	check(producer.SendSync(ctx, &mq.Record{Topic: "orders", Value: []byte("one tea")}))
	lag, err := client.GroupLag(ctx, "billing", "orders")
	check(err)
	fmt.Println("lag by partition:", lag)

	billing, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	client.Go(func(ctx context.Context) error {
		return billing.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			fmt.Printf("bills %s\n", r.Value)
			return nil
		})
	})
	check(client.AwaitGroup(ctx, "billing", "orders"))
	// Output:
	// lag by partition: map[0:1]
	// bills one tea
}

// A running group is set back to a time.
func ExampleClient_ResetGroup() {
	ctx := context.Background()
	client, producer := openWithTopic(ctx, "orders", 1)
	defer client.Close()
	since := time.Now().Add(-time.Hour)
	check(producer.SendSync(ctx,
		&mq.Record{Topic: "orders", Key: []byte("ann"), Timestamp: since.Add(-time.Hour)},
		&mq.Record{Topic: "orders", Key: []byte("bob")}))

	// A reset pauses the group for its session timeout, which is short for the sake of this example.
	billing, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, SessionTimeout: 2 * time.Second})
	check(err)
	client.Go(func(ctx context.Context) error {
		return billing.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			fmt.Printf("bills %s\n", r.Key)
			return nil
		})
	})
	check(client.AwaitGroup(ctx, "billing", "orders"))

	check(client.ResetGroup(ctx, "billing", "orders", mq.AtTime(since)))
	check(client.AwaitGroup(ctx, "billing", "orders"))
	// Output:
	// bills ann
	// bills bob
	// bills bob
}
