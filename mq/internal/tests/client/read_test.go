//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// readValues returns the sorted values of a Read, and its error. It calls each, which may be nil, for every record.
func readValues(ctx context.Context, c *mq.Client, topic string, from, to mq.Bound, each func()) (string, error) {
	var values []string
	for r, err := range c.Read(ctx, topic, from, to) {
		if err != nil {
			return "", err
		}
		values = append(values, string(r.Value))
		if each != nil {
			each()
		}
	}
	slices.Sort(values)
	return strings.Join(values, " "), nil
}

// byPartition returns a producer that leaves the choice of the partition to the record.
func byPartition(c *mq.Client) *mq.Producer {
	return harness.Must(c.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
}

func TestReadBetweenBounds(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 3}))
		producer := byPartition(c)
		began := time.Now()
		minute := func(n int) time.Time { return began.Add(time.Duration(n-60) * time.Minute) }
		for _, n := range []int{1, 3, 0, 5, 2, 4} { // the timestamps do not rise
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "events", Timestamp: minute(n), Value: fmt.Append(nil, n)}))
		}
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "events", Partition: 1, Timestamp: minute(3), Value: []byte("b")}))
		harness.Must(c.DeleteRecords(ctx, "events", map[int32]int64{0: 1}))

		type at = map[int32]int64
		for name, test := range map[string]struct {
			from, to mq.Bound
			want     string
			err      error
		}{
			"all":                 {from: mq.AtStart(), to: mq.AtEnd(), want: "0 2 3 4 5 b"},
			"times":               {from: mq.AtTime(minute(2)), to: mq.AtTime(minute(5)), want: "2 3 4 b"},
			"from before 1970":    {from: mq.AtTime(time.Time{}), to: mq.AtTime(minute(1)), want: "0"},
			"from the future":     {from: mq.AtTime(minute(99)), to: mq.AtEnd()},
			"from omits":          {from: mq.AtOffsets(at{0: 4}), to: mq.AtEnd(), want: "2 4 b"},
			"to omits":            {from: mq.AtStart(), to: mq.AtOffsets(at{0: 3}), want: "0 3"},
			"to names nothing":    {from: mq.AtStart(), to: mq.AtOffsets(nil)},
			"to precedes from":    {from: mq.AtEnd(), to: mq.AtStart()},
			"deleted offset":      {from: mq.AtOffsets(at{0: 0}), to: mq.AtEnd(), err: mq.ErrOffsetOutOfRange},
			"beyond the end":      {from: mq.AtStart(), to: mq.AtOffsets(at{0: 7}), err: mq.ErrOffsetOutOfRange},
			"missing partition":   {from: mq.AtOffsets(at{3: 0}), to: mq.AtOffsets(at{0: 2}), err: mq.ErrUnknownTopicOrPartition},
			"only a missing one":  {from: mq.AtStart(), to: mq.AtOffsets(at{3: 0}), err: mq.ErrUnknownTopicOrPartition},
			"negative partition":  {from: mq.AtStart(), to: mq.AtOffsets(at{-1: 0}), err: mq.ErrUnknownTopicOrPartition},
			"the zero of a Bound": {from: mq.AtStart(), err: mq.ErrInvalidRequest},
		} {
			got, err := readValues(ctx, c, "events", test.from, test.to, nil)
			require.ErrorIs(t, err, test.err, name)
			require.Equal(t, test.want, got, name)
		}

		got, err := readValues(ctx, c, "events", mq.AtOffsets(at{0: 4, 1: 1}), mq.AtEnd(), func() {
			require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "events", Value: []byte("later")}))
		})
		require.NoError(t, err)
		require.Equal(t, "2 4", got)
		require.Less(t, time.Since(began), time.Second, "no read waits for a poll")

		_, err = readValues(ctx, c, "missing", mq.AtStart(), mq.AtEnd(), nil)
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
	})
}

func TestReadWaitsForOpenTransactions(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 1}))
		producer := harness.TxnProducer(t, c)
		for i, result := range []error{errors.New("abort"), nil, errors.New("abort")} {
			read := make(chan string, 1)
			err := producer.Transact(ctx, func(tx *mq.Transaction) error {
				require.NoError(t, tx.Send(&mq.Record{Topic: "events", Value: fmt.Append(nil, i)}))
				require.NoError(t, producer.Flush(ctx))
				go func() { read <- harness.Must(readValues(ctx, c, "events", mq.AtStart(), mq.AtEnd(), nil)) }()
				testwait.Sleep(7 * time.Second) // the read checks its ends meanwhile
				require.Empty(t, read)
				return result
			})
			require.ErrorIs(t, err, result)
			require.Equal(t, []string{"", "1", "1"}[i], <-read)
		}
	})
}

func TestIncompleteReadFails(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		fill := func(topic string) {
			require.NoError(t, c.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1}))
			producer := byPartition(c)
			defer producer.Close()
			for range 5 { // more than a consumer fetches ahead
				require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic, Value: make([]byte, 600_000)}))
			}
		}
		cancelled, cancel := context.WithCancel(ctx)
		defer cancel()
		for _, test := range []struct {
			topic string
			fault func(topic string)
			want  error
		}{
			{"trimmed", func(topic string) { harness.Must(c.DeleteRecords(ctx, topic, map[int32]int64{0: 4})) }, mq.ErrOffsetOutOfRange},
			{"deleted", func(topic string) { require.NoError(t, c.DeleteTopics(ctx, topic)) }, mq.ErrUnknownTopicOrPartition},
			{"replaced", func(topic string) { require.NoError(t, c.DeleteTopics(ctx, topic)); fill(topic) }, mq.ErrUnknownTopicID},
			{"cancelled", func(string) { cancel() }, context.Canceled},
		} {
			fill(test.topic)
			_, err := readValues(cancelled, c, test.topic, mq.AtStart(), mq.AtEnd(), sync.OnceFunc(func() { test.fault(test.topic) }))
			require.ErrorIs(t, err, test.want, test.topic)
		}
	})
}

func TestReadOfATopicThatTheClientKnewBefore(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, cluster *mq.Cluster, c *mq.Client) {
		other := harness.Must(cluster.Connect(ctx))
		defer other.Close()
		spec := mq.TopicSpec{Name: "events", Partitions: 1}
		require.NoError(t, c.CreateTopic(ctx, spec))
		require.NoError(t, byPartition(c).SendSync(ctx, &mq.Record{Topic: "events", Value: []byte("old")}))
		require.NoError(t, other.DeleteTopics(ctx, "events"))
		require.NoError(t, other.CreateTopic(ctx, spec))
		require.NoError(t, byPartition(other).SendSync(ctx, &mq.Record{Topic: "events", Value: []byte("new")}))

		require.Equal(t, "new", harness.Must(readValues(ctx, c, "events", mq.AtStart(), mq.AtEnd(), nil)))
	})
}

func TestReadSkipsRedrivenCopies(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, c *mq.Client) {
		audit := harness.Must(c.NewQueue(mq.EventQueue("audit", "events")))
		require.NoError(t, audit.Declare(ctx))
		require.NoError(t, byPartition(c).SendSync(ctx, &mq.Record{Topic: "events", Value: []byte("tea")}))
		receiving, stop := context.WithTimeout(ctx, 3*time.Second)
		defer stop()
		require.NoError(t, audit.Receive(receiving, func(context.Context, *mq.Message) error { return mq.Reject(nil) }))
		require.Equal(t, 1, harness.Must(audit.Redrive(ctx)))

		require.Equal(t, "tea", harness.Must(readValues(ctx, c, "events", mq.AtStart(), mq.AtEnd(), nil)))
		require.Equal(t, "tea tea", harness.Must(readValues(ctx, c, "events", queueseam.FromWithCopies(mq.AtStart()), mq.AtEnd(), nil)))
	})
}
