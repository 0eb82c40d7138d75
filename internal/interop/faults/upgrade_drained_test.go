package faults

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
)

// TestUpgradeOfDrainedQueues rolls from the oldest release that can, back to it, and forward again. Every job runs once
// in each of its queues, and no drained log is reset or loses its epoch.
func TestUpgradeOfDrainedQueues(t *testing.T) {
	if testing.Short() {
		t.Skip("builds a release")
	}
	old, now := buildPrograms(t, harness.CheckOut(t, "d6db571")), buildPrograms(t, harness.Root)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	c := startBrokers(t, old)
	s := &drainedStage{brokerCluster: c, ctx: ctx, client: c.Connect(t)}
	deletesFinished := map[string]string{"queue.delete.finished": "true"} // also if its queues have other names
	for _, topic := range drainedTopics {
		require.NoError(t, s.client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Partitions: 1, Replicas: 3, Configs: deletesFinished}))
	}
	idle := s.declare("idle", "idle")
	jobs := s.declare("jobs", "jobs")
	subscribers := []*mq.Queue{s.declare("mail", "orders"), s.declare("audit", "orders")}
	s.drain("idle", idle)

	for _, to := range []build{now, old, now} {
		for _, m := range c.members {
			s.drain("jobs", jobs)
			s.drain("orders", subscribers...)
			m.Stop(t)
			s.requireNoReset(m)
			c.start(to, m)
			s.awaitInSync()
		}
	}

	for _, m := range c.members {
		s.requireNoReset(m)
		for _, topic := range drainedTopics {
			require.GreaterOrEqual(t, s.lastEpoch(m, topic), int32(0), "%s on broker %d", topic, m.id)
		}
	}
	s.drain("idle", idle)
}

var drainedTopics = []string{"idle", "jobs", "orders"}

// drainedStage is a cluster with the drainedTopics, of one partition each.
type drainedStage struct {
	*brokerCluster
	ctx    context.Context
	client *mq.Client
	sent   int
}

func (s *drainedStage) declare(name, topic string) *mq.Queue {
	cfg := mq.JobQueue(name)
	cfg.Topic = topic
	q, err := s.client.NewQueue(cfg)
	require.NoError(s.t, err)
	require.NoError(s.t, q.Declare(s.ctx))
	return q
}

// drain sends jobs to a topic, lets one queue after the other run them, and waits until all replicas have deleted them.
func (s *drainedStage) drain(topic string, queues ...*mq.Queue) {
	want := map[string]int{}
	for range 5 {
		s.sent++
		key := fmt.Sprint(s.sent)
		want[key] = 1
		require.NoError(s.t, queues[0].Send(s.ctx, &mq.Message{Key: []byte(key)}))
	}
	for _, q := range queues {
		require.Equal(s.t, want, s.work(q, len(want)))
	}

	var end int64
	harness.Eventually(s.t, topic+" is empty", func() bool {
		first, firstErr := s.client.ListOffsets(s.ctx, topic, mq.OffsetEarliest)
		last, lastErr := s.client.ListOffsets(s.ctx, topic, mq.OffsetLatest)
		end = last[0].Offset
		return firstErr == nil && lastErr == nil && first[0].Offset == end
	})
	_, err := s.client.DeleteRecords(s.ctx, topic, map[int32]int64{0: end}) // waits for the followers
	require.NoError(s.t, err)
}

// work runs at least n jobs, and returns how often each has run.
func (s *drainedStage) work(q *mq.Queue, n int) map[string]int {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	var mu sync.Mutex
	runs := map[string]int{}
	require.NoError(s.t, q.Receive(ctx, func(_ context.Context, m *mq.Message) error {
		mu.Lock()
		defer mu.Unlock()
		runs[string(m.Key)]++
		if len(runs) == n {
			cancel()
		}
		return nil
	}))
	return runs
}

func (s *drainedStage) awaitInSync() {
	harness.Eventually(s.t, "all replicas are in sync", func() bool {
		topics, err := s.client.Topics(s.ctx)
		return err == nil && !slices.ContainsFunc(topics, func(topic mq.TopicInfo) bool {
			return slices.ContainsFunc(topic.Partitions, func(p mq.PartitionInfo) bool { return len(p.ISR) < len(p.Replicas) })
		})
	})
}

func (s *drainedStage) requireNoReset(m *brokerProcess) {
	log, err := os.ReadFile(filepath.Join(m.dir, "log"))
	require.NoError(s.t, err)
	for _, topic := range drainedTopics {
		require.NotRegexp(s.t, "copying the log again.* topic="+topic, string(log))
	}
}

// lastEpoch returns the epoch with which a broker's replica takes part in a comparison of logs.
func (s *drainedStage) lastEpoch(m *brokerProcess, topic string) int32 {
	const anyReplica = -2
	asked := kmsg.NewListOffsetsRequestTopicPartition()
	asked.Timestamp = mq.OffsetLatest
	req := &kmsg.ListOffsetsRequest{
		Version: 5, ReplicaID: anyReplica,
		Topics: []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{asked}}},
	}

	var resp kmsg.Response
	var err error
	harness.Eventually(s.t, "the client knows the restarted broker", func() bool {
		resp, err = s.client.RoundTrip(s.ctx, m.id, req)
		return !errors.Is(err, mq.ErrBrokerNotAvailable)
	})
	require.NoError(s.t, err)
	return resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].LeaderEpoch
}
