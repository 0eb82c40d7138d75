//go:build integration

package open_test

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// acceptedJobs is how many jobs finishJobs sends.
const acceptedJobs = 200

// startQuickReceiver runs the queue "mail", which is ordered by key, and whose handler returns at once.
func (t *idleTest) startQuickReceiver() *mq.Queue {
	cfg := mq.JobQueue("mail")
	cfg.OrderByKey = true
	q := harness.Must(t.client.NewQueue(cfg))
	go q.Receive(t.ctx, func(context.Context, *mq.Message) error {
		t.handled.Add(1)
		return nil
	})
	testwait.Sleep(5 * time.Second)
	return q
}

// finishJobs sends jobs of one key, one at a time, and returns as soon as the broker has the last accept.
func (t *idleTest) finishJobs(q *mq.Queue) {
	want := t.handled.Load() + acceptedJobs
	for range acceptedJobs {
		testwait.Sleep(time.Millisecond)
		require.NoError(t, q.Send(t.ctx, &mq.Message{Key: []byte("ann")}))
	}
	synctest.Wait()
	require.Equal(t, want, t.handled.Load())
}

// saves returns how many records of progress the brokers have written.
func (t *idleTest) saves() (n int64) {
	for _, end := range harness.Must(t.client.ListOffsets(t.ctx, topicname.ShareState, mq.OffsetLatest)) {
		n += end.Offset
	}
	return n
}

// savesForJobs returns how many records of progress finishJobs causes.
func (t *idleTest) savesForJobs() int64 {
	q := t.startQuickReceiver()
	t.finishJobs(q) // the first deliveries are saved while the window of suspects grows
	before := t.saves()
	t.finishJobs(q)
	return t.saves() - before
}

func (t *idleTest) requireAllFinishedOn(client *mq.Client) {
	var finished int64
	for _, state := range harness.Must(client.ShareStates(t.ctx, "mail")) {
		finished += state.Start
	}
	require.EqualValues(t, acceptedJobs, finished)
}

func (t *idleTest) requireNoJobRunsAgain() {
	testwait.Sleep(3 * time.Minute)
	require.EqualValues(t, acceptedJobs, t.handled.Load())
}

func TestOnlyTheLoneBrokerInMemorySavesAcceptsLater(t *testing.T) {
	t.Run("mem:", func(t *testing.T) {
		inMemory(t, "mem:", func(t *idleTest) { require.Less(t, t.savesForJobs(), int64(acceptedJobs/10)) })
	})
	t.Run("mem: with a second broker", func(t *testing.T) {
		inMemory(t, "mem:", func(t *idleTest) {
			harness.Must(t.client.Embedded().AddBroker(t.ctx))
			require.GreaterOrEqual(t, t.savesForJobs(), int64(acceptedJobs))
		})
	})
	t.Run("mqtest", func(t *testing.T) {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			test := &idleTest{T: t, ctx: ctx, client: mqtest.Start(t, mq.ClusterConfig{Brokers: 1}).Connect()}
			require.GreaterOrEqual(t, test.savesForJobs(), int64(acceptedJobs))
		})
	})
}

func TestUnsavedAcceptsAreNeverSeenMissing(t *testing.T) {
	for name, check := range map[string]func(*idleTest, *mq.Queue){
		"counts": func(t *idleTest, q *mq.Queue) {
			require.Zero(t, harness.Must(q.Info(t.ctx)).Unfinished())
		},
		"offsets": func(t *idleTest, _ *mq.Queue) { t.requireAllFinishedOn(t.client) },
		"a backup": func(t *idleTest, _ *mq.Queue) {
			var file bytes.Buffer
			dir := t.TempDir()
			harness.Must(backup.Write(t.ctx, t.client, &file, backup.Config{}))
			harness.Must(backup.Restore(t.ctx, &file, backup.RestoreConfig{DataDir: dir}))
			restored, _ := harness.OpenBus(t.ctx, t.T, "file:"+dir)
			t.requireAllFinishedOn(restored)
		},
		"Kill": func(t *idleTest, _ *mq.Queue) {
			require.NoError(t, t.client.Embedded().Kill(1))
			require.NoError(t, t.client.Embedded().Restart(t.ctx, 1))
			t.requireNoJobRunsAgain()
		},
		"the broker's Close": func(t *idleTest, _ *mq.Queue) {
			require.NoError(t, t.client.Embedded().Broker(1).Close())
			require.NoError(t, t.client.Embedded().Kill(1))
			require.NoError(t, t.client.Embedded().Restart(t.ctx, 1))
			t.requireNoJobRunsAgain()
		},
		"Stop": func(t *idleTest, _ *mq.Queue) {
			require.NoError(t, t.client.Embedded().Stop(t.ctx, 1))
			require.NoError(t, t.client.Embedded().Restart(t.ctx, 1))
			t.requireNoJobRunsAgain()
		},
		"a move": func(t *idleTest, _ *mq.Queue) {
			second := harness.Must(t.client.Embedded().AddBroker(t.ctx))
			require.NoError(t, t.client.Reassign(t.ctx, map[mq.TopicPartition][]int32{{Topic: "mail"}: {second}}))
			t.requireNoJobRunsAgain()
			require.Equal(t, second, t.client.Embedded().Leader("mail", 0))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, "mem:", func(t *idleTest) {
				t.topic("mail", 1)
				q := t.startQuickReceiver()
				t.finishJobs(q)
				check(t, q)
			})
		})
	}
}

// A slow job is accepted long after the fetch that has last told the sweeper of its queue.
func TestAcceptInMemoryIsSavedWithinASecond(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		finish := make(chan struct{})
		q := t.queue(mq.JobQueue("mail"), &mq.Message{})
		go q.Receive(t.ctx, func(context.Context, *mq.Message) error {
			<-finish
			return nil
		})
		testwait.Sleep(5 * time.Second)

		before := t.saves()
		close(finish)
		testwait.Sleep(time.Second + 10*time.Millisecond)
		require.Greater(t, t.saves(), before)
	})
}

func TestFinishedJobsLeaveMemoryWithinASecond(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		const perSecond, jobs = 100, 800
		q := t.startQuickReceiver()
		value := harness.Noise(64 << 10)
		disk := t.client.Embedded().Disk(1)
		empty := disk.Used()

		var sum int64
		for range jobs {
			require.NoError(t, q.Send(t.ctx, &mq.Message{Value: value}))
			testwait.Sleep(time.Second / perSecond)
			sum += disk.Used() - empty
		}
		seconds := float64(sum) / jobs / float64(perSecond*len(value))
		require.Less(t, seconds, 1.2, "the average age of the oldest job in memory")
	})
}
