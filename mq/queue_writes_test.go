package mq

import (
	"context"
	"crypto/rand"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// diskTest is a cluster on a disk that counts the bytes written to it.
type diskTest struct {
	*queueTest
	disk    *vfs.Mem
	written atomic.Int64
}

// opaqueFS hides that a file system is in memory, so that logs preallocate as they do on a disk.
type opaqueFS struct{ vfs.FS }

func withDisk(t *testing.T, brokers int, properties map[string]string, fn func(t *diskTest)) {
	inBubble(t, 24*time.Hour, func(ctx context.Context, t *testing.T) {
		d := &diskTest{disk: vfs.NewMem()}
		counted := vfs.Inject(d.disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite {
				d.written.Add(int64(op.Len))
			}
			return nil
		})
		cluster := startTestCluster(ctx, t, ClusterConfig{
			Brokers: brokers, Servers: 1, DataDir: "bus", FS: opaqueFS{counted},
			Broker: Config{OffsetsTopicNumPartitions: 1, Properties: properties},
		})
		c, err := cluster.Connect(ctx)
		require.NoError(t, err)
		defer c.Close()

		d.queueTest = &queueTest{t, ctx, cluster, c}
		fn(d)
	})
}

// jobsOfSize returns n messages that do not compress.
func jobsOfSize(n, size int) []*Message {
	jobs := make([]*Message, n)
	for i := range jobs {
		jobs[i] = &Message{Value: make([]byte, size)}
		_, _ = rand.Read(jobs[i].Value)
	}
	return jobs
}

// requireCheapJobs finishes a job of 1 KB every half minute, which leaves time to erase each one alone. If send is not
// nil, it is called for each job.
func (t *diskTest) requireCheapJobs(q *Queue, send func(*Message)) {
	const warmUp, measured = 4, 25
	turn := make(chan struct{})
	go func() {
		_ = q.Receive(t.ctx, func(ctx context.Context, _ *Message) error {
			select {
			case turn <- struct{}{}:
			case <-ctx.Done():
			}
			return ctx.Err()
		})
	}()

	for i, job := range jobsOfSize(warmUp+measured, 1000) {
		if i == warmUp {
			t.written.Store(0)
		}
		if send != nil {
			send(job)
		}
		<-turn
		testwait.Sleep(30 * time.Second)
	}
	each := t.written.Load() / measured
	t.Logf("%d bytes for each job", each)
	require.Less(t, each, int64(30_000))
}

func TestSlowQueueWritesLittle(t *testing.T) {
	packs := map[string]string{"log.pack.min.replicas": "0"}
	run := func(name string, properties map[string]string, fn func(t *diskTest, q *Queue, send func(*Message))) {
		t.Run(name, func(t *testing.T) {
			withDisk(t, 1, properties, func(t *diskTest) {
				q := t.queue(JobQueue("mail"))
				require.NoError(t, q.Declare(t.ctx))
				fn(t, q, func(m *Message) { require.NoError(t, q.Send(t.ctx, m)) })
			})
		})
	}

	run("no backlog", nil, func(t *diskTest, q *Queue, send func(*Message)) {
		t.requireCheapJobs(q, send)
		require.Empty(t, t.records("mail"), "a cheap deletion does not wait")
	})
	run("a backlog in large batches", nil, func(t *diskTest, q *Queue, _ func(*Message)) {
		require.NoError(t, q.Send(t.ctx, jobsOfSize(300, 1000)...))
		t.requireCheapJobs(q, nil)
		left := len(t.records("mail"))
		require.Less(t, left, 300)
		require.NoError(t, q.Close())

		require.NoError(t, t.cluster.Stop(t.ctx, 1))
		require.NoError(t, t.cluster.Restart(t.ctx, 1))
		testwait.Sleep(10 * time.Second)
		require.Less(t, len(t.records("mail")), left, "a restart ends the wait")
	})
	run("a backlog of delayed jobs", nil, func(t *diskTest, q *Queue, _ func(*Message)) {
		jobs := jobsOfSize(300, 1000)
		for i, job := range jobs {
			job.Delay = time.Duration(i+1) * 30 * time.Second
		}
		require.NoError(t, q.Send(t.ctx, jobs...))
		t.requireCheapJobs(q, nil)
	})
	run("many producers", nil, func(t *diskTest, q *Queue, send func(*Message)) {
		for range 400 {
			require.NoError(t, t.queue(q.cfg).Send(t.ctx, &Message{}))
		}
		require.Len(t, t.receive(q, 5*time.Second, nil), 400)
		t.requireCheapJobs(q, send)
	})
	run("packed with other topics", packs, func(t *diskTest, q *Queue, send func(*Message)) {
		for i := range 5 {
			require.NoError(t, t.queue(JobQueue(fmt.Sprint("other", i))).Send(t.ctx, jobsOfSize(1, 40_000)...))
		}
		t.requireCheapJobs(q, send)
		require.Empty(t, t.records("mail"))
	})
}

func TestQueueForEachRequestReusesItsProducerID(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Configs: map[string]string{"max.message.bytes": "500"}}))
		ids := map[int64]bool{}
		for i := range 30 {
			q := t.queue(QueueConfig{})
			if i%3 == 0 { // a refusal makes the producer begin another epoch
				require.ErrorIs(t, q.Send(t.ctx, jobsOfSize(1, 1000)...), ErrMessageTooLarge)
			}
			require.NoError(t, q.Send(t.ctx, &Message{Value: []byte(strconv.Itoa(i))}))
			id, _, _ := q.producer.identity.cached()
			ids[id] = true
			require.NoError(t, q.Close())
		}
		require.Len(t, ids, 1)
		require.Len(t, t.records("orders"), 30, "no message is taken for a retry of an earlier one")
	})
}

func TestQueuesThatAreNeverClosedCauseAWarning(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		warned := func() bool {
			_, logged := t.c.alerts.loggedMistakes.Load(mistake("Client.NewQueue"))
			return logged
		}
		for i := range 2000 {
			t.queue(QueueConfig{Name: strconv.Itoa(i)})
			require.NoError(t, t.queue(QueueConfig{}).Close())
		}
		require.False(t, warned())

		for range 2000 {
			t.queue(QueueConfig{})
		}
		require.True(t, warned())
	})
}
