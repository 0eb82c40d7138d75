//go:build integration && unix

package server_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// fillingCluster has the topic t on all its brokers, and a producer that has written the record "first".
type fillingCluster struct {
	*mqtest.Cluster
	t        *testing.T
	client   *mq.Client
	producer *mq.Producer
}

func withFillingCluster(t *testing.T, brokers int, cfg mq.ProducerConfig, test func(t *testing.T, c fillingCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := fillingCluster{Cluster: mqtest.Start(t, mq.ClusterConfig{Brokers: brokers}), t: t}
		c.client = c.Connect()
		require.NoError(t, c.client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{[]int32{1, 2, 3}[:brokers]}}))
		var err error
		c.producer, err = c.client.NewProducer(cfg)
		require.NoError(t, err)
		require.NoError(t, c.sendSync("first"))
		test(t, c)
	})
}

// largeRecord does not fit into the space that a log has allocated ahead.
func largeRecord(key string) *mq.Record {
	return &mq.Record{Topic: "t", Key: []byte(key), Value: make([]byte, 300<<10)}
}

func (c fillingCluster) sendSync(key string) error {
	return c.producer.SendSync(c.t.Context(), largeRecord(key))
}

func (c fillingCluster) keys() (keys []string) {
	ends, err := c.client.ListOffsets(c.t.Context(), "t", mq.OffsetLatest)
	require.NoError(c.t, err)
	consumer, err := c.client.NewConsumer(mq.ConsumerConfig{Group: "reader", Topics: []string{"t"}})
	require.NoError(c.t, err)
	defer consumer.Close()
	for r, err := range consumer.Records(c.t.Context()) {
		require.NoError(c.t, err)
		keys = append(keys, string(r.Key))
		if r.Offset+1 == ends[0].Offset {
			break
		}
	}
	return keys
}

// failsForSpace checks that send fails in time and says why, and returns its error.
func failsForSpace(t *testing.T, send func() error) error {
	t.Helper()
	began := time.Now()
	err := send()
	require.ErrorIs(t, err, mq.ErrKafkaStorageError)
	require.ErrorContains(t, err, "the disk is full")
	require.Less(t, time.Since(began), 5*time.Second)
	return err
}

func requireRefused(t *testing.T, send func() error) {
	t.Helper()
	err := failsForSpace(t, send)
	require.NotErrorIs(t, err, mq.ErrUnknownOutcome)
	require.ErrorContains(t, err, "nothing was written")
}

func TestSendSyncFailsSoonOnFullDisks(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		t.Run(fmt.Sprint(brokers, " brokers"), func(t *testing.T) {
			withFillingCluster(t, brokers, mq.ProducerConfig{}, func(t *testing.T, c fillingCluster) {
				for id := range int32(brokers) {
					c.FillDisk(id + 1)
				}
				_ = failsForSpace(t, func() error { return c.sendSync("during the changes of leader") })
				requireRefused(t, func() error { return c.sendSync("refused") })

				for id := range int32(brokers) {
					c.HealDisk(id + 1)
				}
				require.NoError(t, c.sendSync("last"))
				require.Equal(t, []string{"first", "last"}, c.keys())
			})
		})
	}
}

func TestSendSyncOutlastsOneFullDiskOfThree(t *testing.T) {
	withFillingCluster(t, 3, mq.ProducerConfig{}, func(t *testing.T, c fillingCluster) {
		c.FillDisk(1)
		require.NoError(t, c.sendSync("second"))
	})
}

// Equal disks never fill up together: the last leader keeps some space, since it cannot commit alone.
func TestSendSyncFailsSoonIfTheFollowersAreFull(t *testing.T) {
	withFillingCluster(t, 3, mq.ProducerConfig{}, func(t *testing.T, c fillingCluster) {
		c.FillDisk(2)
		c.FillDisk(3)
		err := c.sendSync("only on the leader")
		require.ErrorIs(t, err, mq.ErrUnknownOutcome)
		require.NotContains(t, err.Error(), "nothing was written")
		requireRefused(t, func() error { return c.sendSync("refused") })

		c.HealDisk(2)
		require.NoError(t, c.sendSync("last"))
		require.Equal(t, []string{"first", "only on the leader", "last"}, c.keys())
	})
}

func TestBufferedRecordsOutlastAFullDisk(t *testing.T) {
	for name, cfg := range map[string]mq.ProducerConfig{
		"a shared batch":      {Linger: time.Millisecond},
		"a batch each":        {BatchBytesMax: 400 << 10},
		"a full buffer":       {BufferBytesMax: 700 << 10},
		"without idempotence": {DisableIdempotence: true, Linger: time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			withFillingCluster(t, 1, cfg, func(t *testing.T, c fillingCluster) {
				c.FillDisk(1)
				var written atomic.Int32
				for _, key := range []string{"a", "b"} {
					require.NoError(t, c.producer.Send(t.Context(), largeRecord(key), func(_ *mq.Record, err error) {
						if err == nil {
							written.Add(1)
						}
					}))
				}
				requireRefused(t, func() error { return c.sendSync("refused") })

				c.HealDisk(1)
				require.NoError(t, c.producer.Flush(t.Context()))
				require.EqualValues(t, 2, written.Load())
				require.NoError(t, c.sendSync("last"))
				require.Equal(t, []string{"first", "a", "b", "last"}, c.keys())
			})
		})
	}
}

// The broker's first response leaves open whether it has appended the batch, which a record of Send shares.
func TestFullDiskAfterAnAttemptInDoubt(t *testing.T) {
	withFillingCluster(t, 1, mq.ProducerConfig{Linger: time.Millisecond}, func(t *testing.T, c fillingCluster) {
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "t", Times: 1, Err: mq.ErrRequestTimedOut})
		c.FillDisk(1)
		require.NoError(t, c.producer.Send(t.Context(), largeRecord("buffered"), nil))
		r := largeRecord("in doubt")
		err := failsForSpace(t, func() error { return c.producer.SendSync(t.Context(), r) })
		require.ErrorIs(t, err, mq.ErrUnknownOutcome)
		require.NotContains(t, err.Error(), "nothing was written")
		requireRefused(t, func() error { return c.sendSync("refused") })

		c.HealDisk(1)
		require.NoError(t, c.sendSync("last"))
		require.Equal(t, []string{"first", "buffered", "in doubt", "last"}, c.keys())
		require.EqualValues(t, -1, r.Offset, "the producer has written to a Record that it had returned")
	})
}

func TestQueueSendFailsSoonOnAFullDisk(t *testing.T) {
	withFillingCluster(t, 1, mq.ProducerConfig{}, func(t *testing.T, c fillingCluster) {
		q, err := c.client.NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		messages := []*mq.Message{{Value: []byte("now")}, {Value: []byte("later"), Delay: time.Hour}}
		require.NoError(t, q.Send(t.Context(), messages...))

		c.FillDisk(1)
		for _, m := range slices.Insert(messages, 0, &mq.Message{Value: make([]byte, 300<<10)}) {
			requireRefused(t, func() error { return q.Send(t.Context(), m) })
		}
	})
}
