package mq

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
)

const month = 30 * 24 * time.Hour

// thinnedQueue declares a queue whose segments hold about 30 of the jobs of sendNumbered.
func (t *diskTest) thinnedQueue(cfg QueueConfig) *Queue {
	require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: cfg.Topic, Configs: map[string]string{"internal.segment.bytes": "65536"}}))
	q := t.queue(cfg)
	require.NoError(t, q.Declare(t.ctx))
	return q
}

func (t *diskTest) sendNumbered(q *Queue, n int) {
	for i, job := range jobsOfSize(n, 2000) {
		job.ID = strconv.Itoa(i)
		require.NoError(t, q.Send(t.ctx, job))
	}
}

func TestThinningWaitsForEveryGroup(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.thinnedQueue(JobQueue("mail"))
		audit := t.queue(QueueConfig{Name: "audit", Topic: "mail"})
		require.NoError(t, audit.Declare(t.ctx))
		t.sendNumbered(q, 300)
		require.NoError(t, t.c.CommitOffsets(t.ctx, "readers", map[TopicPartition]CommittedOffset{{Topic: "mail"}: {Offset: 200}}))

		postponing := func(id string) func(context.Context, *Message) error {
			return func(_ context.Context, m *Message) error {
				if m.ID == id {
					return Postpone(month)
				}
				return nil
			}
		}
		require.Len(t, t.receive(q, 30*time.Second, postponing("0")), 300)
		require.Len(t, t.receive(audit, 30*time.Second, postponing("77")), 300)

		var left []int64
		for _, r := range t.records("mail") {
			left = append(left, r.Offset)
		}
		require.Equal(t, []int64{0, 77}, left[:2])
		require.Less(t, len(left), 135)
		require.EqualValues(t, 200, left[len(left)-100])
	})
}

func TestRemindersKeepOnlyTheIDsThatTheyMayRepeat(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		cfg := JobQueue("mail")
		cfg.DuplicateWindow = 5 * time.Second
		q := t.thinnedQueue(cfg)
		remind := func(id string) {
			require.NoError(t, q.Send(t.ctx, &Message{ID: id}, &Message{ID: id, Delay: 5 * time.Minute}))
		}

		require.NoError(t, q.Send(t.ctx, &Message{ID: "alone", Delay: month}))
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 5)
		require.Len(t, t.receive(q, time.Minute, nil), 5)
		require.Empty(t, t.records("mail"))

		remind("before")
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 150)
		testwait.Sleep(15 * time.Second)
		remind("between")
		require.NoError(t, q.Send(t.ctx, &Message{ID: "only", Value: []byte("only"), Delay: 5 * time.Minute}))
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 150)

		require.Len(t, t.receive(q, time.Minute, nil), 302)
		require.Less(t, len(t.records("mail")), 70)

		require.NoError(t, t.cluster.Stop(t.ctx, 1))
		require.NoError(t, t.cluster.Restart(t.ctx, 1))
		require.Equal(t, []string{"only/1"}, t.receive(q, 5*time.Minute, nil))
	})
}

func TestOneDelayedMessageKeepsNoDeliveredOnes(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.queue(JobQueue("mail"))
		require.NoError(t, q.Send(t.ctx, &Message{Delay: 2 * time.Minute}))
		for _, job := range jobsOfSize(20, 200_000) {
			job.Delay = time.Second
			require.NoError(t, q.Send(t.ctx, job))
		}
		require.Len(t, t.receive(q, time.Minute, nil), 20)

		dirs, err := t.c.LogDirs(t.ctx, 1)
		require.NoError(t, err)
		bytes := map[string]int64{}
		for partition, r := range dirs[0].Replicas {
			bytes[partition.Topic] += r.Bytes
		}
		require.Positive(t, bytes[delay.Topic])
		require.Less(t, bytes[delay.Topic], int64(1_500_000))
		require.Len(t, t.receive(q, 2*time.Minute, nil), 1)
	})
}

func TestThinningFreesAFullDisk(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.thinnedQueue(JobQueue("mail"))
		require.NoError(t, q.Send(t.ctx, &Message{}))
		require.Len(t, t.receive(q, time.Second, func(context.Context, *Message) error { return Postpone(month) }), 1)
		for _, job := range jobsOfSize(100, 60_000) {
			require.NoError(t, q.Send(t.ctx, job))
		}

		t.disk.Fill()
		require.Len(t, t.receive(q, time.Minute, nil), 100)
		require.Less(t, len(t.records("mail")), 10)
		require.NoError(t, q.Send(t.ctx, jobsOfSize(1, 200_000)...))
	})
}
