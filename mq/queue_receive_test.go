package mq_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/client/fetchlimit"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// crashingProgram has a broker and its workers in one process, which the job "poison" ends.
type crashingProgram struct {
	cfg     mq.QueueConfig
	queues  []string // the topic of each queue, and its name
	iterate bool     // it uses Messages
	disk    *vfs.Mem

	mu      sync.Mutex
	starts  []string // the poison's Deliveries
	handled map[string]bool
}

// live runs one life of the process, and returns the dead letters if that has not crashed.
func (p *crashingProgram) live(t *testing.T, first func(t *harness.QueueTest)) (dead []string) {
	harness.InBubble(t, 5*time.Minute, func(ctx context.Context, tt *testing.T) {
		disk := p.disk
		cluster := harness.StartCluster(ctx, tt, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "/data", FS: disk})
		c, err := cluster.Connect(ctx)
		require.NoError(tt, err)
		defer c.Close()
		t := &harness.QueueTest{T: tt, Ctx: ctx, Cluster: cluster, Client: c}
		if first != nil {
			first(t)
		}
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		handle := func(_ context.Context, m *mq.Message) error {
			t.Pass(60 * time.Millisecond)
			p.mu.Lock()
			defer p.mu.Unlock()
			switch {
			case p.disk != disk:
			case string(m.Value) == "poison":
				p.disk, p.starts = disk.CrashClone(rand.New(rand.NewPCG(1, 1))), append(p.starts, fmt.Sprint(m.Deliveries))
				cancel()
			default:
				p.handled[string(m.Value)] = true
			}
			return nil
		}
		var wg sync.WaitGroup
		for _, name := range p.queues {
			p.cfg.Name, p.cfg.Topic = name, name
			q := t.Queue(p.cfg)
			wg.Go(func() {
				if !p.iterate {
					require.NoError(t, q.Receive(ctx, handle))
					return
				}
				for m, err := range q.Messages(ctx) {
					require.NoError(t, err)
					wg.Go(func() { _ = m.Settle(t.Ctx, handle(ctx, m)) })
				}
			})
		}
		wg.Wait()
		if p.disk == disk {
			for _, r := range t.Records("dead") {
				dead = append(dead, string(r.Value)+": "+harness.HeaderText(r, share.LetterReason))
			}
		}
	})
	return dead
}

func TestJobThatEndsTheProcessIsGivenUp(t *testing.T) {
	for name, c := range map[string]struct {
		p      *crashingProgram
		starts string
	}{
		"one handler":  {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 2, InFlightMax: 10}}, "1 2"},
		"one delivery": {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 1, Concurrency: 8, Priorities: 2}}, "1"},
		"ordered":      {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 2, Concurrency: 8, OrderByKey: true}}, "1 2"},
		"Messages":     {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 2, Concurrency: 3}, iterate: true}, "1 2"},
		"durable":      {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 1, Concurrency: 8, DurableLocks: true, LockDuration: time.Second}}, "1"},
		"two queues":   {&crashingProgram{cfg: mq.QueueConfig{DeliveriesMax: 2, Concurrency: 4}, queues: []string{"returns"}}, "1 2"},
	} {
		t.Run(name, func(t *testing.T) {
			const jobs = 30
			p := c.p
			p.cfg = queueseam.Bare(p.cfg) // whose crashes count as deliveries
			p.cfg.DeadLetters, p.queues, p.disk, p.handled = "dead", append(p.queues, "orders"), vfs.NewMem(), map[string]bool{}
			dead := p.live(t, func(t *harness.QueueTest) {
				for _, topic := range p.queues {
					require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: topic, Partitions: 3}))
					q := t.Queue(mq.QueueConfig{Topic: topic, Priorities: p.cfg.Priorities})
					for i := range jobs {
						m := &mq.Message{Key: []byte{byte(i % 10)}, Value: fmt.Append(nil, topic, i), Priority: i % max(p.cfg.Priorities, 1)}
						if i == 11 && topic == "orders" {
							m.Value = []byte("poison")
						}
						require.NoError(t, q.Send(t.Ctx, m))
					}
				}
			})
			crashes := share.CrashesToWait + p.cfg.DeliveriesMax
			for range crashes {
				require.Empty(t, dead)
				dead = p.live(t, nil)
			}
			require.Equal(t, []string{"poison: " + sharepartition.ReasonCrashed}, dead, p.starts)
			require.Len(t, p.starts, crashes)
			require.Equal(t, c.starts, strings.Join(p.starts[share.CrashesToWait:], " "))
			require.Len(t, p.handled, jobs*len(p.queues)-1)
		})
	}
}

func TestForwardingReceiversShareABoundOnFetchedBytes(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		const receivers, size = 12, 900_000
		for range 4 {
			require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, &mq.Message{Value: make([]byte, size)}))
		}

		resume := make(chan struct{})
		received := make(chan []int64, receivers)
		for _, name := range "abcdefghijkl"[:receivers] {
			q := t.Queue(mq.QueueConfig{Name: string(name), Credit: 10, IgnoreSuspects: true})
			go func() {
				var offsets []int64
				for m, err := range q.Messages(t.Ctx) {
					<-resume
					if err != nil || m.Deliveries > 1 {
						break
					}
					offsets = append(offsets, m.Offset)
					if len(offsets) == 4 {
						break
					}
				}
				received <- offsets
			}()
		}

		testwait.Sleep(500 * time.Millisecond)
		held := int(t.Client.UnforwardedBytes())
		close(resume)
		require.InDelta(t, fetchlimit.ClientBytesMax, held, 4*size)
		for range receivers {
			require.Equal(t, []int64{0, 1, 2, 3}, <-received)
		}
		require.Zero(t, t.Client.UnforwardedBytes())
	})
}

func TestJobsThatFailTogetherComeBackApart(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.JobQueue("orders")
		cfg.RetryBackoff = 10 * time.Second
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(40)...))
		failedAt := map[int64]time.Time{}
		waits := map[time.Duration]bool{}
		t.Receive(q, 12*time.Second, func(_ context.Context, m *mq.Message) error {
			if m.Deliveries == 1 {
				failedAt[m.Offset] = time.Now()
				return errors.New("down")
			}
			waits[time.Since(failedAt[m.Offset]).Truncate(mq.SessionTick)] = true
			return nil
		})
		require.Greater(t, len(waits), 5)
		for wait := range waits {
			require.InDelta(t, 9, wait.Seconds(), 1.2)
		}
	})
}

func TestCancelReachesMessagesThatReceiversHold(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		cfg := mq.QueueConfig{InFlightMax: 3, LockDuration: time.Hour, DurableLocks: true, HandlerTimeout: 10 * time.Second}
		q := t.Queue(cfg)
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		release := make(chan struct{})
		defer close(release)
		contexts := make(chan context.Context, 1)
		receiver := t.Start(cfg, func(m *mq.Message) error {
			if m.Offset == 0 {
				contexts <- m.Context()
				<-release
			}
			return nil
		})

		refs := t.Refs(q.Running(t.Ctx))
		_, err := q.CancelListed(t.Ctx, refs["2"], "0-0")
		require.ErrorIs(t, err, mq.ErrInvalidRequest)
		t.Changed(2)(q.CancelListed(t.Ctx, refs["0"], refs["1"], refs["1"], "orders:0-9", "orders:7-0", "other:0-2"))
		require.ErrorIs(t, context.Cause(<-contexts), mq.ErrCancelled)

		t.Elapse(20 * time.Second) // the time limit still ends the first delivery
		require.Zero(t, t.InfoOf(q).Unfinished())
		receiver.Stop()
		require.Equal(t, []string{"0", "2"}, receiver.Take())
	})
}

func TestIdleQueuesCostLittle(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		t, network := t.Watched(mq.ClientConfig{})
		const queues = 24
		goroutines := runtime.NumGoroutine()
		all := t.StartMany(queues)
		time.Sleep(7 * time.Second)
		require.LessOrEqual(t, network.Open.Load(), int64(6))
		require.Less(t, runtime.NumGoroutine()-goroutines, 5*queues+50)

		writes := network.Writes.Load()
		time.Sleep(50 * time.Second) // longer than the members' sessions, and than a lock
		require.Less(t, network.Writes.Load()-writes, int64(50*6), "a ping a second on each connection, and the renewals")
		info, err := all[7].Info(t.Ctx)
		require.NoError(t, err)
		require.Equal(t, 1, info.Receivers)

		for _, l := range all[:queues/2] {
			t.SendValue(l, "block")
		}
		for _, l := range all[queues/2:] {
			t.SendValue(l, "a")
			require.Equal(t, []string{"a/1"}, l.After(time.Millisecond), "neither a long poll nor a handler is in its way")
		}
		require.Equal(t, []string{"block/1"}, all[0].After(2*harness.LockDuration), "its lock counts from the end of the wait, and is renewed")

		for _, l := range all {
			require.NoError(t, l.Close())
		}
		synctest.Wait()
		require.Equal(t, int64(3), network.Open.Load(), "for metadata, for sends and for administrative changes")
		require.Zero(t, t.Client.Metadata().View().Topics.Len())
	})
}

func TestTrafficDoesNotGrowWithTopics(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		t, network := t.Watched(mq.ClientConfig{})
		lasting, err := t.Client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		var costs []int64
		for i := range 24 {
			name, before := fmt.Sprintf("%0200d", i), network.Bytes.Load()
			l := t.ListenOn(mq.QueueConfig{Name: name, Topic: name})
			require.NoError(t, lasting.SendSync(t.Ctx, &mq.Record{Topic: name, Value: []byte("a")}))
			require.Equal(t, []string{"a/1"}, l.After(time.Millisecond))
			if i%2 == 0 { // the others stay open
				asking, cancel := context.WithTimeout(t.Ctx, time.Millisecond)
				_, err = t.Client.Request(asking, name, &mq.Message{})
				cancel()
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NoError(t, l.Close())
				require.NoError(t, t.Client.DeleteTopics(t.Ctx, name))
			}
			costs = append(costs, network.Bytes.Load()-before)
		}
		require.Less(t, costs[22]+costs[23], (costs[4]+costs[5])*11/10)
		time.Sleep(6 * time.Second)
		require.Equal(t, 12, t.Client.Metadata().View().Topics.Len())
		require.Equal(t, 12, lasting.TopicCount())
	})
}

// The first delivery loses its leader after a renewal, the second its connection, and the last its leader again. The
// receiver is of a kind that reclaims no lock.
func TestQueueDurableLocks(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		q := t.Queue(queueseam.Bare(mq.QueueConfig{DurableLocks: true, DeliveriesMax: 3, DeadLetters: "dead", Concurrency: 2, IgnoreSuspects: true}))
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		var working sync.Mutex
		got := t.Receive(q, 20*time.Second, func(ctx context.Context, m *mq.Message) error {
			require.True(t, working.TryLock(), "two handlers have the message")
			id := t.Cluster.Leader("orders", 0)
			t.Pass(harness.LockDuration / 2)
			if m.Deliveries == 2 {
				m.BreakConnection()
			} else {
				require.NoError(t, t.Cluster.Kill(id))
				defer func() { require.NoError(t, t.Cluster.Restart(t.Ctx, id)) }()
			}
			<-ctx.Done()
			t.Pass(harness.LockDuration / 2)
			working.Unlock()
			return nil
		})
		require.Equal(t, []string{"0/1", "0/2", "0/3"}, got)
		require.Len(t, t.Records("dead"), 1)
	})
}

func TestQueueFetchesAheadByThePaceOfItsHandlers(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{LockDuration: time.Minute})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3000)...))
		n, most := 0, 0
		t.Receive(q, 3*time.Second, func(ctx context.Context, m *mq.Message) error {
			n++
			if n > 2000 {
				_ = retry.Sleep(ctx, 400*time.Millisecond)
			}
			prefetched := m.PrefetchedBySession()
			most = max(most, prefetched)
			if n > 2000 && ctx.Err() == nil {
				require.Zero(t, prefetched, "a handler that has turned slow keeps nothing")
			}
			return nil
		})
		require.Greater(t, most, 400)
		require.Greater(t, n, 2002)
	})
}

func TestQueueHandlerTimeout(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		never := make(chan struct{})
		defer close(never)
		q := t.Queue(mq.QueueConfig{HandlerTimeout: time.Second, DeliveriesMax: 1, DeadLetters: "dead"})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		got := t.Receive(q, 9*time.Second, func(ctx context.Context, m *mq.Message) error {
			switch m.Offset {
			case 0:
				<-ctx.Done()
				require.ErrorIs(t, ctx.Err(), context.DeadlineExceeded)
				return errors.New("signal: killed")
			case 1:
				<-never
			}
			return nil
		})
		require.Equal(t, strings.Fields("0/1 1/1 2/1"), got)
		letters := t.Records("dead")
		require.Len(t, letters, 2)
		require.Equal(t, "QueueConfig.HandlerTimeout has passed: signal: killed", harness.HeaderText(letters[0], share.LetterReason))
		require.Equal(t, mq.ErrHandlerTimeout.Error(), harness.HeaderText(letters[1], share.LetterReason))
	})
}

func TestQueuePostpone(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{DeliveriesMax: 1})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(1)...))
		got := t.Receive(q, 3*harness.LockDuration+time.Second, func(context.Context, *mq.Message) error {
			return mq.Postpone(harness.LockDuration)
		})
		require.Equal(t, strings.Fields("0/1 0/1 0/1 0/1"), got)
		require.Empty(t, t.Receive(q, time.Second, nil), "a broker's wait outlasts the receiver")
	})
}

func TestQueueDeliverAt(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q, at := t.Queue(mq.QueueConfig{}), time.Now().Add(3*time.Second)
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: []byte("later"), DeliverAt: at}, &mq.Message{Value: []byte("past"), DeliverAt: time.Unix(-5, 0)}))
		records, err := q.RecordsOf(t.Ctx, []*mq.Message{{Value: []byte("skewed"), DeliverAt: at}})
		require.NoError(t, err)
		skewed := records[0]
		copy(skewed.Headers[len(skewed.Headers)-2].Value, "0000000003600000") // the sender's clock is an hour behind
		require.NoError(t, q.Producer().SendSync(t.Ctx, skewed))
		require.Equal(t, []string{"past/1"}, t.Receive(q, time.Until(at), nil))
		require.ElementsMatch(t, strings.Fields("later/1 skewed/1"), t.Receive(q, time.Second, nil))
	})
}

func TestQueueLimitsBeyondKafkas(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(1)...))
		for _, c := range []struct{ limit, want int }{{1, 1}, {40, 40}, {-1, 60}, {3, 3}} {
			require.NoError(t, t.Queue(mq.QueueConfig{}).Send(t.Ctx, harness.Numbered(harness.Btoi(c.limit != 1))...))
			q := t.Queue(mq.QueueConfig{DeliveriesMax: c.limit, LockDuration: 6 * time.Hour})
			require.Len(t, t.Receive(q, time.Second, func(_ context.Context, m *mq.Message) error {
				require.Equal(t, 6*time.Hour, m.LockDuration())
				if m.Deliveries == 60 {
					return nil
				}
				return mq.RetryAfter(0, nil)
			}), c.want)
		}
	})
}
