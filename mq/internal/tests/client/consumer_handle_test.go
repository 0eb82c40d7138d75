//go:build integration

package client_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// fillTopic creates a topic with some records of 100 bytes in each partition.
func fillTopic(t *harness.QueueTest, topic string, partitions, records int) {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Partitions: partitions}))
	producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
	for partition := range int32(partitions) {
		var all []*mq.Record
		for range records {
			all = append(all, &mq.Record{Topic: topic, Partition: partition, Value: make([]byte, 100)})
		}
		require.NoError(t, producer.SendSync(t.Ctx, all...))
	}
}

// Each partition's backlog takes 50 s. The first 20 s must see all partitions, a retry, and a quiet topic's record.
func TestPartitionsTakeTurns(t *testing.T) {
	for name, cfg := range map[string]mq.ConsumerConfig{
		"all are buffered":   {},
		"the buffer is full": {PrefetchBytesMax: 100_000, PartitionBytesMax: 60_000, FetchBytesMax: 60_000},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithQueues(t, 1, func(t *harness.QueueTest) {
				const partitions, records = 6, 500
				fillTopic(t, "busy", partitions, records)
				fillTopic(t, "quiet", 1, 0)
				producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
				cfg.Topics = []string{"busy", "quiet"}
				consumer := harness.Must(t.Client.NewConsumer(cfg))

				next := map[mq.TopicPartition]int64{}
				calls := 0
				handleFor := func(span, each time.Duration) {
					ctx, cancel := context.WithTimeout(t.Ctx, span)
					defer cancel()
					require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
						calls++
						if calls == 1 {
							return errors.New("busy")
						}
						if calls == 50 {
							require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "quiet"}))
						}
						tp := mq.TopicPartition{Topic: r.Topic, Partition: r.Partition}
						if r.Offset != next[tp] {
							t.Errorf("%s: offset %d, want %d", tp, r.Offset, next[tp])
						}
						next[tp] = r.Offset + 1
						testwait.Sleep(each)
						return nil
					}))
				}
				handleFor(20*time.Second, 100*time.Millisecond)
				require.Len(t, next, partitions+1)

				handleFor(time.Minute, 5*time.Millisecond)
				require.Equal(t, 1+partitions*records+1, calls, "each record once, besides the failure")
			})
		})
	}
}

// importBacklog creates the topics "quiet" and "busy". Each partition of the latter gets one batch of about 1 MB.
func importBacklog(t *harness.QueueTest, partitions, records int) *mq.Producer {
	require.NoError(t, t.Client.CreateTopics(t.Ctx, mq.TopicSpec{Name: "busy", Partitions: partitions}, mq.TopicSpec{Name: "quiet"}))
	producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner, Linger: time.Millisecond}))
	value := make([]byte, 980_000/records)
	for partition := range int32(partitions) {
		var batch []*mq.Record
		for range records {
			batch = append(batch, &mq.Record{Topic: "busy", Partition: partition, Value: value})
		}
		require.NoError(t, producer.SendSync(t.Ctx, batch...))
	}
	return producer
}

func TestSlowConsumerHoldsBoundedMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("takes 600 MB of memory")
	}
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		importBacklog(t, 300, 20)
		worker, network := t.Watched(mq.ClientConfig{})
		cfg := mq.ConsumerConfig{Topics: []string{"busy"}, PrefetchBytesMax: 1 << 20, FetchBytesMax: 1 << 20}
		consumer := harness.Must(worker.Client.NewConsumer(cfg))
		ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
		defer cancel()
		require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
			testwait.Sleep(time.Second)
			return nil
		}))
		require.InDelta(t, 262<<20, network.Bytes.Load(), 6<<20, "both buffers, a response for each, and the requests")
	})
}

// The backlog is 147 MB, which is several times the prefetch buffer. A round takes 15 s.
func TestSlowConsumerFetchesOnceAndServesEveryPartition(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const partitions = 150
		producer := importBacklog(t, partitions, 200)

		worker, network := t.Watched(mq.ClientConfig{})
		consumer := harness.Must(worker.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"busy", "quiet"}}))
		ctx, cancel := context.WithTimeout(t.Ctx, 40*time.Second)
		defer cancel()
		var failed *mq.Record
		calls, quiet, retries := 0, 0, 0
		served := map[int32]bool{}
		require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			served[r.Partition] = true
			testwait.Sleep(100 * time.Millisecond)
			calls++
			switch {
			case calls == 100:
				failed = r
				require.NoError(t, producer.SendSync(t.Ctx, &mq.Record{Topic: "quiet"}))
				return errors.New("busy")
			case r.Topic == "quiet":
				quiet++
			case failed != nil && r.Partition == failed.Partition && r.Offset == failed.Offset:
				retries++
			}
			return nil
		}))
		require.Equal(t, []int{1, 1}, []int{quiet, retries})
		require.Len(t, served, partitions)
		require.Less(t, network.Bytes.Load(), int64(150<<20), "each batch once, and that of the retry again")
	})
}

// A turn outlasts loops that are shorter than it, such as those of transactions.
func TestPartitionsTakeTurnsAcrossLoops(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		fillTopic(t, "busy", 3, 500)
		consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"busy"}}))
		seen := map[int32]bool{}
		for range 100 {
			for r, err := range consumer.Records(t.Ctx) {
				require.NoError(t, err)
				seen[r.Partition] = true
				break
			}
			testwait.Sleep(50 * time.Millisecond)
		}
		require.Len(t, seen, 3)
	})
}

func TestHandlerEndsWithItsPartition(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		for _, event := range []string{"cut off", "cut off in a rebalance", "closed", "slow hand-over", "clean hand-over"} {
			t.Run(fmt.Sprint(protocol, " ", event), func(t *testing.T) {
				network := zk.NewMemoryNetwork()
				harness.WithQueuesOn(t, 1, network, func(t *harness.QueueTest) { testHandlerEnds(t, network, protocol, event) })
			})
		}
	}
}

func testHandlerEnds(t *harness.QueueTest, network *zk.MemoryNetwork, protocol mq.GroupProtocol, event string) {
	fillTopic(t, "t", 1, 1)
	client := harness.Must(mq.Connect(t.Ctx, mq.ClientConfig{Seeds: t.Cluster.Addrs(), Network: network.Host("worker"), Logger: slog.New(slog.DiscardHandler)}))
	defer client.Close()
	cfg := mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, GroupProtocol: protocol}
	consumer := harness.Must(client.NewConsumer(cfg))

	ctx, cancel := context.WithCancel(t.Ctx)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	started := make(chan context.Context, 10)
	finish := make(chan struct{})
	work.Go(func() {
		_ = consumer.Handle(ctx, mq.HandleConfig{DeliveriesMax: 1, DeadLetters: "dead"}, func(ctx context.Context, _ *mq.Record) error {
			started <- ctx
			select {
			case <-ctx.Done():
			case <-finish:
			}
			return ctx.Err()
		})
	})
	handlerCtx := <-started

	switch event {
	case "cut off in a rebalance":
		harness.Must(t.Client.NewConsumer(cfg))
		testwait.Sleep(3 * time.Second)
		fallthrough
	case "cut off":
		broker, _, _ := strings.Cut(t.Cluster.Addrs()[0], ":")
		network.Partition("worker", broker)
		testwait.Sleep(20 * time.Second)
		require.Error(t, handlerCtx.Err())
		network.Heal()
	case "closed":
		require.NoError(t, consumer.Close())
	default: // the partition's topic goes, or a member joins: either protocol then revokes the partition
		if protocol == mq.GroupProtocolConsumer {
			require.NoError(t, t.Client.DeleteTopics(t.Ctx, "t"))
		}
		harness.Must(t.Client.NewConsumer(cfg))
		testwait.Sleep(20 * time.Second)
		require.NoError(t, handlerCtx.Err(), "a hand-over waits for the handler")
		if event == "clean hand-over" {
			close(finish)
			return
		}
		testwait.Sleep(15 * time.Second)
	}
	require.ErrorIs(t, context.Cause(handlerCtx), mq.ErrNotAssigned)
	testwait.Sleep(5 * time.Second)
	_, err := t.Client.DescribeTopic(t.Ctx, "dead")
	require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition, "the failure uses up no delivery")
}

// Record forbids the change, but a turn that ends within a batch must not make the log look corrupt.
func TestHandlerThatChangesItsRecordGoesOnInTheNextTurn(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const records = 50
		fillTopic(t, "busy", 1, records)
		consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"busy"}}))
		ctx, cancel := context.WithTimeout(t.Ctx, 10*time.Second)
		defer cancel()
		handled := 0
		require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			r.Value[0] = 1
			handled++
			testwait.Sleep(100 * time.Millisecond)
			return nil
		}))
		require.Equal(t, records, handled)
	})
}

func TestConsumerWithoutAGroupLetsItsLastHandlerFinish(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		fillTopic(t, "busy", 1, 1)
		consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Topics: []string{"busy"}}))
		ended := make(chan error, 1)
		go consumer.Handle(t.Ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error {
			testwait.Sleep(2 * time.Second)
			ended <- ctx.Err()
			return nil
		})
		testwait.Sleep(time.Second)
		require.NoError(t, consumer.Shutdown(t.Ctx))
		require.NoError(t, <-ended)
	})
}

// Each retry drops what was prefetched, so little is prefetched after one. Without failures, fetches grow again.
func TestRetriesFetchLittleOfABacklog(t *testing.T) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		const batches, batchRecords, valueBytes, failing = 800, 10, 500, 100
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		c.CreateTopic("t", 1)
		for range batches {
			c.Produce("t", slices.Repeat([]string{strings.Repeat("a", valueBytes)}, batchRecords)...)
		}
		var fetches, fetchedBytes atomic.Int64
		c.Inject(kmsg.Fetch, mqtest.Fault{Topic: "t", Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
			resp := r.Serve()
			if fetched, ok := resp.(*kmsg.FetchResponse); ok && len(fetched.Topics) > 0 {
				fetches.Add(1)
				fetchedBytes.Add(int64(len(fetched.Topics[0].Partitions[0].RecordBatches)))
			}
			return resp
		}})

		consumer := harness.Must(c.Connect().NewConsumer(mq.ConsumerConfig{Topics: []string{"t"}}))
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		next, failed := int64(0), int64(-1)
		require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			if r.Offset < failing && r.Offset > failed {
				failed = r.Offset
				return errors.New("busy")
			}
			if r.Offset == next {
				next++
			}
			if r.Offset == batches*batchRecords-1 {
				stop()
			}
			return nil
		}))
		require.EqualValues(t, batches*batchRecords, next)
		require.Less(t, fetchedBytes.Load(), int64(4*batches*batchRecords*valueBytes))
		require.Less(t, fetches.Load(), int64(failing+30))
	})
}
