//go:build integration

package client_test

import (
	"context"
	"crypto/rand"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

// way is a way to consume the topic input.
type way struct {
	name string
	// run consumes until ctx ends or the worker's client shuts down.
	run      func(ctx context.Context, w *worker) error
	protocol mq.GroupProtocol
	// transactional means that a record counts when its copy in the topic output is committed.
	transactional bool
	// broadcast means that each worker gets all records.
	broadcast bool
	// alone means that one worker runs at a time, with the partitions that exist at its start.
	alone bool
}

var protocols = map[string]mq.GroupProtocol{"classic": mq.GroupProtocolClassic, "consumer": mq.GroupProtocolConsumer}

func allWays() []way {
	ways := []way{
		{name: "Partitions", run: handlePartitions, alone: true},
		{name: "NoGroup", run: readWithoutGroup, broadcast: true},
		{name: "Table", run: watchTable, broadcast: true},
		{name: "Receive", run: receive},
		{name: "Messages", run: readMessages},
	}
	for name, protocol := range protocols {
		ways = append(ways,
			way{name: "Handle-" + name, run: handle, protocol: protocol},
			way{name: "AutoCommit-" + name, run: readWithAutoCommit, protocol: protocol},
			way{name: "Commit-" + name, run: readWithCommit, protocol: protocol},
			way{name: "Process-" + name, run: process, protocol: protocol, transactional: true},
			way{name: "Transact-" + name, run: transact, protocol: protocol, transactional: true},
		)
	}
	return ways
}

// inBubble runs a subtest in virtual time.
func inBubble(t *testing.T, name string, test func(t *testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

func (w *worker) memberConfig() mq.ConsumerConfig {
	return mq.ConsumerConfig{Group: group, Topics: []string{input}, GroupProtocol: w.protocol, Isolation: mq.ReadCommitted}
}

func handle(ctx context.Context, w *worker) error { return handleWith(ctx, w, w.memberConfig()) }

func handlePartitions(ctx context.Context, w *worker) error {
	starts := map[mq.TopicPartition]int64{}
	for p := range int32(w.partitions) {
		starts[mq.TopicPartition{Topic: input, Partition: p}] = mq.OffsetCommitted
	}
	return handleWith(ctx, w, mq.ConsumerConfig{Group: group, Partitions: starts})
}

func handleWith(ctx context.Context, w *worker, cfg mq.ConsumerConfig) error {
	consumer, err := w.client.NewConsumer(cfg)
	if err != nil {
		return err
	}
	return consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
		w.work(r.Key)
		return nil
	})
}

func readWithoutGroup(ctx context.Context, w *worker) error {
	_, err := readWith(ctx, w, mq.ConsumerConfig{Topics: []string{input}})
	return err
}

func readWithAutoCommit(ctx context.Context, w *worker) error {
	cfg := w.memberConfig()
	cfg.AutoCommitInterval = time.Second
	_, err := readWith(ctx, w, cfg)
	return err
}

// readWithCommit commits only when it gives up partitions. A commit that fails shows as repeated records.
func readWithCommit(ctx context.Context, w *worker) error {
	cfg := w.memberConfig()
	cfg.OnRevoked = func(ctx context.Context, c *mq.Consumer, _ []mq.TopicPartition) { _ = c.Commit(ctx) }
	w.commitsAfterLoop.Store(true)
	consumer, err := readWith(ctx, w, cfg)
	if err != nil {
		return err
	}
	return consumer.Commit(context.WithoutCancel(ctx))
}

func readWith(ctx context.Context, w *worker, cfg mq.ConsumerConfig) (*mq.Consumer, error) {
	consumer, err := w.client.NewConsumer(cfg)
	if err != nil {
		return nil, err
	}
	for r, err := range consumer.Records(ctx) {
		if err != nil {
			return nil, err
		}
		w.work(r.Key)
	}
	return consumer, nil
}

func (w *worker) newPipeline() (*mq.Consumer, *mq.Producer, error) {
	consumer, err := w.client.NewConsumer(w.memberConfig())
	if err != nil {
		return nil, nil, err
	}
	producer, err := w.client.NewProducer(mq.ProducerConfig{TransactionalID: rand.Text()})
	return consumer, producer, err
}

func (w *worker) copyRecord(tx *mq.Transaction, r *mq.Record) error {
	w.work(r.Key)
	return tx.Send(&mq.Record{Topic: output, Key: r.Key})
}

func process(ctx context.Context, w *worker) error {
	consumer, producer, err := w.newPipeline()
	if err != nil {
		return err
	}
	return producer.Process(ctx, consumer, w.copyRecord)
}

func transact(ctx context.Context, w *worker) error {
	consumer, producer, err := w.newPipeline()
	if err != nil {
		return err
	}
	copyRecords := func(tx *mq.Transaction) error {
		for r, err := range tx.Records(consumer) {
			if err != nil {
				return err
			}
			if err := w.copyRecord(tx, r); err != nil {
				return err
			}
		}
		return ctx.Err()
	}

	for {
		if err := producer.Transact(ctx, copyRecords); err != nil {
			return err
		}
	}
}

func watchTable(ctx context.Context, w *worker) error {
	rows, err := table.Open(ctx, w.client, table.Config[int]{Topic: input})
	if err != nil {
		return err
	}
	defer rows.Close()

	for entry, err := range rows.Watch(ctx, "") {
		if err != nil {
			return err
		}
		if !entry.Deleted {
			w.work([]byte(entry.Key))
		}
	}
	return nil
}

func receive(ctx context.Context, w *worker) error {
	queue, err := w.client.NewQueue(mq.QueueConfig{Name: group, Topic: input})
	if err != nil {
		return err
	}
	return queue.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		w.work(m.Key)
		return nil
	})
}

func readMessages(ctx context.Context, w *worker) error {
	queue, err := w.client.NewQueue(mq.QueueConfig{Name: group, Topic: input})
	if err != nil {
		return err
	}
	for m, err := range queue.Messages(ctx) {
		if err != nil {
			return err
		}
		w.work(m.Key)
		_ = m.Settle(context.WithoutCancel(ctx), nil) // a verdict that is lost shows as a repeated record
	}
	return nil
}
