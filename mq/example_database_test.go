package mq_test

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/vivarium-go/vivarium/mq"
)

// A rejected batch is halved until its bad record fails alone.
func ExampleConsumer_HandleBatch() {
	ctx := context.Background()
	client, producer := openWithTopic(ctx, "visits", 1)
	var visits []*mq.Record
	for _, page := range []string{"/", "/menu", "", "/cart"} {
		visits = append(visits, &mq.Record{Topic: "visits", Value: []byte(page)})
	}
	check(producer.SendSync(ctx, visits...))

	store := func(_ context.Context, batch []*mq.Record) error {
		var pages []string
		for _, r := range batch {
			if len(r.Value) == 0 {
				return mq.Reject(errors.New("the visit has no page"))
			}
			pages = append(pages, string(r.Value))
		}
		for _, page := range pages { // in one transaction
			fmt.Println("stores", page)
		}
		return nil
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "statistics", Topics: []string{"visits"}})
	check(err)
	retries := mq.HandleConfig{DeadLetters: "dlq.visits", DeliveriesMax: -1} // an outage gives no record up
	client.Go(func(ctx context.Context) error { return consumer.HandleBatch(ctx, retries, store) })
	check(client.Run(ctx, consumer.Sync))
	// Output:
	// stores /
	// stores /menu
	// stores /cart
}

// A count and its positions change together, so a commit whose response is lost counts nothing twice.
func ExampleCheckpoint() {
	ctx := context.Background()
	client, producer := openWithTopic(ctx, "visits", 1)
	check(producer.SendSync(ctx, &mq.Record{Topic: "visits"}, &mq.Record{Topic: "visits"}))

	var transaction sync.Mutex // in place of a database
	count, positions := 0, map[string]string{}
	load := func(_ context.Context, key string) (string, error) {
		transaction.Lock()
		defer transaction.Unlock()
		return positions[key], nil
	}
	store := func(ctx context.Context, batch []*mq.Record) error {
		update, err := mq.Checkpoint(ctx)
		if err != nil {
			return err
		}
		transaction.Lock()
		defer transaction.Unlock()
		if positions[update.Key] != update.Old {
			return errors.New("the database holds another position")
		}
		positions[update.Key] = update.New
		count += len(batch)
		return errors.New("the connection broke after the commit")
	}

	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "statistics", Topics: []string{"visits"}, LoadPosition: load})
	check(err)
	client.Go(func(ctx context.Context) error { return consumer.HandleBatch(ctx, mq.HandleConfig{}, store) })
	check(client.RunUntilIdle(ctx, nil))
	fmt.Println(count, "visits")
	// Output: 2 visits
}
