package table_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

// logged returns a client with its warnings.
func (s *stage) logged() (*mq.Client, *testlog.Buffer) {
	log := new(testlog.Buffer)
	handler := slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})
	return s.connect(mq.ClientConfig{Logger: slog.New(handler)}), log
}

// deadInputs returns the Queue that manages the dead letters of withLetters.
func (s *stage) deadInputs() *mq.Queue {
	return must(s.client.NewQueue(mq.QueueConfig{Name: "t.process", Topic: "in", DeadLetters: "dead"}))
}

func TestProcessKeepsFieldsOfANewerRelease(t *testing.T) {
	type older struct{ Status string }
	type newer struct{ Status, Address string }
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		s.create(1, false)
		for key, value := range map[string]string{"new": `{"Status":"placed","Address":"Elm Street"}`, "old": `{}`} {
			s.cluster.ProduceRecords(&mq.Record{Topic: "t", Key: []byte(key), Value: []byte(value)})
		}
		client, log := s.logged()
		process(s, must(table.Open(s.ctx, client, table.Config[older]{Topic: "t"})), withLetters, func(_ *mq.Transaction, r *mq.Record, o *older) error {
			o.Status = cmp.Or(string(r.Value), o.Status)
			return nil
		})
		reader := must(table.Open(s.ctx, s.client, table.Config[newer]{Topic: "t"}))

		s.input("new", "new=placed", "old", "old=placed")
		s.cluster.WaitCaughtUp("t.process", "in")
		require.NoError(s, reader.Sync(s.ctx))
		require.Equal(s, newer{"placed", "Elm Street"}, must(reader.Get("new")))
		require.Len(s, s.cluster.Records("t"), 3, "only one input has changed a value")

		s.input("new=paid", "new=shipped")
		s.cluster.WaitCaughtUp("t.process", "in")
		require.NoError(s, reader.Sync(s.ctx))
		require.Equal(s, newer{"shipped", "Elm Street"}, must(reader.Get("new")))
		require.Empty(s, log.String())
	})
}

// saltedCodec encodes equal values differently.
type saltedCodec struct{}

func (saltedCodec) Marshal(v string) ([]byte, error) { return []byte(rand.Text() + " " + v), nil }

func (saltedCodec) Unmarshal(data []byte) (string, error) {
	_, v, _ := strings.Cut(string(data), " ")
	return v, nil
}

func TestProcessWritesNoEqualValue(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		tb := must(table.Open(s.ctx, s.client, table.Config[string]{Topic: "t", Codec: saltedCodec{}}))
		process(s, tb, withLetters, func(_ *mq.Transaction, r *mq.Record, v *string) error {
			*v = string(r.Value)
			return nil
		})
		s.input("k=a", "k=a", "k=b", "k=b")
		s.cluster.WaitCaughtUp("t.process", "in")
		require.Len(s, s.cluster.Records("t"), 2)
	})
}

func TestProcessKeepsItsPositionAndDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler), Broker: mq.Config{
			OffsetsRetention: time.Minute, LogRetention: time.Minute, LogRetentionCheckInterval: time.Second,
			Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"},
		}})
		s := &stage{t, t.Context(), c, c.Connect()}
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "in", Configs: map[string]string{"retention.ms": "-1"}}))
		s.input("k", "k")
		c.ProduceRecords(&mq.Record{Topic: "in", Value: []byte("no key")})
		first := s.open()
		wait := process(s, first, withLetters, increment)
		s.processed(first)
		require.NoError(s, first.Close())
		require.ErrorIs(s, wait(), mq.ErrClosed)

		testwait.Sleep(5 * time.Minute)
		second := s.open()
		process(s, second, withLetters, increment)
		s.input("k")
		require.Equal(s, map[string]int{"k": 3}, s.processed(second))
		require.Equal(s, []string{"no key"}, valuesOf(c.Records("dead")))
	})
}

func TestProcessMayReuseARecord(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		for _, topic := range []string{"in", "a", "b"} {
			s.cluster.CreateTopic(topic, 1)
		}
		event := new(mq.Record)
		process(s, s.open(), withLetters, func(tx *mq.Transaction, _ *mq.Record, _ *int) error {
			for i, topic := range []string{"a", "b"} {
				*event = mq.Record{Topic: topic, Value: []byte(topic), Timestamp: time.UnixMilli(int64(1000 + i))}
				check(tx.Send(event))
			}
			return nil
		})
		s.input("k")
		for i, topic := range []string{"a", "b"} {
			records := s.cluster.WaitRecords(topic, 1)
			require.Equal(s, []string{topic}, valuesOf(records))
			require.EqualValues(s, 1000+i, records[0].Timestamp.UnixMilli())
		}
	})
}

func TestProcessWarnsOfUnsafeConfigs(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		for want, handling := range map[string]mq.HandleConfig{
			`^$`:                                    {DeadLetters: "dead"},
			`^.*without DeadLetters.*\n$`:           {},
			`^.*DeliveriesMax -1.*retention.*\n$`:   {DeadLetters: "dead", DeliveriesMax: -1},
			`^.*DeadLetters.*DeliveriesMax -1.*\n$`: {DeliveriesMax: -1},
		} {
			client, log := s.logged()
			tb := s.openWith(client)
			for range 2 {
				ctx, cancel := context.WithTimeout(s.ctx, time.Second)
				require.NoError(s, tb.Process(ctx, table.ProcessConfig{Input: "in", HandleConfig: handling}, increment))
				cancel()
			}
			require.Regexp(s, want, log.String())
		}
	})
}

// Several inputs in several partitions have outputs that the broker refuses, all in one partition.
func TestProcessBlamesRefusedOutputsOnTheirInputs(t *testing.T) {
	refused := map[string]func(*mq.Record){
		"too large":   func(r *mq.Record) { r.Value = make([]byte, 20_000) },
		"without key": func(r *mq.Record) { r.Key = nil },
		"too old":     func(r *mq.Record) { r.Timestamp = time.Now().Add(-48 * time.Hour) },
	}
	for name, spoil := range refused {
		for _, deliveries := range []int{1, 3} {
			t.Run(fmt.Sprint(name, deliveries), func(t *testing.T) {
				withStage(t, 1, func(s *stage) {
					s.cluster.CreateTopic("in", 3)
					strict := map[string]string{"max.message.bytes": "10000", "cleanup.policy": "compact", "message.timestamp.before.max.ms": "3600000"}
					require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "out", Configs: strict}))
					var inputs, good, bad []string
					want := map[string]int{}
					for i := range 40 {
						key, value := keyIn(int32(i%3), 3), fmt.Sprint("good", i)
						if i%7 == 3 {
							value = fmt.Sprint("bad", i)
							bad = append(bad, value)
						} else {
							good = append(good, value)
							want[key]++
						}
						inputs = append(inputs, key+"="+value)
					}
					s.input(inputs...)

					tb := s.open()
					cfg := withLetters
					cfg.DeliveriesMax = deliveries
					process(s, tb, cfg, func(tx *mq.Transaction, r *mq.Record, n *int) error {
						*n++
						out := &mq.Record{Topic: "out", Key: r.Value, Value: r.Value}
						if strings.HasPrefix(string(r.Value), "bad") {
							spoil(out)
						}
						return tx.Send(out)
					})
					require.Equal(s, want, s.processed(tb))
					require.ElementsMatch(s, good, valuesOf(s.cluster.Records("out")))

					var dead []string
					for m, err := range s.deadInputs().DeadLetters(s.ctx) {
						require.NoError(s, err)
						require.Equal(s, deliveries, m.Deliveries)
						require.Contains(s, m.Reason, "produce to out")
						dead = append(dead, string(m.Value))
					}
					require.ElementsMatch(s, bad, dead)
				})
			})
		}
	}
}

// The broker does not say which record of a batch it refuses.
func TestProcessFindsTheInputsOfARefusedBatch(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		s.cluster.CreateTopic("out", 1)
		s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: "out", Err: mq.ErrInvalidRecord, Times: mqtest.Always})
		s.input("k=a", "k", "k=b", "k=c", "k")
		tb := s.open()
		process(s, tb, withLetters, func(tx *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			if len(r.Value) == 0 {
				return nil
			}
			return tx.Send(&mq.Record{Topic: "out"})
		})
		s.cluster.Patience = 2 * time.Minute
		require.Equal(s, map[string]int{"k": 2}, s.processed(tb))
		require.Equal(s, []string{"a", "b", "c"}, valuesOf(s.cluster.Records("dead")))
	})
}

func TestProcessStopsAtARefusedDeadLetter(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		require.NoError(s, s.client.CreateTopic(s.ctx, mq.TopicSpec{Name: "dead", Configs: map[string]string{"cleanup.policy": "compact"}}))
		s.input("k")
		s.cluster.ProduceRecords(&mq.Record{Topic: "in"})
		tb := s.open()
		err := tb.Process(s.ctx, withLetters, increment)
		require.ErrorIs(s, err, mq.ErrInvalidRecord)
		require.ErrorContains(s, err, "at offset 1")
		require.NoError(s, tb.Sync(s.ctx))
		require.Equal(s, map[string]int{"k": 1}, contents(tb))
	})
}

func TestSizeErrorsNameNoProducerConfig(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		large := strings.Repeat("x", 2<<20)
		tb := must(table.Open(s.ctx, s.client, table.Config[string]{Topic: "t"}))
		err := tb.Put(s.ctx, "k", large)
		require.ErrorIs(s, err, mq.ErrMessageTooLarge)
		require.ErrorContains(s, err, "a table's fixed limit")

		s.input("k")
		err = tb.Process(s.ctx, fromIn, func(_ *mq.Transaction, _ *mq.Record, v *string) error {
			*v = large
			return nil
		})
		require.ErrorIs(s, err, mq.ErrMessageTooLarge)
		require.ErrorContains(s, err, "a table's fixed limit")
	})
}

func TestDeadInputsAreCountedAndRedriven(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		withStage(t, brokers, func(s *stage) {
			s.cluster.CreateTopic("in", 2)
			s.input("a=bad", "a", "b")
			s.cluster.Inject(kmsg.TxnOffsetCommit, mqtest.Fault{Err: mq.ErrTransactionAbortable}) // leaves an aborted dead letter
			var fixed atomic.Bool
			tb := s.open()
			process(s, tb, withLetters, func(_ *mq.Transaction, r *mq.Record, n *int) error {
				if len(r.Value) > 0 && !fixed.Load() {
					return mq.Reject(errors.New("a bug"))
				}
				*n++
				return nil
			})
			require.Equal(s, map[string]int{"a": 1, "b": 1}, s.processed(tb))
			second := must(table.Open(s.ctx, s.client, table.Config[int]{Topic: "second"}))
			process(s, second, table.ProcessConfig{Input: "in", DeadLetters: "dead2"}, increment)

			testwait.Sleep(time.Second)
			want := mq.QueueInfo{Name: "t.process", Topics: []string{"in"}, Priorities: 1, DeadLetters: "dead", Dead: 1}
			require.Equal(s, []mq.QueueInfo{want}, must(s.client.Queues(s.ctx)))
			dead := s.deadInputs()
			require.Equal(s, want, must(dead.Info(s.ctx)))
			page := httptest.NewRecorder()
			s.cluster.MetricsHandler().ServeHTTP(page, httptest.NewRequest("GET", "/metrics", nil))
			require.Contains(s, page.Body.String(), `vivarium_queue_messages_dead{queue="t.process"} 1`)

			_, err := dead.Purge(s.ctx)
			require.ErrorContains(s, err, "which is not a queue")
			require.ErrorContains(s, dead.Pause(s.ctx), "which is not a queue")

			fixed.Store(true)
			require.Equal(s, 1, must(dead.Redrive(s.ctx)))
			require.Equal(s, map[string]int{"a": 2, "b": 1}, s.processed(tb))
			require.Zero(s, must(dead.Info(s.ctx)).Dead)
			require.Empty(s, s.cluster.Records("dead"), "a redriven letter is deleted")

			s.cluster.WaitCaughtUp("second.process", "in")
			require.NoError(s, second.Sync(s.ctx))
			require.Equal(s, map[string]int{"a": 2, "b": 1}, contents(second), "another table applies the input only once")
		})
	}
}

// The calls would store a queue's settings in the table's group, first before its dead letter and then after it.
func TestDeadInputsStayCountedAfterCallsMeantForQueues(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		tb := s.open()
		process(s, tb, withLetters, increment)
		s.cluster.WaitMembers("t.process", 1)
		dead := s.deadInputs()

		for letters := range int64(2) {
			_, purgeErr := dead.Purge(s.ctx)
			receiveErr := dead.Receive(s.ctx, func(context.Context, *mq.Message) error { return nil })
			declareErr := dead.Declare(s.ctx)
			s.cluster.ProduceRecords(&mq.Record{Topic: "in"})
			s.processed(tb)
			testwait.Sleep(time.Second)

			queues := must(s.client.Queues(s.ctx))
			require.Len(s, queues, 1)
			require.Equal(s, letters+1, queues[0].Dead)
			for _, err := range []error{purgeErr, receiveErr, declareErr} {
				require.ErrorContains(s, err, "which is not a queue")
			}
		}
	})
}

func TestSyncAfterACommitWaitsForNoTimer(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("in", 1)
		tb := s.open()
		jobs := must(s.client.NewQueue(mq.JobQueue("jobs")))
		process(s, tb, withLetters, func(tx *mq.Transaction, r *mq.Record, n *int) error {
			*n++
			return jobs.SendIn(tx, &mq.Message{Key: r.Key})
		})

		s.input("k")
		n := 0
		for m, err := range jobs.Messages(s.ctx) {
			require.NoError(s, err)
			n++
			if n%2 == 0 {
				testwait.Sleep(20 * time.Millisecond) // the table has the value already
			}
			began := time.Now()
			require.NoError(s, tb.Sync(s.ctx))
			require.Less(s, time.Since(began), time.Millisecond, "in virtual time")
			require.Equal(s, n, must(tb.Get("k")))

			require.NoError(s, m.Settle(s.ctx, nil))
			if n == 20 {
				break
			}
			s.input("k")
		}
		require.Equal(s, 20, n)
	})
}

func TestDeadLettersOfAnExistingTopic(t *testing.T) {
	for _, allowed := range []bool{true, false} {
		withStage(t, 1, func(s *stage) {
			s.cluster.CreateTopic("in", 1)
			s.cluster.CreateTopic("dead", 1)
			if !allowed {
				s.cluster.Inject(kmsg.IncrementalAlterConfigs, mqtest.Fault{Err: mq.ErrGroupAuthorizationFailed, Times: mqtest.Always})
			}
			client, log := s.logged()
			tb := s.openWith(client)
			process(s, tb, withLetters, increment)
			s.cluster.ProduceRecords(&mq.Record{Topic: "in"})
			s.input("k")
			require.Equal(s, map[string]int{"k": 1}, s.processed(tb))
			require.Len(s, s.cluster.Records("dead"), 1)

			kept := slices.ContainsFunc(must(s.client.DescribeTopicConfigs(s.ctx, "dead")), func(c mq.ConfigEntry) bool {
				return c.Name == "retention.ms" && c.Value == "-1"
			})
			require.Equal(s, allowed, kept)
			require.Equal(s, allowed, log.Count("may lose dead letters") == 0)
			require.Equal(s, allowed, len(must(s.client.Queues(s.ctx))) == 1)
			require.Equal(s, allowed, log.Count("no metric counts") == 0)
		})
	}
}
