//go:build integration

package queue_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

const quietQueues = 30

// finishSmallJobs finishes a job in each of the quiet queues. The result lists the topics that still have their job.
func finishSmallJobs(t *harness.QueueTest) (undeleted func() []string) {
	var topics []string
	for i := range quietQueues {
		topics = append(topics, fmt.Sprint("quiet", i))
		t.SendValue(t.ListenOn(mq.JobQueue(topics[i])), "job")
	}
	t.Elapse(4 * time.Second)
	return func() (left []string) {
		for _, topic := range topics {
			if t.LogStart(topic) == 0 {
				left = append(left, topic)
			}
		}
		return left
	}
}

func TestSmallDeletionsTakeTurns(t *testing.T) {
	run := func(name string, fn func(t *diskTest, undeleted func() []string)) {
		t.Run(name, func(t *testing.T) {
			withDisk(t, 1, nil, func(t *diskTest) {
				undeleted := finishSmallJobs(t.QueueTest)
				require.InDelta(t, quietQueues-8, len(undeleted()), 2)
				fn(t, undeleted)
			})
		})
	}

	run("twelve a minute", func(t *diskTest, undeleted func() []string) {
		before := len(undeleted())
		t.Elapse(time.Minute)
		require.InDelta(t, before-12, len(undeleted()), 1)
		t.Elapse(time.Minute)
		require.Empty(t, undeleted())
	})
	run("a large one does not wait", func(t *diskTest, _ func() []string) {
		q := t.Queue(mq.JobQueue("large"))
		require.NoError(t, q.Send(t.Ctx, harness.JobsOfSize(6, 500_000)...))
		t.Receive(q, 4*time.Second, nil)
		require.EqualValues(t, 6, t.LogStart("large"))

		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		t.Receive(q, 4*time.Second, nil)
		require.EqualValues(t, 6, t.LogStart("large"), "the next one is small again")
	})
	run("a full disk ends the waits", func(t *diskTest, undeleted func() []string) {
		t.disk.Fill()
		go t.Queue(mq.JobQueue("quiet0")).Send(t.Ctx, harness.JobsOfSize(3, 900_000)...)
		t.Elapse(10 * time.Second)
		require.Empty(t, undeleted())
	})
	run("a restart ends the waits", func(t *diskTest, undeleted func() []string) {
		t.RestartBroker()
		t.Elapse(10 * time.Second)
		require.Empty(t, undeleted())
	})
	t.Run("none waits in memory", func(t *testing.T) {
		harness.WithQueues(t, 1, func(t *harness.QueueTest) { require.Empty(t, finishSmallJobs(t)()) })
	})
}
