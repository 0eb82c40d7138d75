//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"io/fs"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// diskTest is a cluster on a disk that counts the bytes written to it.
type diskTest struct {
	*harness.QueueTest
	disk      *vfs.Mem
	written   atomic.Int64
	readsFail atomic.Bool
}

// opaqueFS hides that a file system is in memory, so that logs preallocate as they do on a disk.
type opaqueFS struct{ vfs.FS }

func withDisk(t *testing.T, brokers int, properties map[string]string, fn func(t *diskTest)) {
	harness.InBubble(t, 24*time.Hour, func(ctx context.Context, t *testing.T) {
		d := &diskTest{disk: vfs.NewMem()}
		counted := vfs.Inject(d.disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite {
				d.written.Add(int64(op.Len))
			}
			if op.Kind == vfs.OpRead && d.readsFail.Load() {
				return fs.ErrPermission
			}
			return nil
		})
		cluster := harness.StartCluster(ctx, t, mq.ClusterConfig{
			Brokers: brokers, Servers: 1, DataDir: "bus", FS: opaqueFS{counted},
			Broker: mq.Config{OffsetsTopicNumPartitions: 1, Properties: properties},
		})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()

		d.QueueTest = &harness.QueueTest{T: t, Ctx: ctx, Cluster: cluster, Client: c}
		fn(d)
	})
}

// requireCheapJobs runs so many jobs before it counts their writes, and so many while it counts.
const warmUpJobs, measuredJobs = 4, 25

// requireCheapJobs finishes a job of 1 KB every half minute, which leaves time to erase each one alone. If send is not
// nil, it is called for each job. The result finishes one more job.
func (t *diskTest) requireCheapJobs(q *mq.Queue, send func(*mq.Message)) (finishNext func()) {
	turn := make(chan struct{})
	go func() {
		_ = q.Receive(t.Ctx, func(ctx context.Context, _ *mq.Message) error {
			select {
			case turn <- struct{}{}:
			case <-ctx.Done():
			}
			return ctx.Err()
		})
	}()
	finishNext = func() {
		<-turn
		testwait.Sleep(30 * time.Second)
	}

	for i, job := range harness.JobsOfSize(warmUpJobs+measuredJobs, 1000) {
		if i == warmUpJobs {
			t.written.Store(0)
		}
		if send != nil {
			send(job)
		}
		finishNext()
	}
	each := t.written.Load() / measuredJobs
	t.Logf("%d bytes for each job", each)
	require.Less(t, each, int64(30_000))
	return finishNext
}

func TestSlowQueueWritesLittle(t *testing.T) {
	packs := map[string]string{"log.pack.min.replicas": "0"}
	run := func(name string, properties map[string]string, fn func(t *diskTest, q *mq.Queue, send func(*mq.Message))) {
		t.Run(name, func(t *testing.T) {
			withDisk(t, 1, properties, func(t *diskTest) {
				q := t.Queue(mq.JobQueue("mail"))
				require.NoError(t, q.Declare(t.Ctx))
				fn(t, q, func(m *mq.Message) { require.NoError(t, q.Send(t.Ctx, m)) })
			})
		})
	}

	run("no backlog", nil, func(t *diskTest, q *mq.Queue, send func(*mq.Message)) {
		t.requireCheapJobs(q, send)
		require.Empty(t, t.Records("mail"), "a cheap deletion does not wait")
	})
	run("a backlog in large batches", nil, func(t *diskTest, q *mq.Queue, _ func(*mq.Message)) {
		require.NoError(t, q.Send(t.Ctx, harness.JobsOfSize(300, 1000)...))
		finishNext := t.requireCheapJobs(q, nil)
		require.Less(t, len(t.Records("mail")), 300)

		// Which deletions wait depends on how Send has split the jobs into batches, so go on until one waits.
		unfinished := 300 - warmUpJobs - measuredJobs
		for len(t.Records("mail")) == unfinished {
			require.Positive(t, unfinished, "no deletion has waited")
			finishNext()
			unfinished--
		}
		require.NoError(t, q.Close())

		require.NoError(t, t.Cluster.Stop(t.Ctx, 1))
		require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
		testwait.Sleep(10 * time.Second)
		require.Len(t, t.Records("mail"), unfinished, "a restart ends the wait")
	})
	run("a backlog of delayed jobs", nil, func(t *diskTest, q *mq.Queue, _ func(*mq.Message)) {
		jobs := harness.JobsOfSize(300, 1000)
		for i, job := range jobs {
			job.Delay = time.Duration(i+1) * 30 * time.Second
		}
		require.NoError(t, q.Send(t.Ctx, jobs...))
		t.requireCheapJobs(q, nil)
	})
	run("many producers", nil, func(t *diskTest, q *mq.Queue, send func(*mq.Message)) {
		for range 400 {
			require.NoError(t, t.Queue(q.Config()).Send(t.Ctx, &mq.Message{}))
		}
		require.Len(t, t.Receive(q, 5*time.Second, nil), 400)
		t.requireCheapJobs(q, send)
	})
	run("packed with other topics", packs, func(t *diskTest, q *mq.Queue, send func(*mq.Message)) {
		for i := range 5 {
			require.NoError(t, t.Queue(mq.JobQueue(fmt.Sprint("other", i))).Send(t.Ctx, harness.JobsOfSize(1, 40_000)...))
		}
		t.requireCheapJobs(q, send)
		require.Empty(t, t.Records("mail"))
	})
}

func TestLongJobWithADurableLockWritesLittle(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		cfg := mq.JobQueue("mail")
		cfg.DurableLocks = true
		cfg.LockDuration = 3 * time.Second
		receiver := t.Start(cfg, func(m *mq.Message) error { return retry.Sleep(m.Context(), 10*time.Minute) })
		defer receiver.Stop()
		q := t.Queue(cfg)
		for range 2 { // the first job pays for the files
			t.written.Store(0)
			require.NoError(t, q.Send(t.Ctx, harness.JobsOfSize(1, 1000)...))
			t.Elapse(11 * time.Minute)
		}
		t.Logf("%d bytes", t.written.Load())
		require.Less(t, t.written.Load(), int64(30_000))
		require.Len(t, receiver.Take(), 2)
		require.Zero(t, t.InfoOf(q).Unfinished())
	})
}

func TestErrorsOfFinishedJobsLeaveTheDisk(t *testing.T) {
	withDisk(t, 1, map[string]string{"log.cleaner.max.compaction.lag.ms": "60000"}, func(t *diskTest) {
		q := t.Queue(mq.JobQueue("mail"))
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(20)...))
		t.Receive(q, time.Minute, func(_ context.Context, m *mq.Message) error {
			t.Pass(time.Second) // each verdict is a change of its own
			if m.Offset < 12 {
				return mq.RetryAfter(time.Hour, fmt.Errorf("no route to %d", m.Offset))
			}
			if m.Deliveries == 1 {
				return fmt.Errorf("alice@example.org has no mailbox %d", m.Offset)
			}
			return nil
		})
		require.NotEmpty(t, harness.FilesWith(t.disk, "bus", "alice@example.org"))
		t.Elapse(10 * time.Minute)
		require.Empty(t, harness.FilesWith(t.disk, "bus", "alice@example.org"))

		t.RestartBroker()
		require.Equal(t, "retrying=12", t.Counts(q))
		for m, err := range q.Retrying(t.Ctx) {
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint("no route to ", m.Offset), m.Reason)
		}
	})
}
