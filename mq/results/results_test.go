package results_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/table"
	"github.com/vivarium-go/vivarium/mq/typed"
)

const keep = time.Hour

type (
	job     = results.Job[int]
	record  = results.Record[int, string]
	handler = func(context.Context, *job) (string, error)
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// process is a client with the queue "exports" and its store.
type process struct {
	*testing.T
	*results.Store[int, string]
	host   string
	client *mq.Client
	queue  *mq.Queue
}

func openProcess(t *testing.T, client *mq.Client) *process {
	t.Cleanup(func() { _ = client.Close() })
	cfg := mq.JobQueue("exports")
	cfg.Concurrency = 8
	queue := must(client.NewQueue(cfg))
	store, err := results.Open[int, string](t.Context(), client, queue, keep)
	require.NoError(t, err)
	return &process{T: t, Store: store, client: client, queue: queue}
}

type cluster struct {
	*mqtest.Cluster
	t         *testing.T
	processes int
}

func withCluster(t *testing.T, brokers int, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, &cluster{Cluster: mqtest.Start(t, mq.ClusterConfig{Brokers: brokers, Servers: 1}), t: t})
	})
}

// start starts a process on a host of its own.
func (c *cluster) start() *process {
	c.processes++
	host := fmt.Sprint("service-", c.processes)
	cfg := mq.ClientConfig{ClientID: host, Network: c.Network.Host(host), Logger: new(testlog.Buffer).Logger()}
	p := openProcess(c.t, must(c.ConnectWith(c.t.Context(), cfg)))
	p.host = host
	return p
}

// kill ends a process without a word to the brokers.
func (c *cluster) kill(p *process) {
	c.Network.Isolate(p.host)
	for _, id := range c.IDs() {
		c.Network.Reset(p.host, mqtest.Host(id))
	}
	_ = p.client.Close()
}

func (p *process) work(handle handler) *process {
	p.client.Go(func(ctx context.Context) error { return p.queue.Receive(ctx, p.Handler(handle)) })
	return p
}

func (p *process) send(messages ...*mq.Message) {
	require.NoError(p, p.queue.Send(p.Context(), messages...))
}
func (p *process) get(id string) record  { return must(p.Get(p.Context(), id)) }
func (p *process) wait(id string) record { return must(p.Wait(p.Context(), id)) }
func (p *process) unfinished() int64     { return must(p.queue.Info(p.Context())).Unfinished() }

func (p *process) requireNoJob(id string) {
	p.Helper()
	_, err := p.Get(p.Context(), id)
	require.ErrorIs(p, err, mq.ErrNoMessage)
}

func (p *process) rows() (n int) {
	rows := must(table.Open(p.Context(), p.client, table.Config[[]byte]{Topic: "results.exports", Codec: typed.Bytes{}}))
	defer rows.Close()
	for range rows.List("") {
		n++
	}
	return n
}

func done(result string) record { return record{State: results.StateDone, Result: result} }

func returning(result string) handler {
	return func(context.Context, *job) (string, error) { return result, nil }
}

func hang(ctx context.Context, _ *job) (string, error) {
	<-ctx.Done()
	return "", ctx.Err()
}

func TestWaitInAnotherProcess(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		returned := make(chan time.Time, 1)
		c.start().work(func(ctx context.Context, _ *job) (string, error) {
			err := retry.Sleep(ctx, 10500*time.Millisecond)
			returned <- time.Now()
			return "7 pages", err
		})
		caller := c.start()
		caller.send(&mq.Message{ID: "e1"})
		require.Equal(t, done("7 pages"), caller.wait("e1"))
		require.Less(t, time.Since(<-returned), 100*time.Millisecond)
		require.Equal(t, done("7 pages"), c.start().get("e1"))
	})
}

func TestResultOutlastsARestartAndExpires(t *testing.T) {
	address := "file:" + t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		p := openProcess(t, must(mq.Open(t.Context(), address))).work(returning("7 pages"))
		p.send(&mq.Message{ID: "e1"})
		p.wait("e1")
		stored := time.Now()
		testwait.Until(t, "the job is accepted", func() bool { return p.unfinished() == 0 })
		require.NoError(t, p.client.Close())
		_, err := p.Get(t.Context(), "e2")
		require.ErrorIs(t, err, mq.ErrClosed)

		p = openProcess(t, must(mq.Open(t.Context(), address)))
		testwait.Sleep(keep - time.Since(stored))
		require.Equal(t, done("7 pages"), p.get("e1"))
		testwait.Sleep(2 * time.Second)
		p.requireNoJob("e1")
	})
}

// stepper is a job of 40 steps, which counts the runs of each.
type stepper struct {
	runs    [41]atomic.Int32
	resumed atomic.Int32 // the progress with which the last delivery began
}

func (s *stepper) run(ctx context.Context, j *job) (string, error) {
	s.resumed.Store(int32(j.Progress))
	for step := j.Progress + 1; step <= 40; step++ {
		s.runs[step].Add(1)
		if err := errors.Join(retry.Sleep(ctx, time.Second), j.Save(ctx, step)); err != nil {
			return "", err
		}
	}
	return "40 steps", nil
}

func TestRedeliveryStartsFromTheProgress(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		var s stepper
		first, caller := c.start().work(s.run), c.start()
		caller.send(&mq.Message{ID: "e1"})
		testwait.Within(t, time.Minute, "step 23 is saved", func() bool { return caller.get("e1").Progress == 23 })
		require.Equal(t, mq.StateRunning, caller.get("e1").State)
		c.kill(first)

		c.start().work(s.run)
		require.Equal(t, done("40 steps"), caller.wait("e1"))
		require.EqualValues(t, 23, s.resumed.Load())
		for step := 1; step <= 40; step++ {
			require.True(t, s.runs[step].Load() == 1 || (step == 24 && s.runs[step].Load() == 2), "step %d", step)
		}
		testwait.Sleep(time.Second)
		require.Equal(t, 1, caller.rows(), "the progress is deleted")
	})
}

func TestResultSparesOnlyARedelivery(t *testing.T) {
	for _, replace := range []bool{false, true} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			var runs atomic.Int32
			count := func(context.Context, *job) (string, error) { return fmt.Sprint("run ", runs.Add(1)), nil }
			first, caller := c.start(), c.start()
			first.client.Go(func(ctx context.Context) error {
				return first.queue.Receive(ctx, func(ctx context.Context, m *mq.Message) error {
					assert.NoError(t, first.Handler(count)(ctx, m))
					_, err := hang(ctx, nil) // instead of the verdict
					return err
				})
			})
			caller.send(&mq.Message{ID: "e1", Replace: replace})
			caller.wait("e1")
			testwait.Sleep(time.Second)
			c.kill(first)
			require.EqualValues(t, 1, caller.unfinished())

			c.start().work(count)
			testwait.Sleep(time.Minute)
			require.Zero(t, caller.unfinished())
			require.EqualValues(t, 1, runs.Load())

			caller.send(&mq.Message{ID: "e1", Replace: replace})
			testwait.Sleep(time.Second)
			require.Zero(t, caller.unfinished())
			require.Equal(t, done("run 2"), caller.get("e1"))
		})
	}
}

func TestCutOffWorkerCannotHideTheResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		back, saved := make(chan struct{}), make(chan error)
		first := c.start().work(func(ctx context.Context, j *job) (string, error) {
			assert.NoError(t, j.Save(ctx, 5))
			<-back
			saved <- j.Save(context.Background(), 6)
			return "late", nil
		})
		caller := c.start()
		caller.send(&mq.Message{ID: "e1"})
		testwait.Sleep(time.Second)
		c.Network.Partition(first.host, mqtest.Host(1))
		c.start().work(func(_ context.Context, j *job) (string, error) { return fmt.Sprint("from step ", j.Progress), nil })
		require.Equal(t, done("from step 5"), caller.wait("e1"))

		c.Network.Heal()
		close(back)
		require.NoError(t, <-saved)
		testwait.Sleep(time.Second)
		require.Equal(t, done("from step 5"), caller.get("e1"))
		testwait.Sleep(keep + time.Minute)
		require.Zero(t, caller.rows())
	})
}

func TestWaitSeesAnExpiryAndACancellation(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		require.NoError(t, p.queue.Declare(t.Context()))
		sent := time.Now()
		p.send(&mq.Message{ID: "expires", TTL: 10 * time.Second})
		require.Equal(t, record{State: mq.StateDead, Reason: "Time to live exceeded."}, p.wait("expires"))
		require.Less(t, time.Since(sent), 16*time.Second)

		require.Equal(t, 1, must(p.queue.Redrive(t.Context())))
		require.Equal(t, mq.StateReady, p.get("expires").State)
		c.start().work(func(ctx context.Context, j *job) (string, error) {
			if j.Message.ID == "cancelled" {
				assert.NoError(t, j.Save(ctx, 1))
				time.Sleep(time.Minute) // it ignores its context
			}
			return "redriven", nil
		})
		require.Equal(t, done("redriven"), p.wait("expires"))

		sent = time.Now()
		p.send(&mq.Message{ID: "cancelled"})
		time.AfterFunc(5*time.Second, func() { assert.Equal(t, 1, must(p.queue.Cancel(t.Context(), "cancelled"))) })
		_, err := p.Wait(t.Context(), "cancelled")
		require.ErrorIs(t, err, mq.ErrNoMessage)
		require.WithinRange(t, time.Now(), sent.Add(5*time.Second), sent.Add(11*time.Second))
		testwait.Sleep(keep + time.Minute)
		p.requireNoJob("cancelled")
		require.Zero(t, p.rows())
	})
}

func TestWaitSeesAJobThatCrashesItsWorkers(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		caller := c.start()
		caller.send(&mq.Message{ID: "poison"})
		for range 7 {
			started := make(chan struct{})
			worker := c.start().work(func(ctx context.Context, j *job) (string, error) {
				close(started)
				return hang(ctx, j)
			})
			<-started
			testwait.Sleep(time.Second)
			c.kill(worker)
		}
		c.start().work(hang)
		var deadAt atomic.Pointer[time.Time]
		var watcher sync.WaitGroup
		watcher.Go(func() {
			for must(caller.queue.Info(t.Context())).Dead == 0 {
				time.Sleep(time.Second)
			}
			deadAt.Store(new(time.Now()))
		})
		got := caller.wait("poison")
		returned := time.Now()
		watcher.Wait()
		require.Equal(t, mq.StateDead, got.State)
		require.Contains(t, got.Reason, "the receiver kept ending")
		require.Less(t, returned.Sub(*deadAt.Load()), 5*time.Second)
	})
}

func TestProgressLastsAsLongAsItsJob(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			if j.Progress > 0 || string(j.Message.Value) == "again" {
				return fmt.Sprint("from step ", j.Progress), nil
			}
			assert.NoError(t, j.Save(ctx, 5))
			return "", mq.RetryAfter(2*keep, errors.New("the provider is down"))
		})
		p.send(&mq.Message{ID: "slow"}, &mq.Message{ID: "resent"})
		testwait.Sleep(time.Second)
		require.Equal(t, 1, must(p.queue.Cancel(t.Context(), "resent")))
		p.send(&mq.Message{ID: "resent", Value: []byte("again")})
		require.Equal(t, done("from step 0"), p.wait("resent"))

		testwait.Sleep(2*keep - time.Minute)
		require.Equal(t, record{State: mq.StateRetrying, Progress: 5, Reason: "the provider is down"}, p.get("slow"))
		require.Equal(t, done("from step 5"), p.wait("slow"))
	})
}

func TestGetHasNoGap(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, c *cluster) {
		c.start().work(func(ctx context.Context, j *job) (string, error) {
			if j.Message.Deliveries < 3 {
				return "", errors.New("not yet")
			}
			return "ok", retry.Sleep(ctx, 100*time.Millisecond)
		})
		callers := []*process{c.start(), c.start()}
		c.Network.Delay(callers[1].host, mqtest.Host(2), 3*time.Millisecond)
		var polls sync.WaitGroup
		for i := range 4 {
			id := fmt.Sprint("e", i)
			callers[0].send(&mq.Message{ID: id, Delay: time.Duration(1+i) * time.Second})
			polls.Go(func() {
				for poll, afterResult := 0, 0; afterResult < 20; poll++ {
					got, err := callers[poll%2].Get(t.Context(), id)
					if !assert.NoError(t, err) {
						return
					}
					if afterResult > 0 || got.State == results.StateDone {
						assert.Equal(t, done("ok"), got)
						afterResult++
					}
					time.Sleep(10 * time.Millisecond) // or virtual time would stand still
				}
			})
		}
		time.Sleep(2500 * time.Millisecond)
		c.Kill(c.WaitLeader("exports", 0))
		polls.Wait()
	})
}

func TestOnlyUnexpiredResultsHaveRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openProcess(t, must(mq.Open(t.Context(), "mem:")))
		jobs := make([]*mq.Message, 1000)
		for i := range jobs {
			jobs[i] = &mq.Message{ID: fmt.Sprint(i)}
		}
		p.send(jobs...)
		require.Equal(t, mq.StateReady, p.get("999").State)
		require.Zero(t, p.rows())

		p.work(func(ctx context.Context, j *job) (string, error) { return "ok", j.Save(ctx, 1) })
		testwait.Sleep(10 * time.Second)
		require.Equal(t, len(jobs), p.rows())
		testwait.Sleep(keep)
		require.Zero(t, p.rows())
		p.requireNoJob("999")
	})
}

func TestRefusals(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		var runs atomic.Int32
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			runs.Add(1)
			return map[string]string{"large": strings.Repeat("x", 1_100_000), "binary": "\xff"}[j.Message.ID], j.Save(ctx, 1)
		})
		p.send(&mq.Message{})
		testwait.Sleep(time.Second)
		require.Zero(t, p.rows())

		p.send(&mq.Message{ID: "large"}, &mq.Message{ID: "binary"})
		require.Contains(t, p.wait("large").Reason, mq.ErrMessageTooLarge.Error())
		require.Contains(t, p.wait("binary").Reason, "UTF-8")
		require.EqualValues(t, 3, runs.Load())

		_, err := results.Open[int, string](t.Context(), p.client, p.queue, 3600)
		require.ErrorIs(t, err, mq.ErrInvalidConfig)
		require.NoError(t, p.Close())
		_, err = p.Wait(t.Context(), "large")
		require.ErrorIs(t, err, mq.ErrClosed)
	})
}

func TestApacheKafkaIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withoutExtensions := mqtest.MaxVersions(func(key int16) (int16, bool) { return math.MaxInt16, kmsg.Key(key) != mqtest.Relay })
		client := mqtest.Start(t, withoutExtensions).Connect()
		_, err := results.Open[int, string](t.Context(), client, must(client.NewQueue(mq.JobQueue("exports"))), keep)
		require.ErrorIs(t, err, errors.ErrUnsupported)
		require.Empty(t, must(client.Topics(t.Context())))
	})
}

func named(value string, delay time.Duration) *mq.Message {
	return &mq.Message{ID: "17", Replace: true, Value: []byte(value), Delay: delay}
}

func TestWaitReportsTheLatestRunOfAName(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		p.work(func(ctx context.Context, j *job) (string, error) {
			value := string(j.Message.Value)
			time.Sleep(time.Second)
			if err := p.queue.Send(ctx, named("next month", 30*24*time.Hour)); err != nil {
				return "", err
			}
			if strings.HasPrefix(value, "declined") {
				return "", mq.Reject(errors.New(value))
			}
			return value, nil
		})
		for _, want := range []record{
			done("one"), done("two"), {State: mq.StateDead, Reason: "declined once"}, {State: mq.StateDead, Reason: "declined twice"}, done("three"),
		} {
			p.send(named(want.Result+want.Reason, 0))
			require.Equal(t, want, p.wait("17"))
			testwait.Sleep(time.Minute)
			require.Equal(t, want, p.get("17"))
		}
	})
}

func TestOlderJobKeepsItsProgressAndLeavesTheNewerResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		resumedAt := make(chan int, 1)
		p := c.start().work(func(ctx context.Context, j *job) (string, error) {
			value := string(j.Message.Value)
			if value == "old" && j.Message.Deliveries == 1 {
				return "", mq.RetryAfter(time.Minute, j.Save(ctx, 7))
			}
			if value == "old" {
				resumedAt <- j.Progress
			}
			return value, nil
		})
		p.send(&mq.Message{ID: "17", Value: []byte("old")})
		testwait.Sleep(10 * time.Second)
		p.send(named("new", 0))
		require.Equal(t, 7, <-resumedAt)
		testwait.Sleep(time.Minute)
		require.Equal(t, done("new"), p.get("17"))
	})
}

func TestJobWithAnotherTenantsIDIsNotSkipped(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start().work(func(_ context.Context, j *job) (string, error) { return string(j.Message.Key), nil })
		for _, tenant := range []string{"a", "b"} {
			p.send(&mq.Message{ID: "export/1", Key: []byte(tenant)})
			require.Equal(t, done(tenant), p.wait("export/1"))
		}
	})
}

func TestResultMayBeANilPointer(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		store := must(results.Open[*int, *string](t.Context(), p.client, p.queue, keep))
		p.client.Go(func(ctx context.Context) error {
			return p.queue.Receive(ctx, store.Handler(func(ctx context.Context, j *results.Job[*int]) (*string, error) {
				return nil, j.Save(ctx, nil)
			}))
		})
		p.send(&mq.Message{ID: "e"})
		require.Equal(t, results.Record[*int, *string]{State: results.StateDone}, must(store.Wait(t.Context(), "e")))
	})
}

func TestResultWaitsForTheHandlersSends(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		c.CreateTopic("mails", 1)
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "mails", Delay: time.Second, Err: mq.ErrTopicAuthorizationFailed})
		p := c.start()
		mails := must(p.client.NewProducer(mq.ProducerConfig{}))
		p.work(func(ctx context.Context, j *job) (string, error) {
			return fmt.Sprint("delivery ", j.Message.Deliveries), mails.Send(ctx, &mq.Record{Topic: "mails"}, nil)
		})
		p.send(&mq.Message{ID: "e"})
		require.Equal(t, done("delivery 2"), p.wait("e"))
		require.Len(t, c.Records("mails"), 1)
	})
}

func TestJobThatIsCancelledAfterItsTimeoutStoresNoResult(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, c *cluster) {
		p := c.start()
		cfg := p.queue.Config()
		cfg.HandlerTimeout = time.Second
		cfg.RetryBackoff = 10 * time.Minute
		p.queue = must(p.client.NewQueue(cfg))
		p.work(func(context.Context, *job) (string, error) {
			time.Sleep(time.Minute)
			return "late", nil
		})
		p.send(&mq.Message{ID: "e"})
		testwait.Sleep(20 * time.Second)
		require.Equal(t, 1, must(p.queue.Cancel(t.Context(), "e")))
		testwait.Sleep(2 * time.Minute)
		p.requireNoJob("e")
	})
}

func TestRunInMemoryDoesNotCountExpiriesAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := openProcess(t, must(mq.Open(t.Context(), "mem:"))).work(returning("ok"))
		p.send(&mq.Message{ID: "e"})
		require.NoError(t, p.client.RunUntilIdle(t.Context(), nil))
	})
}

func TestAbandonedHandlerStoresItsLateResult(t *testing.T) {
	for name, deliveriesMax := range map[string]int{"its job waits for a retry": 2, "its job is a dead letter": 1} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, c *cluster) {
				p := c.start()
				cfg := p.queue.Config()
				cfg.HandlerTimeout = time.Second
				cfg.RetryBackoff = 10 * time.Minute
				cfg.DeliveriesMax = deliveriesMax
				p.queue = must(p.client.NewQueue(cfg))
				p.work(func(context.Context, *job) (string, error) {
					time.Sleep(time.Minute)
					return "late", nil
				})
				p.send(&mq.Message{ID: "e"})
				testwait.Sleep(2 * time.Minute)
				require.Equal(t, done("late"), p.get("e"))
			})
		})
	}
}
