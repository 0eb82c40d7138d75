//go:build integration

package queue_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/beat"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// Each job ends before its receiver can learn of a cancellation, and has then sent the next one.
func TestCancelKeyEndsAChainOfShortJobs(t *testing.T) {
	chains := map[string]func(m *mq.Message) []*mq.Message{
		"plain":          func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key}} },
		"named":          func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key, ID: "next", Replace: true}} },
		"other priority": func(m *mq.Message) []*mq.Message { return []*mq.Message{{Key: m.Key, Priority: 1 - m.Priority}} },
		"with a schedule": func(m *mq.Message) []*mq.Message {
			return []*mq.Message{{Key: m.Key, ID: string(m.Key), Repeat: &mq.Schedule{Every: time.Minute}}, {Key: m.Key}}
		},
	}
	for name, successors := range chains {
		for _, work := range []time.Duration{20 * time.Millisecond, 300 * time.Millisecond} {
			t.Run(fmt.Sprint(name, "/", work), func(t *testing.T) {
				cfg := mq.JobQueue("orders")
				cfg.Priorities = 2
				withSchedules(t, cfg, func(s *timerService) {
					s.receive(func(ctx context.Context, m *mq.Message) error {
						testwait.Sleep(work)
						return s.q.Send(ctx, successors(m)...)
					})
					s.send(keyedJob("first", "A"))
					testwait.Sleep(time.Second + work/2)

					harness.Must(s.q.CancelKey(s.Context(), "A"))
					require.NotEmpty(s, s.runs.Take())
					s.send(keyedJob("other", "B"))
					testwait.Sleep(work / 2)
					require.Len(s, s.runs.Take(), 1, "deliveries go on at once")
					harness.Must(s.q.CancelKey(s.Context(), "B"))
					s.runs.Take()

					testwait.Sleep(10 * time.Second)
					require.Empty(s, s.runs.Take())
					require.Empty(s, messagesOf(s, s.q.FindKey(s.Context(), "A")))
				})
			})
		}
	}
}

func TestCancelEndsAChainOfShortJobs(t *testing.T) {
	for _, named := range []bool{false, true} {
		withSchedules(t, mq.JobQueue("orders"), func(s *timerService) {
			const work = 300 * time.Millisecond
			s.receive(func(ctx context.Context, m *mq.Message) error {
				if m.ID == "" {
					return nil
				}
				testwait.Sleep(work)
				return s.q.Send(ctx, &mq.Message{ID: m.ID, Replace: named})
			})
			s.send(&mq.Message{ID: "pages"})
			testwait.Sleep(time.Second)

			harness.Must(s.q.Cancel(s.Context(), "pages"))
			s.runs.Take()
			s.send(&mq.Message{})
			testwait.Sleep(work)
			require.Len(s, s.runs.Take(), 1, "deliveries go on at once")
			testwait.Sleep(10 * time.Second)
			require.Empty(s, s.runs.Take())
		})
	}
}

func TestCancelKeyReturnsWhileASenderGoesOn(t *testing.T) {
	withSchedules(t, mq.JobQueue("orders"), func(s *timerService) {
		s.receive(func(context.Context, *mq.Message) error {
			testwait.Sleep(100 * time.Millisecond)
			return nil
		})
		s.send(manyOfKeys(100, "A")...)
		s.client.Go(func(ctx context.Context) error {
			for s.q.Send(ctx, keyedJob("later", "A")) == nil {
				testwait.Sleep(20 * time.Millisecond)
			}
			return nil
		})

		ctx, cancel := context.WithTimeout(s.Context(), 30*time.Second)
		defer cancel()
		if _, err := s.q.CancelKey(ctx, "A"); err != nil { // a whole pass may fit between two sends
			require.ErrorIs(s, err, mq.ErrStillActive)
		}
		s.runs.Take()
		testwait.Sleep(time.Second)
		runs := s.runs.Take()
		require.NotEmpty(s, runs)
		for _, run := range runs {
			require.Contains(s, run, "later")
		}
	})
}

var cancellingCalls = map[string]func(*mq.Queue, context.Context, string) (int, error){
	"Cancel":    (*mq.Queue).Cancel,
	"CancelKey": (*mq.Queue).CancelKey,
}

// A hold is only in its leader's memory. It begins about half a second into the call, and the fault comes around then.
func TestChainIsCancelledWhileItsLeaderChanges(t *testing.T) {
	faults := map[string]func(*mqtest.Cluster){
		"kill":    func(c *mqtest.Cluster) { c.Kill(c.Leader("orders", 0)) },
		"move":    (*mqtest.Cluster).MoveAllLeaders,
		"isolate": func(c *mqtest.Cluster) { c.Isolate(c.Leader("orders", 0)) },
	}
	for callName, call := range cancellingCalls {
		for faultName, fault := range faults {
			for _, seed := range sim.Seeds(t, "0-1", "0") {
				t.Run(fmt.Sprint(callName, "/", faultName, "/", seed), func(t *testing.T) {
					withChains(t, seed%2 == 1, func(t *chainTest) {
						var startsBefore int64
						var cancelling sync.WaitGroup
						cancelling.Go(func() {
							_, err := call(t.q, t.Context(), "A")
							assert.NoError(t, err)
							startsBefore = t.starts["A"].Load()
						})
						testwait.Sleep(time.Duration(400+rand.New(rand.NewPCG(seed, 11)).IntN(450)) * time.Millisecond)
						fault(t.cluster)
						cancelling.Wait()

						testwait.Sleep(40 * time.Second)
						others := t.starts["B"].Load()
						testwait.Sleep(5 * time.Second)
						require.Greater(t, t.starts["B"].Load(), others)
						require.Equal(t, startsBefore, t.starts["A"].Load())
						require.Empty(t, messagesOf(t, t.q.FindKey(t.Context(), "A")))
					})
				})
			}
		}
	}
}

// chainTest has three brokers, and a worker that runs the chains "A" and "B". Their names are their keys and their IDs.
type chainTest struct {
	*testing.T
	cluster *mqtest.Cluster
	q       *mq.Queue // of another client
	starts  map[string]*atomic.Int64
}

func withChains(t *testing.T, named bool, test func(*chainTest)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		memnet.Attach(memnet.Of(cluster.Network), (*beat.Hurry)(nil)) // or the worker would learn of a cancellation at once
		cluster.CreateTopic("orders", 1)
		cfg := mq.JobQueue("orders")
		cfg.Concurrency = 4
		worker := cluster.Connect()
		q := harness.Must(worker.NewQueue(cfg))

		work := map[string]time.Duration{"A": 300 * time.Millisecond, "B": 4 * time.Second}
		starts := map[string]*atomic.Int64{"A": {}, "B": {}}
		worker.Go(func(ctx context.Context) error {
			return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
				starts[m.ID].Add(1)
				testwait.Sleep(work[m.ID])
				return q.Send(ctx, &mq.Message{ID: m.ID, Key: m.Key, Replace: named})
			})
		})
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "A", Key: []byte("A")}, &mq.Message{ID: "B", Key: []byte("B")}))
		delayReplication(cluster, time.Millisecond)
		testwait.Sleep(5 * time.Second)
		test(&chainTest{t, cluster, harness.Must(cluster.Connect().NewQueue(cfg)), starts})
	})
}

// The successor's write is refused for a while, as during a change of leader, and the cancellation comes meanwhile.
func TestCancelAwaitsASuccessorThatIsOnItsWay(t *testing.T) {
	for name, call := range cancellingCalls {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1})
				worker := cluster.Connect()
				q := harness.Must(worker.NewQueue(mq.JobQueue("orders")))
				require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "A", Key: []byte("A")}))

				refusal := cluster.Inject(kmsg.Produce, mqtest.Fault{Err: mq.ErrNotLeaderOrFollower, Topic: "orders", Times: mqtest.Always})
				var starts atomic.Int64
				worker.Go(func(ctx context.Context) error {
					return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
						if starts.Add(1) > 1 {
							return nil
						}
						return q.Send(ctx, &mq.Message{ID: m.ID, Key: m.Key})
					})
				})
				testwait.Sleep(time.Second)
				time.AfterFunc(20*time.Second, refusal.Remove)

				harness.Must(call(harness.Must(cluster.Connect().NewQueue(mq.JobQueue("orders"))), t.Context(), "A"))
				startsBefore := starts.Load()
				testwait.Sleep(time.Minute)
				require.Equal(t, startsBefore, starts.Load())
			})
		})
	}
}

// remoteTest has a worker and a service, each with its own link to one broker.
type remoteTest struct {
	*harness.QueueTest
	network         *zk.MemoryNetwork
	workerClient    *mq.Client
	worker, service *mq.Queue
	starts          atomic.Int64
}

func withRemoteClients(t *testing.T, cfg mq.QueueConfig, test func(*remoteTest)) {
	harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		r := &remoteTest{network: zk.NewMemoryNetwork()}
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: r.network})
		r.workerClient = harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Network: r.network.Host("worker")}))
		defer r.workerClient.Close()
		client := harness.Must(cluster.ConnectWith(ctx, mq.ClientConfig{Network: r.network.Host("service")}))
		defer client.Close()
		r.QueueTest = &harness.QueueTest{T: t, Ctx: ctx, Cluster: cluster, Client: client}
		r.worker = harness.Must(r.workerClient.NewQueue(cfg))
		r.service = harness.Must(client.NewQueue(cfg))
		test(r)
	})
}

func (r *remoteTest) work(handle func(context.Context, *mq.Message) error) {
	r.workerClient.Go(func(ctx context.Context) error {
		return r.worker.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
			r.starts.Add(1)
			return handle(ctx, m)
		})
	})
}

func untilDone(_ context.Context, m *mq.Message) error { return untilInterrupted(m) }

func TestConcurrentCancellationsOverlap(t *testing.T) {
	const jobs = 40
	cfg := mq.JobQueue("orders")
	cfg.Concurrency = jobs
	withRemoteClients(t, cfg, func(r *remoteTest) {
		r.work(untilDone)
		for i := range jobs {
			require.NoError(r, r.service.Send(r.Ctx, &mq.Message{ID: fmt.Sprint(i), Key: fmt.Append(nil, i)}))
		}
		r.Elapse(5 * time.Second)

		began := time.Now()
		var calls sync.WaitGroup
		for i := range jobs {
			calls.Go(func() {
				r.Pass(time.Duration(i) * 25 * time.Millisecond)
				n, err := cancellingCalls[[]string{"Cancel", "CancelKey"}[i%2]](r.service, r.Ctx, fmt.Sprint(i))
				assert.NoError(r, err)
				assert.Equal(r, 1, n)
			})
		}
		r.Pass(700 * time.Millisecond)
		require.NoError(r, harness.LastErrorOf(r.Queue(mq.JobQueue("mail")).Find(r.Ctx, "other")))
		require.Less(r, time.Since(began), 800*time.Millisecond)
		calls.Wait()
		require.Less(r, time.Since(began), 3*time.Second)
	})
}

func TestCancellationAwaitsAWorkerThatIsCutOff(t *testing.T) {
	for name, call := range cancellingCalls {
		for _, c := range []struct {
			name         string
			lock, outage time.Duration
			durable      bool
			want         error
		}{
			{name: "stall", outage: 4 * time.Second},
			{name: "default lock", outage: time.Minute},
			{name: "durable lock", outage: time.Minute, durable: true},
			{name: "long lock", lock: 10 * time.Minute, outage: time.Minute, want: mq.ErrStillActive},
		} {
			t.Run(name+"/"+c.name, func(t *testing.T) {
				cfg := mq.JobQueue("orders")
				cfg.LockDuration = c.lock
				cfg.DurableLocks = c.durable
				withRemoteClients(t, cfg, func(r *remoteTest) {
					next := &mq.Message{ID: "A", Key: []byte("A"), Delay: time.Second}
					r.work(func(ctx context.Context, _ *mq.Message) error {
						r.Pass(2 * time.Second)
						return r.worker.Send(ctx, next)
					})
					require.NoError(r, r.worker.Send(r.Ctx, next)) // so its next Send reaches the producer's buffer
					r.Elapse(2 * time.Second)
					r.network.Partition("worker", "mq-1")
					time.AfterFunc(c.outage, r.network.Heal)

					began := time.Now()
					n, err := call(r.service, r.Ctx, "A")
					require.ErrorIs(r, err, c.want)
					require.Positive(r, n)
					require.Less(r, time.Since(began), 46*time.Second)
					wantStarts := int64(1)
					if c.want != nil { // the worker keeps its lock, so its successor runs until the next call
						require.ErrorContains(r, err, "orders:0-0")
						r.Elapse(30 * time.Second)
						harness.Must(call(r.service, r.Ctx, "A"))
						wantStarts = r.starts.Load()
					}
					r.Elapse(2 * time.Minute)
					require.Equal(r, wantStarts, r.starts.Load())
				})
			})
		}
	}
}

// No member keeps the queue's partition running, so each of the call's requests starts it anew.
func TestCancellationOutlastsTheLockOfAWorkerThatHasGone(t *testing.T) {
	for _, durable := range []bool{false, true} {
		cfg := mq.JobQueue("orders")
		cfg.DurableLocks = durable
		withRemoteClients(t, cfg, func(r *remoteTest) {
			r.work(untilDone)
			require.NoError(r, r.service.Send(r.Ctx, &mq.Message{ID: "A"}))
			r.Elapse(15 * time.Second)
			r.network.Partition("worker", "mq-1")
			r.RestartBroker()
			r.Changed(1)(r.service.Cancel(r.Ctx, "A"))
			require.Empty(r, messagesOf(r, r.service.Find(r.Ctx, "A")))
		})
	}
}

// Over a slow link, a chain outruns each search, and its finished jobs leave the log between two passes.
func TestCancellationOverASlowLinkIsCompleteOrFails(t *testing.T) {
	for name, call := range cancellingCalls {
		for _, delay := range []time.Duration{0, time.Second, 7 * time.Second} {
			t.Run(fmt.Sprint(name, "/", delay), func(t *testing.T) {
				withRemoteClients(t, mq.JobQueue("orders"), func(r *remoteTest) {
					next := &mq.Message{ID: "A", Key: []byte("A"), Delay: delay}
					r.work(func(ctx context.Context, _ *mq.Message) error {
						r.Pass(300 * time.Millisecond)
						return r.worker.Send(ctx, next)
					})
					require.NoError(r, r.service.Send(r.Ctx, next))
					r.Elapse(5 * time.Second)
					r.network.Delay("service", "mq-1", 1500*time.Millisecond)
					r.network.Delay("mq-1", "service", 1500*time.Millisecond)

					_, err := call(r.service, r.Ctx, "A")
					r.network.Heal()
					if errors.Is(err, mq.ErrStillActive) {
						_, err = call(r.service, r.Ctx, "A")
					}
					if !errors.Is(err, mq.ErrNoMessage) {
						require.NoError(r, err)
					}
					before := r.starts.Load()
					r.Elapse(time.Minute)
					require.Equal(r, before, r.starts.Load())
				})
			})
		}
	}
}

func TestCancellationFailsWhileMessagesKeepArriving(t *testing.T) {
	for name, call := range cancellingCalls {
		t.Run(name, func(t *testing.T) {
			withRemoteClients(t, mq.JobQueue("orders"), func(r *remoteTest) {
				require.NoError(r, r.service.Send(r.Ctx, &mq.Message{ID: "A", Key: []byte("A"), Value: []byte("early")}))
				r.workerClient.Go(func(ctx context.Context) error {
					for r.worker.Send(ctx, &mq.Message{ID: "A", Key: []byte("A")}) == nil {
						_ = retry.Sleep(ctx, 50*time.Millisecond)
					}
					return nil
				})
				r.network.Delay("service", "mq-1", 100*time.Millisecond)
				_, err := call(r.service, r.Ctx, "A")
				require.ErrorIs(r, err, mq.ErrStillActive)
				require.ErrorContains(r, err, "keep arriving")
				require.NotContains(r, r.Refs(r.service.Waiting(r.Ctx)), "early")
			})
		})
	}
}

// An ordinary job is redelivered 5 s after its worker's connection has ended. That worker may still be running it.
func TestCancellationAwaitsAWorkerWhoseConnectionHasEnded(t *testing.T) {
	for _, cancelsFirst := range []bool{false, true} {
		withRemoteClients(t, mq.JobQueue("orders"), func(r *remoteTest) {
			next := &mq.Message{ID: "A", Delay: time.Second}
			r.work(func(ctx context.Context, _ *mq.Message) error {
				r.Pass(15 * time.Second)
				return r.worker.Send(ctx, next)
			})
			require.NoError(r, r.service.Send(r.Ctx, next))
			r.Elapse(12 * time.Second)
			r.network.Partition("worker", "mq-1")
			time.AfterFunc(15*time.Second, r.network.Heal)

			var restart sync.WaitGroup
			restart.Go(func() {
				r.Pass(time.Second)
				r.RestartBroker()
			})
			if !cancelsFirst {
				restart.Wait()
			}
			harness.Must(r.service.Cancel(r.Ctx, "A"))
			restart.Wait()
			r.Elapse(2 * time.Minute)
			require.EqualValues(r, 1, r.starts.Load())
		})
	}
}

func TestCancellationAwaitsTheFirstWorkerOfARedeliveredJob(t *testing.T) {
	for name, call := range cancellingCalls {
		t.Run(name, func(t *testing.T) {
			withRemoteClients(t, mq.JobQueue("orders"), func(r *remoteTest) {
				next := &mq.Message{ID: "A", Key: []byte("A"), Delay: time.Second}
				r.work(func(ctx context.Context, _ *mq.Message) error {
					r.Pass(12 * time.Second)
					return r.worker.Send(ctx, next)
				})
				require.NoError(r, r.worker.Send(r.Ctx, next))
				r.Elapse(2 * time.Second)
				r.network.Partition("worker", "mq-1")
				time.AfterFunc(20*time.Second, r.network.Heal)
				r.RestartBroker()

				redelivered := make(chan struct{}, 100)
				r.Client.Go(func(ctx context.Context) error {
					return r.service.Receive(ctx, func(_ context.Context, m *mq.Message) error {
						redelivered <- struct{}{}
						return untilInterrupted(m)
					})
				})
				<-redelivered
				harness.Must(call(r.service, r.Ctx, "A"))
				before := r.starts.Load() + int64(len(redelivered))
				r.Elapse(2 * time.Minute)
				require.Equal(r, before, r.starts.Load()+int64(len(redelivered)))
			})
		})
	}
}

// Other callers' messages share the batches and the sequence with the successor of a handler that loses its lock.
func TestLostLockWithdrawsOnlyItsHandlersMessages(t *testing.T) {
	for _, c := range []struct {
		name               string
		successorAt, other time.Duration // since the job's start; the worker is cut off at 1 s
		want               []string
	}{
		{"both are in doubt", 2 * time.Second, 3 * time.Second, []string{"job", "successor", "other", "later"}},
		{"the other is first", 3 * time.Second, 2 * time.Second, []string{"job", "other", "later"}},
		{"neither is sent", 25 * time.Second, 24 * time.Second, []string{"job", "other", "later"}},
		{"the other comes late", 2 * time.Second, 55 * time.Second, []string{"job", "other", "later"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withRemoteClients(t, mq.JobQueue("orders"), func(r *remoteTest) {
				var mu sync.Mutex
				var ran []string
				r.work(func(ctx context.Context, m *mq.Message) error {
					mu.Lock()
					if m.ID != "job" || len(ran) == 0 {
						ran = append(ran, m.ID)
					}
					mu.Unlock()
					if r.starts.Load() > 1 {
						return nil
					}
					r.Pass(c.successorAt)
					return r.worker.Send(ctx, &mq.Message{ID: "successor"})
				})
				require.NoError(r, r.worker.Send(r.Ctx, &mq.Message{ID: "job"}))
				r.Pass(time.Second)
				r.network.Partition("worker", "mq-1")
				time.AfterFunc(time.Minute, r.network.Heal)
				r.Pass(c.other - time.Second)
				require.NoError(r, r.worker.Send(r.Ctx, &mq.Message{ID: "other"}))
				require.NoError(r, r.worker.Send(r.Ctx, &mq.Message{ID: "later"}))
				r.Elapse(time.Minute)

				mu.Lock()
				defer mu.Unlock()
				require.ElementsMatch(r, c.want, ran)
			})
		})
	}
}
