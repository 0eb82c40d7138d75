//go:build integration

package queue_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

const month = 30 * 24 * time.Hour

// thinnedQueue declares a queue whose segments hold about 30 of the jobs of sendNumbered.
func (t *diskTest) thinnedQueue(cfg mq.QueueConfig) *mq.Queue {
	require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: cfg.Topic, Configs: map[string]string{"internal.segment.bytes": "65536"}}))
	q := t.Queue(cfg)
	require.NoError(t, q.Declare(t.Ctx))
	return q
}

func (t *diskTest) sendNumbered(q *mq.Queue, n int) {
	for i, job := range harness.JobsOfSize(n, 2000) {
		job.ID = strconv.Itoa(i)
		require.NoError(t, q.Send(t.Ctx, job))
	}
}

func TestThinningWaitsForEveryGroup(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.thinnedQueue(mq.JobQueue("mail"))
		audit := t.Queue(mq.QueueConfig{Name: "audit", Topic: "mail"})
		require.NoError(t, audit.Declare(t.Ctx))
		t.sendNumbered(q, 300)
		moveReadersTo := func(offset int64) {
			require.NoError(t, t.Client.CommitOffsets(t.Ctx, "readers", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "mail"}: {Offset: offset}}))
		}
		postponing := func(id string) func(context.Context, *mq.Message) error {
			return func(_ context.Context, m *mq.Message) error {
				if m.ID == id {
					return mq.Postpone(month)
				}
				return nil
			}
		}

		moveReadersTo(200)
		require.Len(t, t.Receive(q, 30*time.Second, postponing("0")), 300)
		require.Len(t, t.Records("mail"), 300, "the second queue holds every record")

		moveReadersTo(0)
		require.Len(t, t.Receive(audit, 30*time.Second, postponing("77")), 300)
		require.Len(t, t.Records("mail"), 300, "the consumer group holds every record")

		// One commit frees all the records. If they were freed one by one, a pass could come in between, and leave too
		// few bytes for another rewrite.
		moveReadersTo(200)
		testwait.Sleep(30 * time.Second)

		var left []int64
		for _, r := range t.Records("mail") {
			left = append(left, r.Offset)
		}
		require.Equal(t, []int64{0, 77}, left[:2])
		require.Less(t, len(left), 135)
		require.EqualValues(t, 200, left[len(left)-100])
	})
}

//ci:race
func TestRemindersKeepOnlyTheIDsThatTheyMayRepeat(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		cfg := mq.JobQueue("mail")
		cfg.DuplicateWindow = 5 * time.Second
		q := t.thinnedQueue(cfg)
		remind := func(id string) {
			require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: id}, &mq.Message{ID: id, Delay: 5 * time.Minute}))
		}

		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "alone", Delay: month}))
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 5)
		require.Len(t, t.Receive(q, time.Minute, nil), 5)
		require.Empty(t, t.Records("mail"))

		remind("before")
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 150)
		testwait.Sleep(15 * time.Second)
		remind("between")
		require.NoError(t, q.Send(t.Ctx, &mq.Message{ID: "only", Value: []byte("only"), Delay: 5 * time.Minute}))
		testwait.Sleep(15 * time.Second)
		t.sendNumbered(q, 150)

		require.Len(t, t.Receive(q, time.Minute, nil), 302)
		require.Less(t, len(t.Records("mail")), 70)

		require.NoError(t, t.Cluster.Stop(t.Ctx, 1))
		require.NoError(t, t.Cluster.Restart(t.Ctx, 1))
		require.Equal(t, []string{"only/1"}, t.Receive(q, 5*time.Minute, nil))
	})
}

func TestOneDelayedMessageKeepsNoDeliveredOnes(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.Queue(mq.JobQueue("mail"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{Delay: 2 * time.Minute}))
		for _, job := range harness.JobsOfSize(20, 200_000) {
			job.Delay = time.Second
			require.NoError(t, q.Send(t.Ctx, job))
		}
		require.Len(t, t.Receive(q, time.Minute, nil), 20)

		dirs, err := t.Client.LogDirs(t.Ctx, 1)
		require.NoError(t, err)
		bytes := map[string]int64{}
		for partition, r := range dirs[0].Replicas {
			bytes[partition.Topic] += r.Bytes
		}
		require.Positive(t, bytes[delay.Topic])
		require.Less(t, bytes[delay.Topic], int64(1_500_000))
		require.Len(t, t.Receive(q, 2*time.Minute, nil), 1)
	})
}

func TestThinningFreesAFullDisk(t *testing.T) {
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.thinnedQueue(mq.JobQueue("mail"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		require.Len(t, t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(month) }), 1)
		for _, job := range harness.JobsOfSize(100, 60_000) {
			require.NoError(t, q.Send(t.Ctx, job))
		}

		t.disk.Fill()
		require.Len(t, t.Receive(q, time.Minute, nil), 100)
		require.Less(t, len(t.Records("mail")), 10)
		require.NoError(t, q.Send(t.Ctx, harness.JobsOfSize(1, 200_000)...))
	})
}

func TestThinningThatFailsIsLogged(t *testing.T) {
	log := testlog.Default(t)
	withDisk(t, 1, nil, func(t *diskTest) {
		q := t.thinnedQueue(mq.JobQueue("mail"))
		require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
		require.Len(t, t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.Postpone(month) }), 1)
		t.sendNumbered(q, 300)
		require.Len(t, t.Receive(q, 100*time.Millisecond, nil), 300)

		t.readsFail.Store(true)
		defer t.readsFail.Store(false)
		testwait.Sleep(2 * time.Minute)
		require.Regexp(t, "finished messages cannot be removed.*topic=mail.*cure=", log.String())
	})
}
