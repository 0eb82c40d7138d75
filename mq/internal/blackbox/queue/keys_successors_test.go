//go:build integration

package queue_test

import (
	"context"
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
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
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
		harness.Must(s.q.CancelKey(ctx, "A"))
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
				time.AfterFunc(500*time.Millisecond, refusal.Remove)

				harness.Must(call(harness.Must(cluster.Connect().NewQueue(mq.JobQueue("orders"))), t.Context(), "A"))
				startsBefore := starts.Load()
				testwait.Sleep(time.Minute)
				require.Equal(t, startsBefore, starts.Load())
			})
		})
	}
}
