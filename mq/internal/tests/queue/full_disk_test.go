//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestFullDiskUsesNoLastDelivery(t *testing.T) {
	receipt := func() *mq.Record { return &mq.Record{Topic: "receipts"} }
	sendSync := func(ctx context.Context, p *mq.Producer) error { return p.SendSync(ctx, receipt()) }
	send := func(ctx context.Context, p *mq.Producer) error { return p.Send(ctx, receipt(), nil) }
	transact := func(ctx context.Context, p *mq.Producer) error {
		return p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(receipt()) })
	}
	for name, c := range map[string]struct {
		write    func(context.Context, *mq.Producer) error
		producer mq.ProducerConfig
		timeout  time.Duration
	}{
		"SendSync":                      {write: sendSync},
		"SendSync in a short handler":   {write: sendSync, timeout: time.Second},
		"Send":                          {write: send},
		"Send in a short handler":       {write: send, timeout: 20 * time.Second},
		"a transaction":                 {write: transact, producer: mq.ProducerConfig{TransactionalID: "shop"}},
		"a transaction, and a deadline": {write: transact, producer: mq.ProducerConfig{TransactionalID: "shop"}, timeout: 20 * time.Second},
		"an error that is only quoted": {write: func(ctx context.Context, p *mq.Producer) error {
			if err := sendSync(ctx, p); err != nil {
				return errors.New("no receipt: " + err.Error())
			}
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
				cfg := mq.JobQueue("orders")
				cfg.DeliveriesMax = 1
				cfg.HandlerTimeout = c.timeout
				q := t.Declared(cfg)
				require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
				t.Brokers.CreateTopic("receipts", 1)
				producer := harness.Must(t.Client.NewProducer(c.producer))
				require.NoError(t, c.write(t.Ctx, producer))
				require.NoError(t, producer.Flush(t.Ctx))

				t.Fill(1)
				time.AfterFunc(3*time.Minute, t.Heal)
				got := t.Receive(q, 5*time.Minute, func(ctx context.Context, _ *mq.Message) error { return c.write(ctx, producer) })
				require.Greater(t, len(got), 1)
				require.LessOrEqual(t, len(got), 4, "one delivery a minute")
				t.Brokers.WaitQueueEmpty("orders")
				require.Zero(t, t.InfoOf(q).Dead)
			})
		})
	}
}

func TestOtherFailuresCountOnAFullDisk(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		cfg := mq.JobQueue("orders")
		cfg.DeliveriesMax = 2
		q := t.Declared(cfg)
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(2)...))

		t.Fill(1)
		got := t.Receive(q, 3*time.Minute, func(ctx context.Context, m *mq.Message) error {
			err := q.Send(ctx, &mq.Message{})
			if string(m.Value) == "0" {
				return mq.Reject(err)
			}
			return errors.New("the order is invalid")
		})
		require.ElementsMatch(t, []string{"0/1", "1/1", "1/2"}, got)
	})
}

func TestHandleOutlastsAFullDisk(t *testing.T) {
	for name, c := range map[string]struct {
		deadLetters      string
		rejects          bool
		ensembleIsFull   bool
		written, letters int
	}{
		"an output":                      {deadLetters: "dead", written: 2},
		"an output, and no dead letters": {written: 2},
		"a dead letter":                  {deadLetters: "dead", rejects: true, letters: 2},
		"the topic of dead letters":      {deadLetters: "dead", rejects: true, ensembleIsFull: true, letters: 2},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
				t.Brokers.Produce("events", "a", "b")
				t.Brokers.CreateTopic("outputs", 1)
				producer := harness.Must(t.Client.NewProducer(mq.ProducerConfig{}))
				consumer := harness.Must(t.Client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"events"}}))
				t.Fill(1)
				time.AfterFunc(3*time.Minute, t.Heal)
				if c.ensembleIsFull {
					t.Brokers.Inject(kmsg.CreateTopics, mqtest.Fault{Times: 2, Handle: refuseAsAFullEnsemble})
				}

				ctx, cancel := context.WithTimeout(t.Ctx, 6*time.Minute)
				defer cancel()
				require.NoError(t, consumer.Handle(ctx, mq.HandleConfig{DeliveriesMax: 2, DeadLetters: c.deadLetters}, func(ctx context.Context, r *mq.Record) error {
					if c.rejects {
						return mq.Reject(nil)
					}
					return producer.SendSync(ctx, &mq.Record{Topic: "outputs", Value: r.Value})
				}))
				require.Len(t, t.Records("outputs"), c.written)
				require.Len(t, t.Records("dead"), c.letters)
			})
		})
	}
}

func refuseAsAFullEnsemble(r *mqtest.Request) kmsg.Response {
	resp := r.Body.ResponseKind().(*kmsg.CreateTopicsResponse)
	for _, topic := range r.Body.(*kmsg.CreateTopicsRequest).Topics {
		refusal := kmsg.CreateTopicsResponseTopic{Topic: topic.Topic, ErrorCode: int16(mq.ErrKafkaStorageError), ErrorMessage: new(wire.EnsembleFull)}
		resp.Topics = append(resp.Topics, refusal)
	}
	return resp
}

func TestTransactionNamesTheFullDisk(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		producer := harness.TxnProducer(t.T, t.Client)
		send := func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: "ballast"}) }
		require.NoError(t, producer.Transact(t.Ctx, send))
		t.Fill(1)
		require.ErrorContains(t, producer.Transact(t.Ctx, send), "the disk is full")
	})
}

func TestProcessOutlastsAFullDisk(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		t.Brokers.ProduceRecords(&mq.Record{Topic: "events", Key: []byte("k"), Value: []byte("v")})
		counts := harness.Must(table.Open(t.Ctx, t.Client, table.Config[int]{Topic: "counts"}))
		defer counts.Close()
		t.Fill(1)
		time.AfterFunc(2*time.Minute, t.Heal)

		ctx, cancel := context.WithTimeout(t.Ctx, 3*time.Minute)
		defer cancel()
		cfg := table.ProcessConfig{Input: "events", DeliveriesMax: 1, DeadLetters: "dead"}
		require.NoError(t, counts.Process(ctx, cfg, func(_ *mq.Transaction, _ *mq.Record, n *int) error {
			*n++
			return nil
		}))
		require.Equal(t, 1, harness.Must(counts.Get("k")))
		require.Empty(t, t.Records("dead"))
	})
}

// exports returns a queue with one job, and a handler that stores its result and counts its runs.
func exports(t *harness.FullDisks, runs *atomic.Int32) (*mq.Queue, func(context.Context, *mq.Message) error) {
	q := t.Declared(mq.JobQueue("exports"))
	store := harness.Must(results.Open[int, []byte](t.Ctx, t.Client, q, time.Hour))
	require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "report"}))
	return q, store.Handler(func(context.Context, *results.Job[int]) ([]byte, error) {
		runs.Add(1)
		return harness.Noise(200 << 10), nil
	})
}

func TestResultWaitsForSpace(t *testing.T) {
	for name, brokers := range map[string]int{"it is refused": 1, "only its leader takes it": 3} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, brokers, func(t *harness.FullDisks) {
				var runs atomic.Int32
				q, export := exports(t, &runs)
				for _, id := range t.Brokers.IDs() {
					if brokers == 1 || id != t.Brokers.WaitLeader("results.exports", 0) {
						t.Brokers.FillDisk(id)
					}
				}
				time.AfterFunc(3*time.Minute, t.Heal)
				require.Len(t, t.Receive(q, 4*time.Minute, export), 1)
				require.EqualValues(t, 1, runs.Load())
				t.Brokers.WaitQueueEmpty("exports")
			})
		})
	}
}

func TestWaitingResultDelaysNoStop(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		var runs atomic.Int32
		q, export := exports(t, &runs)
		t.Fill(1)
		t.Client.Go(func(ctx context.Context) error { return q.Receive(ctx, export) })
		testwait.Sleep(time.Minute)

		began := time.Now()
		require.NoError(t, t.Client.Shutdown(t.Ctx))
		require.Less(t, time.Since(began), 5*time.Second)
		require.EqualValues(t, 1, runs.Load())
	})
}

// delayRecords returns how many records broker 1 has ever appended to the logs of delayed messages.
func delayRecords(t *harness.FullDisks) (n int64) {
	for _, replica := range t.Cluster.Broker(1).Stats().Replicas {
		if replica.Topic == delay.Topic {
			n += replica.LogEnd
		}
	}
	return n
}

func TestDueMessagesLeaveTheReserveAlone(t *testing.T) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		reminders, mail := t.Declared(mq.JobQueue("reminders")), t.Declared(mq.JobQueue("mail"))
		for _, m := range harness.JobsOfSize(20, 2000) {
			m.Delay = 30 * time.Second
			require.NoError(t, reminders.Send(t.Ctx, m))
		}
		require.NoError(t, mail.Send(t.Ctx, harness.Numbered(100)...))

		t.Fill(1)
		testwait.Sleep(time.Minute)
		before := delayRecords(t)
		testwait.Sleep(3 * time.Minute)
		require.Equal(t, before, delayRecords(t), "refused messages are written again")
		require.Len(t, t.Receive(mail, 10*time.Second, nil), 100)
		t.Brokers.WaitQueueEmpty("mail")
		t.Heal()
		require.Len(t, t.Receive(reminders, time.Minute, nil), 20)
	})
}

// The leader of the timer's partition appends it, and cannot replicate it.
func TestTimerFiresOnceBesideFullFollowers(t *testing.T) {
	for name, replicas := range map[string][]int32{"the log of delays is full too": {1, 2, 3}, "that log has space": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, 3, func(t *harness.FullDisks) {
				spec := mq.TopicSpec{Name: "timers", Assignment: [][]int32{replicas}, Configs: map[string]string{"min.insync.replicas": "2"}}
				require.NoError(t, t.Client.CreateTopic(t.Ctx, spec))
				q := t.Declared(mq.JobQueue("timers"))
				require.NoError(t, q.Send(t.Ctx, &mq.Message{Delay: 2 * time.Minute}))

				t.Fill(replicas[1:]...)
				testwait.Sleep(6 * time.Minute)
				t.Heal()
				require.Len(t, t.Receive(q, time.Minute, nil), 1)
			})
		})
	}
}

// withBacklog sends jobs to a queue on a small disk until it refuses them.
func withBacklog(t *testing.T, partitions int, fn func(t *harness.FullDisks, q *mq.Queue, sent int)) {
	harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
		disk := t.Brokers.Disk(1)
		disk.SetCapacity(disk.Used() + 27<<20)
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "uploads", Partitions: partitions}))
		q := t.Declared(mq.JobQueue("uploads"))
		for sent := 0; ; sent++ {
			if err := q.Send(t.Ctx, &mq.Message{Key: fmt.Append(nil, sent), Value: make([]byte, 100<<10)}); err != nil {
				require.ErrorContains(t, err, "nothing was written, since the disk is full")
				fn(t, q, sent)
				return
			}
		}
	})
}

//ci:race
func TestBacklogLeavesRoomToFinish(t *testing.T) {
	for _, partitions := range []int{1, 8} {
		t.Run(fmt.Sprint(partitions, " partitions"), func(t *testing.T) {
			withBacklog(t, partitions, func(t *harness.FullDisks, q *mq.Queue, sent int) {
				require.InDelta(t, 24<<20, sent*100<<10, 1<<20, "eight ninths of the space")
				require.ErrorContains(t, t.Cluster.Health(), "refuses new jobs")

				receipts := t.Declared(mq.JobQueue("receipts"))
				got := t.Receive(q, time.Minute, func(ctx context.Context, m *mq.Message) error {
					if len(m.Value) == 0 {
						return receipts.Send(ctx, &mq.Message{})
					}
					return q.Send(ctx, &mq.Message{})
				})
				require.Len(t, got, 2*sent, "each job and its follow-up run once")
				require.NoError(t, t.Cluster.Health())
				require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
			})
		})
	}
}

func TestHealthNoticesNewRoomWithoutASend(t *testing.T) {
	withBacklog(t, 1, func(t *harness.FullDisks, _ *mq.Queue, _ int) {
		testwait.Sleep(time.Minute)
		require.Error(t, t.Cluster.Health())
		t.Brokers.Disk(1).SetCapacity(1 << 40)
		_ = t.Cluster.Health() // starts the measurement
		synctest.Wait()
		require.NoError(t, t.Cluster.Health())
	})
}

// The leader has a record that its full followers have refused. After a restart it serves no reads until they have it.
func TestTableOpensOnFullDisks(t *testing.T) {
	for name, size := range map[string]int{"a small record": 20 << 10, "a large record": 700 << 10} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, 3, func(t *harness.FullDisks) {
				require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{
					Name: "prices", Assignment: [][]int32{{1, 2, 3}}, Configs: map[string]string{"cleanup.policy": "compact"},
				}))
				cfg := table.Config[[]byte]{Topic: "prices"}
				prices := harness.Must(table.Open(t.Ctx, t.Client, cfg))
				require.NoError(t, prices.Put(t.Ctx, "tea", []byte("4")))
				t.Fill(2, 3)
				require.Error(t, prices.Put(t.Ctx, "picture", harness.Noise(size)))
				require.NoError(t, prices.Close())
				for _, id := range t.Brokers.IDs() {
					t.Brokers.Kill(id)
				}
				for _, id := range t.Brokers.IDs() {
					require.NoError(t, t.Cluster.Restart(t.Ctx, id))
				}

				ctx, cancel := context.WithTimeout(t.Ctx, time.Minute)
				defer cancel()
				prices, err := table.Open(ctx, t.Client, cfg)
				require.NoError(t, err)
				defer prices.Close()
				require.Equal(t, "4", string(harness.Must(prices.Get("tea"))))
			})
		})
	}
}

func TestFullDiskBlamesWhatFillsIt(t *testing.T) {
	for name, c := range map[string]struct {
		topics, recordsEach int
		want                string
	}{
		"other files":       {1, 0, "is full, but its topics take only 0 of"},
		"a topic":           {1, 80, "is full, and topic t0 has grown"},
		"many small topics": {40, 1, "is full, and topic "},
	} {
		t.Run(name, func(t *testing.T) {
			harness.WithFullDisks(t, 1, func(t *harness.FullDisks) {
				other := harness.Must(t.Brokers.Disk(1).OpenFile("other.log", os.O_RDWR|os.O_CREATE, 0o600))
				defer other.Close()
				require.NoError(t, other.Truncate(100<<20))
				for i := range c.topics * c.recordsEach {
					t.Brokers.ProduceRecords(&mq.Record{Topic: fmt.Sprint("t", i%c.topics), Value: harness.Noise(50 << 10)})
				}

				t.Fill(1)
				testwait.Sleep(time.Minute)
				require.Contains(t, strings.Join(t.Cluster.HealthDetails(), "\n"), c.want)
			})
		})
	}
}
