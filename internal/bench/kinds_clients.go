package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// clientKinds are single calls beside many items that they have no use for, on mem:.
var clientKinds = []Kind{
	{Name: "zk-queue-items", N: 300, Each: "Take", try: takeItems},
	{Name: "wait-idle-topics", N: 100, Each: "WaitIdle", try: onMemory(waitUntilIdle)},
	{Name: "table-watchers", N: 500, Each: "Put", try: onMemory(putBesideWatchers)},
	{Name: "retry-with-backlog", N: 5000, Each: "retry", try: onMemory(retryRecord)},
	{Name: "commit-records", N: 2000, Each: "record", try: onMemory(commitEachRecord)},
}

func onMemory(steps clientSteps) trial {
	return func(ctx context.Context, n int, cost *Cost) error {
		return withClient(ctx, "mem:", func(client *mq.Client) error { return steps(ctx, client, n, cost) })
	}
}

// takeItems takes from a queue that keeps at least n items.
func takeItems(ctx context.Context, n int, cost *Cost) error {
	const takes = 50
	connector, err := zk.Open(ctx, "mem:")
	if err != nil {
		return err
	}
	defer connector.Close()
	client, err := connector.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()

	q := recipes.NewQueue(client, "/queue")
	for range n + takes {
		if err := q.Put(ctx, []byte("item")); err != nil {
			return err
		}
	}
	return cost.measure(takes, func(int) error {
		_, err := q.Take(ctx)
		return err
	})
}

func waitUntilIdle(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	topics := busShape{topics: n}.topicNames()
	for _, topic := range topics {
		if err := client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1}); err != nil {
			return err
		}
	}
	if err := startMember(client, "g", nil, topics...); err != nil {
		return err
	}
	if err := client.WaitIdle(ctx); err != nil {
		return err
	}
	return cost.measure(5, func(int) error { return client.WaitIdle(ctx) })
}

// putBesideWatchers writes a key that none of n watchers watches.
func putBesideWatchers(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	t, err := table.Open(ctx, client, table.Config[int]{Topic: "t"})
	if err != nil {
		return err
	}
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer t.Close()

	seen := make(chan struct{}, n)
	for i := range n {
		key := fmt.Sprint("watched/", i, "/")
		if err := t.Put(ctx, key, 0); err != nil {
			return err
		}
		watchers.Go(func() {
			for _, err := range t.Watch(ctx, key) {
				if err == nil {
					seen <- struct{}{}
				}
			}
		})
		if err := awaitSignal(ctx, seen); err != nil {
			return err
		}
	}
	return cost.measure(1000, func(i int) error { return t.Put(ctx, "unwatched/key", i) })
}

// retryRecord fails the first of n records again and again. They were sent ten at a time.
func retryRecord(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	const retries = 100
	producer, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
	if err != nil {
		return err
	}
	value := payload(jobBytes)
	for range n / 10 {
		records := make([]*mq.Record, 10)
		for i := range records {
			records[i] = &mq.Record{Topic: "t", Key: []byte("key"), Value: value}
		}
		if err := producer.SendSync(ctx, records...); err != nil {
			return err
		}
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}})
	if err != nil {
		return err
	}

	failure := errors.New("busy")
	cfg := mq.HandleConfig{DeliveriesMax: retries, RetryBackoff: time.Millisecond, RetryBackoffMax: time.Millisecond}
	defer cost.share(retries)
	return cost.measure(1, func(int) error {
		err := consumer.Handle(ctx, cfg, func(context.Context, *mq.Record) error { return failure })
		if !errors.Is(err, failure) {
			return errors.Join(errors.New("want the handler's error"), err)
		}
		return nil
	})
}

// commitEachRecord reads n records in six partitions, and commits each in its loop body.
func commitEachRecord(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 6}); err != nil {
		return err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	records := make([]*mq.Record, n)
	for i := range records {
		records[i] = &mq.Record{Topic: "t", Key: fmt.Append(nil, i), Value: payload(jobBytes)}
	}
	if err := producer.SendSync(ctx, records...); err != nil {
		return err
	}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	if err != nil {
		return err
	}

	defer cost.share(n)
	return cost.measure(1, func(int) error {
		left := n
		for r, err := range consumer.Records(ctx) {
			if err == nil {
				err = consumer.CommitRecords(ctx, r)
			}
			left--
			if err != nil || left == 0 {
				return err
			}
		}
		return ctx.Err()
	})
}
