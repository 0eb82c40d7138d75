package mqtest_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// longJobs has handlers that run until they are told to finish.
type longJobs struct {
	begun, cancelled, suspects atomic.Int32
	finish                     chan struct{}
}

func (j *longJobs) handle(ctx context.Context, m *mq.Message) error {
	j.begun.Add(1)
	if m.Suspect {
		j.suspects.Add(1)
	}
	select {
	case <-j.finish:
	case <-ctx.Done():
		j.cancelled.Add(1)
	}
	return ctx.Err()
}

// receive starts a receiver of the topic "t" on a client of its own.
func (j *longJobs) receive(t *testing.T, c *mqtest.Cluster, cfg mq.QueueConfig) *mq.Queue {
	cfg.Name = "q"
	cfg.Topic = "t"
	q, err := c.Connect().NewQueue(cfg)
	require.NoError(t, err)
	go func() { _ = q.Receive(t.Context(), j.handle) }()
	testwait.Sleep(time.Second)
	return q
}

func TestRunningJobsOutliveTheirLeader(t *testing.T) {
	for name, fault := range map[string]func(*mqtest.Cluster){
		"election":      func(c *mqtest.Cluster) { c.MoveLeader("t", 0, 1) },
		"away and back": func(c *mqtest.Cluster) { c.MoveLeader("t", 0, 1); c.MoveLeader("t", 0, 3) },
		"stop":          func(c *mqtest.Cluster) { c.Stop(3) },
		"kill":          func(c *mqtest.Cluster) { c.Kill(3) },
		"isolation":     func(c *mqtest.Cluster) { c.Isolate(3) },
		"follower":      func(c *mqtest.Cluster) { c.Kill(1) },
	} {
		for _, durable := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", durable ", durable), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := leaderCluster(t)
					jobs := longJobs{finish: make(chan struct{})}
					cfg := mq.QueueConfig{Concurrency: 3, DurableLocks: durable, LockDuration: 15 * time.Second}
					busy := jobs.receive(t, c, cfg)
					c.Produce("t", "second", "third")
					jobs.receive(t, c, cfg) // it would take whatever becomes free
					require.EqualValues(t, 3, jobs.begun.Load())

					began := time.Now()
					fault(c)
					assert.Less(t, time.Since(began), 5*time.Second, "nothing waits for the jobs")
					jobs.finish <- struct{}{} // this verdict has to follow the leader
					testwait.Sleep(20 * time.Second)
					require.Zero(t, jobs.cancelled.Load())

					close(jobs.finish)
					require.NoError(t, busy.Shutdown(t.Context()))
					c.WaitQueueEmpty("q")
					require.EqualValues(t, 3, jobs.begun.Load())
				})
			})
		}
	}
}

func TestLastVerdictOfAShutdownFollowsTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderCluster(t)
		jobs := longJobs{finish: make(chan struct{})}
		q := jobs.receive(t, c, mq.QueueConfig{})
		c.MoveLeader("t", 0, 1)
		close(jobs.finish)
		require.NoError(t, q.Shutdown(t.Context()))
		c.WaitQueueEmpty("q")
	})
}

func TestOutageEndsAHandlerAndIsNoCrashOfItsJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		c.CreateTopic("t", 1)
		c.Produce("t", "job")
		var jobs longJobs
		jobs.receive(t, c, mq.QueueConfig{DeliveriesMax: 1, LockDuration: 3 * time.Second})
		for outages := int32(1); outages <= 4; outages++ {
			c.Kill(1)
			testwait.Sleep(3 * time.Second)
			require.Equal(t, outages, jobs.cancelled.Load())
			c.Restart(1)
			testwait.Until(t, "the job runs again", func() bool { return jobs.begun.Load() > outages })
		}
		require.Zero(t, jobs.suspects.Load())
	})
}

func TestStopWaitsForAJobThatHasNoNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
		require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{3}}}))
		c.Produce("t", "job")
		var jobs longJobs
		jobs.receive(t, c, mq.QueueConfig{LockDuration: 10 * time.Second})
		began := time.Now()
		require.NoError(t, c.Cluster.Stop(t.Context(), 3))
		require.InDelta(t, 12, time.Since(began).Seconds(), 2)
	})
}

// Each broker leads partitions of the queue, and one stores its state, while jobs of all lengths begin and end.
func TestEachJobRunsOnceThroughFaultsOfAllBrokers(t *testing.T) {
	for name, cfg := range map[string]mq.QueueConfig{"plain": {}, "ordered": {OrderByKey: true}, "durable": {DurableLocks: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runJobsThroughFaults(t, cfg) })
		})
	}
}

func runJobsThroughFaults(t *testing.T, cfg mq.QueueConfig) {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
	c.CreateTopic("t", 6)
	var runs [200]atomic.Int32
	var records []*mq.Record
	for i := range runs {
		records = append(records, &mq.Record{Topic: "t", Key: []byte{byte(i % 50)}, Value: []byte{byte(i)}})
	}
	c.ProduceRecords(records...)

	handle := func(ctx context.Context, m *mq.Message) error {
		job := int(m.Value[0])
		assert.EqualValues(t, 1, runs[job].Add(1), "job %d begins again", job)
		testwait.Sleep(23 * time.Millisecond << (job % 10))
		assert.NoError(t, context.Cause(ctx), "job %d", job)
		return nil
	}
	cfg.Name = "q"
	cfg.Topic = "t"
	cfg.Concurrency = 4
	for range 2 {
		q, err := c.Connect().NewQueue(cfg)
		require.NoError(t, err)
		go func() { _ = q.Receive(t.Context(), handle) }()
	}

	for _, end := range []func(int32){c.Stop, c.Kill} {
		for _, id := range c.IDs() {
			testwait.Sleep(2 * time.Second)
			end(id)
			testwait.Sleep(3 * time.Second)
			c.Restart(id)
			testwait.Sleep(3 * time.Second)
			c.MoveAllLeaders()
		}
	}
	c.Patience = 5 * time.Minute
	c.WaitQueueEmpty("q")
}

// The first receiver runs a job when it is cut off: from all brokers, or together with the leader, which goes on
// renewing its lock for a while. A second receiver waits.
func TestCutOffHandlerEndsBeforeItsSuccessorStarts(t *testing.T) {
	key := []byte("ann")
	for name, job := range map[string]struct {
		cfg     mq.QueueConfig
		message mq.Message
		isPlain bool
	}{
		"ordered":         {cfg: mq.QueueConfig{OrderByKey: true}, message: mq.Message{Key: key}},
		"no suspects":     {cfg: mq.QueueConfig{OrderByKey: true, IgnoreSuspects: true}, message: mq.Message{Key: key}},
		"limited":         {cfg: mq.QueueConfig{KeyConcurrency: 1}, message: mq.Message{Key: key}},
		"version":         {message: mq.Message{ID: "a", Replace: true}},
		"plain":           {message: mq.Message{ID: "a", Key: key}, isPlain: true},
		"ordered, no key": {cfg: mq.QueueConfig{OrderByKey: true}, isPlain: true},
		"only turns":      {cfg: mq.QueueConfig{TurnsByKey: true}, message: mq.Message{Key: key}, isPlain: true},
	} {
		for _, withLeader := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", with the leader ", withLeader), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					const unsaved = false
					cut := cutOffHandler(t, job.cfg, job.message, withLeader, unsaved)
					began := time.Now()
					<-cut.started
					took := time.Since(began)
					require.Equal(t, job.isPlain, cut.first.Err() == nil, "after %v", took)
					if job.isPlain && withLeader {
						require.Less(t, took, 15*time.Second, "an election comes first")
					} else if job.isPlain {
						require.Less(t, took, 6*time.Second)
					}
				})
			})
		}
	}
}

//ci:race
func TestPurgeLetsNoJobStartBesideACutOffHandlerOfItsKey(t *testing.T) {
	for _, withLeader := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			key := []byte("ann")
			const unsaved = true
			cut := cutOffHandler(t, mq.QueueConfig{OrderByKey: true}, mq.Message{Key: key}, withLeader, unsaved)
			purged, err := cut.queue.Purge(t.Context())
			require.NoError(t, err)
			require.EqualValues(t, 1, purged)
			go cut.receive()
			require.NoError(t, cut.queue.Send(t.Context(), &mq.Message{Key: key}))
			require.NoError(t, cut.first.Err())
			<-cut.started
			require.Error(t, cut.first.Err())
		})
	}
}

// The new leader cannot tell this job from one that nobody has received, so Cancel waits for both.
func TestCancelOutlastsAHandlerThatTheNewLeaderDoesNotKnow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const withLeader, unsaved = true, true
		cut := cutOffHandler(t, mq.QueueConfig{OrderByKey: true}, mq.Message{ID: "a", Key: []byte("ann")}, withLeader, unsaved)
		_, err := cut.queue.Cancel(t.Context(), "a")
		require.NoError(t, err)
		require.Error(t, cut.first.Err())
	})
}

// cutOff is a queue with two receivers, of which the first was cut off during a job.
type cutOff struct {
	first   context.Context      // of that job's handler
	started chan context.Context // gets those of later handlers
	queue   *mq.Queue            // of the second receiver
	receive func()               // runs that receiver, which has not started if the job's lock is unsaved
}

func cutOffHandler(t *testing.T, cfg mq.QueueConfig, m mq.Message, withLeader, unsaved bool) cutOff {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 6 * time.Second}})
	require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{3, 1, 2}}}))
	cfg.Name = "q"
	cfg.Topic = "t"
	cfg.LockDuration = 20 * time.Second
	started := make(chan context.Context, 2)
	queueAt := func(host string) *mq.Queue {
		client, err := c.ConnectWith(t.Context(), mq.ClientConfig{Network: c.Network.Host(host)})
		require.NoError(t, err)
		q, err := client.NewQueue(cfg)
		require.NoError(t, err)
		return q
	}
	receive := func(q *mq.Queue) {
		_ = q.Receive(t.Context(), func(ctx context.Context, m *mq.Message) error {
			if m.Subject == "quick" {
				return nil
			}
			started <- ctx
			<-ctx.Done()
			return ctx.Err()
		})
	}
	q, second := queueAt("first"), queueAt("second")
	go receive(q)
	if unsaved { // after a first job, the leader delivers without a save
		require.NoError(t, q.Send(t.Context(), &mq.Message{Subject: "quick"}))
		testwait.Sleep(time.Second)
	}
	require.NoError(t, q.Send(t.Context(), &m))
	first := <-started
	if !unsaved { // otherwise no fetch makes a new leader read the job
		go receive(second)
		testwait.Sleep(5 * time.Second)
	}

	t.Cleanup(c.Heal)
	c.Network.Isolate("first", mqtest.Host(1), mqtest.Host(2))
	if withLeader {
		c.Network.Isolate("second", mqtest.Host(3))
		c.Isolate(3)
	} else {
		c.Network.Reset("first", mqtest.Host(3))
		c.Network.Isolate("first", mqtest.Host(3))
	}
	return cutOff{first, started, second, func() { receive(second) }}
}

func TestCleanStopOfAllBrokersDelaysNoOrderedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
		c.CreateTopic("t", 3)
		var records []*mq.Record
		for i := range 60 {
			records = append(records, &mq.Record{Topic: "t", Key: []byte{byte(i % 20)}})
		}
		c.ProduceRecords(records...)
		var runs atomic.Int32
		receive := func() *mq.Queue {
			q, err := c.Connect().NewQueue(mq.QueueConfig{Name: "q", Topic: "t", OrderByKey: true, Concurrency: 4})
			require.NoError(t, err)
			go func() {
				_ = q.Receive(t.Context(), func(context.Context, *mq.Message) error {
					testwait.Sleep(100 * time.Millisecond)
					runs.Add(1)
					return nil
				})
			}()
			return q
		}

		first := receive()
		testwait.Until(t, "jobs run", func() bool { return runs.Load() >= 8 })
		require.NoError(t, first.Shutdown(t.Context()))
		require.Less(t, runs.Load(), int32(30))
		for _, step := range []func(int32){c.Stop, c.Restart} {
			for _, id := range c.IDs() {
				step(id)
			}
		}
		for partition := range int32(3) {
			c.WaitInSync("t", partition, 3)
		}

		began := time.Now()
		receive()
		c.WaitQueueEmpty("q")
		require.Less(t, time.Since(began), 4*time.Second, "less than any reservation")
		require.EqualValues(t, len(records), runs.Load())
	})
}
