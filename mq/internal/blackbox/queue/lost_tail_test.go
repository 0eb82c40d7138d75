//go:build integration

package queue_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/blackbox/harness"
)

// withFragileTopic runs a test with a topic on the brokers 1 and 2, either of which may commit alone.
func withFragileTopic(t *testing.T, topic string, fn func(t *harness.QueueTest, log *harness.Lines)) {
	harness.WithLoggedQueues(t, 3, func(t *harness.QueueTest, log *harness.Lines) {
		spec := mq.TopicSpec{Name: topic, Assignment: [][]int32{{1, 2}}, Configs: map[string]string{"min.insync.replicas": "1"}}
		require.NoError(t, t.Client.CreateTopic(t.Ctx, spec))
		fn(t, log)
	})
}

// loseTail makes such a topic lose the records that fn writes.
func loseTail(t *harness.QueueTest, topic string, fn func()) {
	require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
	fn()
	electStaleReplica(t, topic)
}

func electStaleReplica(t *harness.QueueTest, topic string) {
	require.NoError(t, t.Cluster.Kill(1))
	t.Pass(5 * time.Second)
	require.NoError(t, t.Cluster.Restart(t.Ctx, 2))
	t.Pass(time.Second) // until the controller has seen the broker
	require.NoError(t, t.Client.ElectLeaders(t.Ctx, mq.ElectUnclean, mq.TopicPartition{Topic: topic}))
	require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
}

// sendNamed sends n jobs, and returns their first deliveries in the form of QueueTest.Receive.
func sendNamed(t *harness.QueueTest, q *mq.Queue, name string, n int) (deliveries []string) {
	for i := range n {
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Value: fmt.Append(nil, name, i)}))
		deliveries = append(deliveries, fmt.Sprint(name, i, "/1"))
	}
	return deliveries
}

func TestNewJobsRunAfterALostTail(t *testing.T) {
	for name, story := range map[string]struct {
		newJobs int
		pause   time.Duration
	}{"fewer": {5, 0}, "more": {15, 0}, "after sweeps": {15, 6 * time.Minute}} {
		t.Run(name, func(t *testing.T) {
			withFragileTopic(t, "jobs", func(t *harness.QueueTest, log *harness.Lines) {
				q := t.Queue(mq.JobQueue("jobs"))
				require.ElementsMatch(t, sendNamed(t, q, "kept", 3), t.Receive(q, 10*time.Second, nil))
				loseTail(t, "jobs", func() {
					require.ElementsMatch(t, sendNamed(t, q, "lost", 10), t.Receive(q, 10*time.Second, nil))
				})

				want := sendNamed(t, q, "new", story.newJobs)
				t.Pass(story.pause)
				require.EqualValues(t, story.newJobs, t.InfoOf(q).Ready)
				require.ElementsMatch(t, want, t.Receive(q, 10*time.Second, nil))
				t.RestartAll()
				require.Empty(t, t.Receive(q, 10*time.Second, nil))
				require.Equal(t, 1, strings.Count(fmt.Sprint(log.Take()), "has lost its last records"))
			})
		})
	}
}

// The lost job succeeds while the same receiver runs the new job at its offset, which then fails once.
func TestVerdictOnALostJobFinishesNoNewJob(t *testing.T) {
	withFragileTopic(t, "jobs", func(t *harness.QueueTest, _ *harness.Lines) {
		cfg := mq.JobQueue("jobs")
		cfg.InFlightMax = 4
		q := t.Queue(cfg)
		require.ElementsMatch(t, sendNamed(t, q, "kept", 1), t.Receive(q, 10*time.Second, nil))
		require.NoError(t, t.Cluster.Stop(t.Ctx, 2))
		sendNamed(t, q, "lost", 1)
		got := t.Receive(q, 3*time.Minute, func(_ context.Context, m *mq.Message) error {
			if string(m.Value) == "lost0" {
				electStaleReplica(t, "jobs")
				sendNamed(t, q, "new", 1)
				t.Pass(10 * time.Second)
			} else if m.Deliveries == 1 {
				t.Pass(20 * time.Second)
				return context.DeadlineExceeded
			}
			return nil
		})
		require.Equal(t, []string{"lost0/1", "new0/1", "new0/2"}, got)
	})
}
