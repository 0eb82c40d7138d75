package table_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

var (
	fromIn      = table.ProcessConfig{Input: "in"}
	withLetters = table.ProcessConfig{Input: "in", DeadLetters: "dead"}
)

func increment(_ *mq.Transaction, _ *mq.Record, n *int) error {
	*n++
	return nil
}

// process runs Process until the test ends, and returns a function that waits for its result.
func process[V any](s *stage, tb *table.Table[V], cfg table.ProcessConfig, fn func(*mq.Transaction, *mq.Record, *V) error) (wait func() error) {
	ctx, cancel := context.WithCancel(s.ctx)
	result := make(chan error, 1)
	go func() { result <- tb.Process(ctx, cfg, fn) }()
	wait = sync.OnceValue(func() error { return <-result })
	s.Cleanup(func() {
		cancel()
		_ = wait()
	})
	return wait
}

// input sends records like "key=value" to the topic "in".
func (s *stage) input(pairs ...string) {
	var records []*mq.Record
	for _, pair := range pairs {
		key, value, _ := strings.Cut(pair, "=")
		records = append(records, &mq.Record{Topic: "in", Key: []byte(key), Value: []byte(value)})
	}
	s.cluster.ProduceRecords(records...)
}

// processed waits until all inputs are processed, and returns the table's contents.
func (s *stage) processed(tb *table.Table[int]) map[string]int {
	s.cluster.WaitCaughtUp("t.process", "in")
	require.NoError(s, tb.Sync(s.ctx))
	return contents(tb)
}

func (s *stage) connect(cfg mq.ClientConfig) *mq.Client {
	cfg.Seeds = s.cluster.Addrs()
	cfg.Network = s.cluster.Network
	client := must(mq.Connect(s.ctx, cfg))
	s.Cleanup(func() { _ = client.Close() })
	return client
}

// keyIn returns a key that belongs in the given partition among n.
func keyIn(partition, n int32) string {
	for i := 0; ; i++ {
		key := fmt.Sprint("k", i)
		if mq.DefaultPartitioner(&mq.Record{Key: []byte(key)}, n, 0) == partition {
			return key
		}
	}
}

func TestProcessStoresAndDeletes(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		tb := s.open()
		require.NoError(s, tb.Put(s.ctx, "seeded", 10))
		process(s, tb, fromIn, func(_ *mq.Transaction, r *mq.Record, n *int) error {
			switch string(r.Value) {
			case "+":
				*n++
			case "-":
				*n--
			case "delete":
				return fmt.Errorf("wrapped: %w", table.DeleteKey)
			}
			return nil
		})
		testwait.Sleep(time.Minute) // without an input topic

		s.cluster.CreateTopic("in", 2)
		s.input("seeded=+", "seeded=look", "zero=+", "zero=-", "unknown=look", "never=delete", "gone=+", "gone=delete", "back=+", "back=delete", "back=+", "=+")
		require.Equal(s, map[string]int{"seeded": 11, "zero": 0, "back": 1, "": 1}, s.processed(tb))
		require.Len(s, s.cluster.Records("t"), 10, "a record that changes nothing writes nothing")
	})
}

// sharedBytes is a codec whose values share memory with their encoding.
type sharedBytes struct{ typed.Bytes }

func (sharedBytes) Unmarshal(data []byte) ([]byte, error) { return data, nil }

func TestProcessFailureLeavesNoTrace(t *testing.T) {
	failures := map[string]func(tx *mq.Transaction, jobs *mq.Queue, v *[]byte) error{
		"error":   func(*mq.Transaction, *mq.Queue, *[]byte) error { return errors.New("no") },
		"panic":   func(*mq.Transaction, *mq.Queue, *[]byte) error { panic("no") },
		"no such": func(tx *mq.Transaction, _ *mq.Queue, _ *[]byte) error { return tx.Send(&mq.Record{Topic: "missing"}) },
		"ignored": func(tx *mq.Transaction, jobs *mq.Queue, _ *[]byte) error {
			_ = jobs.SendIn(tx, &mq.Message{Priority: 7})
			return nil
		},
		"too large": func(_ *mq.Transaction, _ *mq.Queue, v *[]byte) error {
			*v = make([]byte, 2<<20)
			return nil
		},
	}
	for name, fail := range failures {
		t.Run(name, func(t *testing.T) {
			withStage(t, 1, func(s *stage) {
				s.cluster.CreateTopic("in", 1)
				s.cluster.CreateTopic("out", 1)
				s.input("k=1", "k=2", "k=3")
				tb := must(table.Open(s.ctx, s.client, table.Config[[]byte]{Topic: "t", Codec: sharedBytes{}}))
				require.NoError(s, tb.Put(s.ctx, "k", []byte("a")))
				jobs := must(s.client.NewQueue(mq.JobQueue("jobs")))
				var calls []string
				buffer := make([]byte, 1)
				process(s, tb, fromIn, func(tx *mq.Transaction, r *mq.Record, v *[]byte) error {
					calls = append(calls, string(r.Value)+string(*v))
					(*v)[0]++
					copy(buffer, r.Value)
					check(tx.Send(&mq.Record{Topic: "out", Value: buffer}))
					check(jobs.SendIn(tx, &mq.Message{Value: r.Value}))
					if len(calls) == 2 {
						return fail(tx, jobs, v)
					}
					return nil
				})

				s.cluster.WaitCaughtUp("t.process", "in")
				require.NoError(s, tb.Sync(s.ctx))
				require.Equal(s, "d", string(must(tb.Get("k"))))
				require.Equal(s, []string{"1a", "2b", "2b", "3c"}, calls)
				require.Equal(s, []string{"1", "2", "3"}, valuesOf(s.cluster.Records("out")))
				require.ElementsMatch(s, []string{"1", "2", "3"}, valuesOf(s.cluster.Records("jobs")))
			})
		})
	}
}

func TestProcessRetriesAsHandleDoes(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 2)
		var deliveries, failedSends atomic.Int32
		client := s.connect(mq.ClientConfig{
			Logger: slog.New(slog.DiscardHandler),
			OnHandle: func(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
				return ctx, func(err error) {
					if err != nil {
						deliveries.Store(int32(op.Deliveries))
					} else {
						panic("a hook's panic does not repeat a change")
					}
				}
			},
			OnSend: func(context.Context, *mq.Operation) func(error) {
				return func(err error) {
					if err != nil {
						failedSends.Add(1)
					}
				}
			},
		})
		tb := s.openWith(client)
		stuck, free := keyIn(0, 2), keyIn(1, 2)
		cfg := table.ProcessConfig{Input: "in", DeadLetters: "dead", DeliveriesMax: 3, RetryBackoff: time.Minute}
		process(s, tb, cfg, func(tx *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			if string(r.Value) == "bad" {
				check(tx.Send(&mq.Record{Topic: "in"}))
				return errors.New("out of tea")
			}
			return nil
		})

		s.input(stuck+"=bad", stuck+"=good")
		testwait.Sleep(90 * time.Second)
		s.input(free + "=good")
		testwait.Sleep(time.Second)
		require.Equal(s, map[string]int{free: 1}, contents(tb))
		require.EqualValues(s, 2, deliveries.Load())

		testwait.Sleep(90 * time.Second)
		require.Equal(s, map[string]int{free: 1, stuck: 1}, s.processed(tb))
		require.EqualValues(s, 3, deliveries.Load())
		require.EqualValues(s, 3, failedSends.Load())
		letters := s.cluster.Records("dead")
		require.Equal(s, []string{"bad"}, valuesOf(letters))
		require.Contains(s, fmt.Sprintf("%s", letters[0].Headers), "out of tea")
	})
}

func TestProcessStopsAtARecordWithoutDeadLetters(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		s.input("k", "k=bad", "k")
		tb := s.open()
		bad := errors.New("bad")
		err := tb.Process(s.ctx, fromIn, func(_ *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			if len(r.Value) > 0 {
				return mq.Reject(bad)
			}
			return nil
		})
		require.ErrorIs(s, err, bad)
		require.ErrorContains(s, err, "at offset 1")
		require.NoError(s, tb.Sync(s.ctx))
		require.Equal(s, map[string]int{"k": 1}, contents(tb))

		process(s, tb, fromIn, increment)
		require.Equal(s, map[string]int{"k": 3}, s.processed(tb))
	})
}

func TestProcessWritesALargeDeadLetter(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		large := bytes.Repeat([]byte("x"), 3<<20)
		producer := must(s.client.NewProducer(mq.ProducerConfig{BatchBytesMax: 4 << 20, Compression: mq.CompressionZstd}))
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "in", Value: large})) // without a key
		s.input("k")
		tb := s.open()
		process(s, tb, withLetters, increment)
		require.Equal(s, map[string]int{"k": 1}, s.processed(tb))
		letter := s.cluster.Records("dead")[0]
		require.Len(s, letter.Value, len(large))
		require.Contains(s, fmt.Sprintf("%s", letter.Headers), "has no key")
	})
}

// Neither a function that takes longer than a transaction may, nor another producer's open transaction in the table's
// topic, which keeps the table from reading Process's writes, holds Process up.
func TestProcessNeedsNoReadBack(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		s.create(1, false)
		tb := s.open()
		process(s, tb, fromIn, func(_ *mq.Transaction, r *mq.Record, n *int) error {
			if len(r.Value) > 0 {
				testwait.Sleep(25 * time.Second)
			}
			*n++
			return nil
		})
		s.input("k", "k=slow")
		require.Equal(s, map[string]int{"k": 2}, s.processed(tb))

		other := must(s.client.NewProducer(mq.ProducerConfig{TransactionalID: "other"}))
		require.NoError(s, other.Transact(s.ctx, func(tx *mq.Transaction) error {
			check(tx.Send(&mq.Record{Topic: "t", Key: []byte("other"), Value: []byte("1")}))
			testwait.Sleep(time.Second)
			for _, key := range []string{"k", "l", "l", "l", "k"} {
				s.input(key)
				s.cluster.WaitCaughtUp("t.process", "in")
			}
			require.Equal(s, map[string]int{"k": 2}, contents(tb))
			return nil
		}))
		require.Equal(s, map[string]int{"k": 4, "l": 3, "other": 1}, s.processed(tb))
	})
}

// A member whose table lags gets a partition. It must wait for what the former owner has committed.
func TestProcessCatchesUpBeforeItTakesOver(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		first := s.open()
		var log testlog.Buffer
		second := s.openWith(s.connect(mq.ClientConfig{ClientID: "second", Logger: slog.New(slog.NewTextHandler(&log, nil))}))
		held := s.cluster.Inject(kmsg.Fetch, mqtest.Fault{ClientID: "second", Topic: "t", Hold: true, Times: mqtest.Always})
		testwait.Sleep(time.Second)
		wait := process(s, first, fromIn, increment)
		s.input("k", "k")
		s.processed(first)
		require.NoError(s, first.Close())
		require.ErrorIs(s, wait(), mq.ErrClosed)

		process(s, second, fromIn, increment)
		s.input("k")
		testwait.Until(s, "the log tells of the wait", func() bool {
			testwait.Sleep(time.Second)
			return log.Count("waits to catch up") > 0
		})
		held.Remove()
		require.Equal(s, map[string]int{"k": 3}, s.processed(second))
	})
}

// whileEvicted keeps the group's only member out of it while fn does what another member would.
func (s *stage) whileEvicted(fn func()) {
	s.cluster.Inject(kmsg.Heartbeat, mqtest.Fault{Err: mq.ErrUnknownMemberID})
	barred := s.cluster.Inject(kmsg.JoinGroup, mqtest.Fault{Err: mq.ErrCoordinatorLoadInProgress, Times: mqtest.Always})
	testwait.Sleep(20 * time.Second)
	fn()
	barred.Remove()
	s.cluster.WaitMembers("t.process", 1)
	testwait.Sleep(time.Second)
}

func TestProcessForgetsItsWritesAtARebalance(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		tb, other := s.open(), s.open()
		process(s, tb, fromIn, increment)
		s.input("k")
		s.processed(tb)
		s.whileEvicted(func() { require.NoError(s, other.Put(s.ctx, "k", 5)) })
		s.input("k")
		require.Equal(s, map[string]int{"k": 6}, s.processed(tb))
	})
}

// The function stalls until its member has lost the partition and got it back, and then fails. Meanwhile another member
// has processed the record.
func TestProcessZombieDoesNotRewind(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		zombie, other := s.open(), s.open()
		resume := make(chan struct{})
		var stalled atomic.Bool
		process(s, zombie, fromIn, func(_ *mq.Transaction, _ *mq.Record, n *int) error {
			if !stalled.Swap(true) {
				<-resume
				return errors.New("too late")
			}
			*n++
			return nil
		})
		s.input("k")
		testwait.Until(s, "the function stalls", stalled.Load)

		s.whileEvicted(func() {
			require.NoError(s, s.client.CommitOffsets(s.ctx, "t.process", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "in"}: {Offset: 1}}))
			require.NoError(s, other.Put(s.ctx, "k", 1))
		})
		close(resume)
		testwait.Sleep(time.Minute)
		s.input("k")
		require.Equal(s, map[string]int{"k": 2}, s.processed(other))
	})
}

func TestProcessRefusesSecondWriters(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 2)
		s.cluster.CreateTopic("in2", 2)
		tb := s.open()
		require.ErrorContains(s, tb.Process(s.ctx, table.ProcessConfig{}, increment), "needs an Input")
		require.ErrorContains(s, tb.Process(s.ctx, table.ProcessConfig{Input: "t"}, increment), "of its own")
		require.ErrorContains(s, tb.Process(s.ctx, fromIn, nil), "needs a function")
		require.ErrorContains(s, tb.Process(s.ctx, table.ProcessConfig{Input: "in", DeliveriesMax: -2}, increment), "negative")

		process(s, tb, withLetters, increment)
		key := keyIn(0, 2)
		misplacing := must(s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
		require.NoError(s, misplacing.SendSync(s.ctx, &mq.Record{Topic: "in", Partition: 1, Key: []byte(key)}))
		require.Empty(s, s.processed(tb))
		require.Contains(s, fmt.Sprintf("%s", s.cluster.Records("dead")[0].Headers), "is in partition 1 but belongs in 0 of 2")

		require.ErrorContains(s, tb.Put(s.ctx, key, 7), "written by Process")
		require.ErrorContains(s, tb.Delete(s.ctx, key), "written by Process")
		err := s.open().Process(s.ctx, table.ProcessConfig{Input: "in2"}, increment)
		require.ErrorIs(s, err, mq.ErrInvalidConfig)
		require.ErrorContains(s, err, `has the input "in"`)

		s.input(key)
		require.Equal(s, map[string]int{key: 1}, s.processed(tb))
	})
}

func TestProcessFollowsAddedPartitions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 2)
		s.create(1, true)
		tb := s.open()
		for _, replica := range []*table.Table[int]{tb, s.openWith(s.cluster.Connect())} {
			process(s, replica, fromIn, func(_ *mq.Transaction, r *mq.Record, n *int) error {
				*n++
				if len(r.Value) > 0 {
					return table.DeleteKey
				}
				return nil
			})
		}
		round := func(value string) {
			producer := must(s.cluster.Connect().NewProducer(mq.ProducerConfig{})) // it knows the present partitions
			for i := range 20 {
				require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "in", Key: fmt.Append(nil, i), Value: []byte(value)}))
			}
		}
		round("")
		s.processed(tb)

		require.NoError(s, s.client.CreatePartitions(s.ctx, "in", 3))
		require.NoError(s, s.client.CreatePartitions(s.ctx, "t", 4))
		round("")
		counts := s.processed(tb)
		require.Len(s, counts, 20)
		for key, n := range counts {
			require.Equal(s, 2, n, key)
		}

		round("delete")
		require.Empty(s, s.processed(tb))
		for _, r := range latestRecords(s) {
			require.Nil(s, r.Value, "key %s would come back from partition %d", r.Key, r.Partition)
		}
	})
}

// latestRecords returns the last record of each key in each partition of the table's topic.
func latestRecords(s *stage) map[string]*mq.Record {
	latest := map[string]*mq.Record{}
	for _, r := range s.cluster.Records("t") {
		latest[fmt.Sprint(r.Partition, r.Key)] = r
	}
	return latest
}

func TestProcessStopsWithShutdown(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		client := s.cluster.Connect()
		tb := s.openWith(client)
		running := make(chan struct{})
		wait := process(s, tb, fromIn, func(_ *mq.Transaction, _ *mq.Record, n *int) error {
			close(running)
			<-client.Stopping()
			*n++
			return nil
		})
		waitIdle := process(s, must(table.Open(s.ctx, client, table.Config[int]{Topic: "idle"})), table.ProcessConfig{Input: "none"}, increment)
		s.input("k", "k")
		<-running

		require.NoError(s, client.Shutdown(s.ctx))
		require.NoError(s, wait())
		require.NoError(s, waitIdle())
		require.NoError(s, tb.Process(s.ctx, fromIn, increment), "a late call")
		require.Equal(s, map[string]int{"k": 1}, contents(s.open()))
	})
}

func TestProcessOutlastsFaultsButNotRefusals(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		tb := s.open()
		wait := process(s, tb, fromIn, increment)
		for i, fault := range []mqtest.Fault{
			{Err: mq.ErrProducerFenced},
			{Err: mq.ErrUnknownServerError, Applied: true},
			{LoseResponse: true},
			{Delay: 25 * time.Second},
		} {
			s.cluster.Patience = 2 * time.Minute
			s.cluster.Inject(kmsg.EndTxn, fault)
			s.input("k")
			require.Equal(s, map[string]int{"k": i + 1}, s.processed(tb))
		}

		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "t", Err: mq.ErrTopicAuthorizationFailed})
		s.input("k")
		require.ErrorIs(s, wait(), mq.ErrTopicAuthorizationFailed)
		require.NoError(s, tb.Put(s.ctx, "k", 0), "Process has ended")
	})
}

func TestProcessEndsAtAnOutputThatItMayNotUse(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		s.cluster.CreateTopic("out", 1)
		s.input("k")
		s.cluster.Inject(kmsg.Metadata, mqtest.Fault{Topic: "out", Err: mq.ErrTopicAuthorizationFailed, Times: mqtest.Always})
		wait := process(s, s.open(), withLetters, func(tx *mq.Transaction, r *mq.Record, _ *int) error {
			return tx.Send(&mq.Record{Topic: "out", Key: r.Key})
		})
		require.ErrorIs(s, wait(), mq.ErrTopicAuthorizationFailed)
	})
}
