//go:build integration

package open_test

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// These tests cover the cases of R42 that TestEveryWayToPassOn has no axis for.

func TestRewindOutsideTheLoopBodyGoesByTheFields(t *testing.T) {
	runPassingCell(t, "negative offset", inputSucceeds, func(c *passingCell) {
		consumer := c.consumer()
		var first *mq.Record
		for r, err := range consumer.Records(c.stopAfter(time.Second)) {
			require.NoError(c, err)
			if r.Offset == 0 {
				first = r
			}
		}

		first.Offset = -1 // as a failed Send leaves it
		require.ErrorIs(c, consumer.Rewind(first), mq.ErrInvalidRecord)
		first.Offset = 1
		require.NoError(c, consumer.Rewind(first))
		require.Equal(c, []string{"v1", "v2"}, harness.Take(c, consumer, 2))
	})
}

func TestHeadersThatAHookHasSetShareNoArray(t *testing.T) {
	addHeader := func(ctx context.Context, op *mq.Operation) (context.Context, func(error)) {
		op.Headers = append(slices.Grow(op.Headers, 2), mq.Header{Key: "trace"})
		return ctx, nil
	}
	runPassingCell(t, "records and messages", inputSucceeds, func(c *passingCell) {
		cfg := c.client.Config()
		cfg.OnHandle = addHeader
		client := harness.Must(mq.Connect(c.ctx, cfg))
		defer client.Close()

		handled := 0
		consumer := harness.Must(client.NewConsumer(mq.ConsumerConfig{Topics: []string{"in"}}))
		for r, err := range consumer.Records(c.stopAfter(time.Second)) {
			require.NoError(c, err)
			c.appendTwice(r.Headers)
			handled++
		}
		q := harness.Must(client.NewQueue(mq.QueueConfig{Name: "q", Topic: "in"}))
		require.NoError(c, q.Receive(c.stopAfter(time.Second), func(_ context.Context, m *mq.Message) error {
			c.appendTwice(m.Headers)
			handled++
			return nil
		}))
		require.Equal(c, 2*inputCount, handled)
	})
}

func TestRedrivenRecordStillNamesItsGroup(t *testing.T) {
	runPassingCell(t, "Consumer.Records", inputSucceeds, func(c *passingCell) {
		c.redriveRecords()
		var addressees []string
		for r, err := range c.consumer().Records(c.stopAfter(time.Second)) {
			require.NoError(c, err)
			addressees = append(addressees, harness.HeaderText(r, "vivarium.queue"))
		}
		require.Equal(c, slices.Repeat([]string{passingGroup}, inputCount), addressees)
		require.Empty(c, c.read("in", inputCount), "another consumer skips the copies")
	})
}

func TestQueuesMadeInALoopShareNoFilter(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		client, _ := harness.OpenBus(ctx, t, "mem:")
		regions := []string{"eu", "us"}
		filter := mq.Filter{Subjects: make([]string, 1), Headers: map[string]string{}}
		var queues []*mq.Queue
		for _, region := range regions {
			filter.Subjects[0] = region
			filter.Headers["region"] = region
			queues = append(queues, harness.Must(client.NewQueue(mq.QueueConfig{Name: region, Topic: "orders", Filter: filter})))
		}

		for i, region := range regions {
			want := mq.Filter{Subjects: []string{region}, Headers: map[string]string{"region": region}}
			require.Equal(t, want, queues[i].Config().Filter)
		}
	})
}

func TestCallbacksOfAGroupMayChangeTheirPartitions(t *testing.T) {
	runPassingCell(t, "clear", inputSucceeds, func(c *passingCell) {
		clearAll := func(_ context.Context, _ *mq.Consumer, partitions []mq.TopicPartition) { clear(partitions) }
		consumer := harness.Must(c.client.NewConsumer(mq.ConsumerConfig{
			Group: "billing", Topics: []string{"in"}, OnAssigned: clearAll, OnRevoked: clearAll,
		}))
		var values []string
		require.NoError(c, consumer.Handle(c.stopAfter(time.Second), mq.HandleConfig{}, func(_ context.Context, r *mq.Record) error {
			values = append(values, string(r.Value))
			return nil
		}))
		require.Equal(c, "[v0 v1 v2]", fmt.Sprint(values))
	})
}

func TestHeadersOfRepliesAndListedMessagesShareNoArray(t *testing.T) {
	runPassingCell(t, "waiting, dead and reply", inputSucceeds, func(c *passingCell) {
		appendToAll := func(list iter.Seq2[*mq.ListedMessage, error]) (n int) {
			for m, err := range list {
				require.NoError(c, err)
				c.appendTwice(m.Headers)
				n++
			}
			return n
		}
		q := harness.Must(c.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "in", DeadLetters: "dead"}))
		require.NoError(c, q.Declare(c.ctx))
		require.Equal(c, inputCount, appendToAll(q.Waiting(c.ctx)))
		require.NoError(c, q.Receive(c.stopAfter(time.Second), harness.RejectAll))
		require.Equal(c, inputCount, appendToAll(q.DeadLetters(c.ctx)))

		c.client.Go(func(ctx context.Context) error {
			return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return m.Reply(ctx, m) })
		})
		c.appendTwice(harness.Must(c.client.Request(c.ctx, "in", &mq.Message{Headers: passingInput(0).Headers})).Headers)
	})
}
