package kafkaclients

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

// TestTableOnApache takes a table through transactions, Kafka's own compaction and added partitions.
func TestTableOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	side := harness.StartKraftKafkasWith(t, "4.4.0", 1, harness.KraftOptions{More: "log.cleaner.enable=true\nlog.cleaner.backoff.ms=200\n"})
	client := (&harness.KafkaTarget{Seeds: side.Addrs}).Connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	open := func() *table.Table[int] {
		tb, err := table.Open(ctx, client, table.Config[int]{Topic: "t"})
		require.NoError(t, err)
		return tb
	}
	running, want := open(), map[string]int{}
	agree := func(after string) {
		t.Helper()
		require.NoError(t, running.Sync(ctx), after)
		fresh := open()
		defer fresh.Close()
		for _, tb := range []*table.Table[int]{running, fresh} {
			have := map[string]int{}
			for e, err := range tb.List("") {
				require.NoError(t, err)
				have[e.Key] = e.Value
			}
			require.Equal(t, want, have, after)
		}
	}
	put := func(key string, n int) {
		require.NoError(t, running.Put(ctx, key, n))
		got, err := running.Get(key)
		require.NoError(t, err)
		require.Equal(t, n, got)
		want[key] = n
	}
	remove := func(key string) {
		require.NoError(t, running.Delete(ctx, key))
		delete(want, key)
	}
	agree("the topic was created")

	for i := range 12 {
		put(strconv.Itoa(i%4), i)
	}
	remove("0")
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}})
	require.NoError(t, err)
	lag, err := consumer.Lag(ctx)
	require.NoError(t, err)
	require.Equal(t, map[mq.TopicPartition]int64{{Topic: "t"}: 13}, lag)

	producer, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "txn"})
	require.NoError(t, err)
	for n, outcome := range []error{nil, errors.New("abort")} {
		require.Equal(t, outcome, producer.Transact(ctx, func(tx *mq.Transaction) error {
			require.NoError(t, tx.Send(&mq.Record{Topic: "t", Key: []byte("txn"), Value: []byte(strconv.Itoa(n))}))
			require.NoError(t, producer.Flush(ctx))
			return outcome
		}))
		want["txn"] = 0
		agree("the log ends in a marker")
	}

	require.NoError(t, client.AlterTopicConfigs(ctx, "t", mq.ConfigChange{Name: "segment.ms", Value: "100"},
		mq.ConfigChange{Name: "delete.retention.ms", Value: "100"}, mq.ConfigChange{Name: "min.cleanable.dirty.ratio", Value: "0"}))
	harness.WaitUpTo(t, 2*time.Minute, "compaction removes the tombstone", func() bool {
		put("tick", want["tick"]+1) // Kafka ends a segment only when it appends
		c, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}})
		require.NoError(t, err)
		defer c.Close()
		for r, err := range c.Records(ctx) {
			require.NoError(t, err)
			if key := string(r.Key); key == "0" || key == "tick" {
				return key == "tick"
			}
		}
		return false
	})
	agree("compaction")

	require.NoError(t, client.CreatePartitions(ctx, "t", 16))
	agree("partitions were added, and are empty")
	put("1", 100)
	remove("2")
	agree("keys have moved")
}

// TestTableProcessOnApache counts inputs through retries, a dead letter, a deletion, and members that come and go.
func TestTableProcessOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	target := &harness.KafkaTarget{Seeds: harness.StartKraftKafkasAs(t, "4.4.0", 1, true).Addrs}
	client := target.Connect(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "in", Partitions: 4}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)

	const keys, rounds = 20, 4
	stopPrevious := func() {}
	for round := 1; round <= rounds; round++ {
		stop := countOnReplica(ctx, t, target.Connect(t))
		for key := range keys {
			for _, value := range []string{"reject", "fail once", "count"} {
				require.NoError(t, producer.Send(ctx, &mq.Record{Topic: "in", Key: []byte(strconv.Itoa(key)), Value: []byte(value)}, nil))
			}
		}
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "in", Key: []byte("gone"), Value: []byte("count")},
			&mq.Record{Topic: "in", Key: []byte("gone"), Value: []byte("delete")}))
		harness.WaitUpTo(t, 2*time.Minute, "the round is processed", func() bool { return committedSum(ctx, client, "counts.process") == int64(round*(3*keys+2)) })
		stopPrevious()
		stopPrevious = stop
	}
	stopPrevious()

	counts, err := table.Open(ctx, client, table.Config[int]{Topic: "counts"})
	require.NoError(t, err)
	require.NoError(t, counts.Sync(ctx))
	listed := 0
	for e, err := range counts.List("") {
		require.NoError(t, err)
		require.Equal(t, 2*rounds, e.Value, e.Key)
		listed++
	}
	require.Equal(t, keys, listed)

	for topic, want := range map[string]int{"jobs": rounds * (2*keys + 2), "dead": rounds * keys} {
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic, Value: []byte("the end")}))
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}, Isolation: mq.ReadCommitted})
		require.NoError(t, err)
		have := 0
		for r, err := range consumer.Records(ctx) {
			require.NoError(t, err)
			if string(r.Value) == "the end" {
				break
			}
			have++
		}
		require.Equal(t, want, have, topic)
	}
}

// countOnReplica processes the topic "in" until stop shuts the client down.
func countOnReplica(ctx context.Context, t *testing.T, client *mq.Client) (stop func()) {
	counts, err := table.Open(ctx, client, table.Config[int]{Topic: "counts"})
	require.NoError(t, err)
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs"})
	require.NoError(t, err)

	failed := map[[2]int64]bool{}
	apply := func(tx *mq.Transaction, r *mq.Record, n *int) error {
		*n++
		if err := jobs.SendIn(tx, &mq.Message{Value: r.Value}); err != nil {
			return err
		}
		switch at := [2]int64{int64(r.Partition), r.Offset}; {
		case string(r.Value) == "reject":
			return mq.Reject(nil)
		case string(r.Value) == "delete":
			return table.DeleteKey
		case string(r.Value) == "fail once" && !failed[at]:
			failed[at] = true
			return mq.RetryAfter(time.Millisecond, nil)
		}
		return nil
	}
	done := make(chan error, 1)
	go func() {
		done <- counts.Process(ctx, table.ProcessConfig{Input: "in", DeadLetters: "dead"}, apply)
	}()
	return func() {
		require.NoError(t, client.Shutdown(ctx))
		require.NoError(t, <-done)
	}
}

// committedSum returns the sum of a group's committed offsets, or 0 if they cannot be read.
func committedSum(ctx context.Context, client *mq.Client, group string) (sum int64) {
	offsets, _ := client.CommittedOffsets(ctx, group)
	for _, o := range offsets {
		sum += o.Offset
	}
	return sum
}

// TestHooksAndTypesOnApache carries a context and a typed value through a retry in a queue, a request, a relay, a
// producer and a consumer.
func TestHooksAndTypesOnApache(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	side := harness.StartKraftKafkasAs(t, "4.4.0", 1, true)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	type pathKey struct{}
	pathOf := func(ctx context.Context) string { path, _ := ctx.Value(pathKey{}).(string); return path }
	client, err := mq.Connect(ctx, mq.ClientConfig{
		Seeds: side.Addrs, Logger: harness.Logger(t),
		OnSend: func(ctx context.Context, op *mq.Operation) func(error) {
			op.Headers.Set("path", pathOf(ctx)+"/"+string(op.Kind))
			return nil
		},
		OnHandle: func(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
			return context.WithValue(ctx, pathKey{}, op.Headers.Get("path")), nil
		},
	})
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "results"}))
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "jobs", Topic: "jobs", DeadLetters: "dlq.jobs", RetryBackoff: time.Millisecond})
	require.NoError(t, err)
	prices, err := client.NewQueue(mq.QueueConfig{Name: "prices", Topic: "prices"})
	require.NoError(t, err)
	require.NoError(t, prices.Declare(ctx))
	relay, err := client.OpenRelay(ctx, "news")
	require.NoError(t, err)
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)

	var numbers typed.Adapter[int]
	_, err = relay.Subscribe(ctx, mq.SubscriptionConfig{}, numbers.Handler(func(ctx context.Context, n int, _ *mq.Message) error {
		r, err := numbers.Record("results", nil, n+1)
		return errors.Join(err, producer.SendSync(ctx, r))
	}))
	require.NoError(t, err)
	go prices.Receive(ctx, numbers.Handler(func(ctx context.Context, n int, m *mq.Message) error {
		reply, err := numbers.Message(2 * n)
		return errors.Join(err, m.Reply(ctx, reply))
	}))
	go jobs.Receive(ctx, numbers.Handler(func(ctx context.Context, _ int, m *mq.Message) error {
		if m.Deliveries == 1 {
			return errors.New("not yet")
		}
		reply, err := client.Request(ctx, "prices", &mq.Message{Value: m.Value})
		if err != nil {
			return err
		}
		return relay.Publish(ctx, &mq.Message{Value: reply.Value})
	}))
	require.NoError(t, errors.Join(jobs.Send(ctx, &mq.Message{Value: []byte("{")}), numbers.Send(ctx, jobs, 20)))

	first := func(topic string) (value, path string) {
		c, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{topic}})
		require.NoError(t, err)
		for r, err := range c.Records(ctx) {
			require.NoError(t, err)
			return string(r.Value), pathOf(r.Context())
		}
		return "no record", ""
	}
	value, path := first("results")
	require.Equal(t, "41 /queue/relay/record", value+" "+path)
	_, path = first("prices")
	require.Equal(t, "/queue/request", path)
	value, path = first("dlq.jobs")
	require.Equal(t, "{", value, "the message that cannot be decoded")
	require.Equal(t, "/queue", path, "the receiver writes the dead letter, with its headers")
}
