//go:build integration

package queue_test

import (
	"context"
	"iter"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

func TestCreditBoundsUnsettledMessagesAndRenewsThem(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
		q, messages := t.Queue(mq.QueueConfig{Credit: 4, Priorities: 2}), harness.Numbered(30)
		for i, m := range messages {
			m.Key, m.Priority = m.Value, i%2
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		held := make(chan *mq.Message, len(messages))
		go func() {
			defer close(held)
			for m, err := range q.Messages(t.Ctx) {
				if err == nil {
					held <- m
				}
			}
		}()
		t.Pass(2 * harness.LockDuration)
		require.Len(t, held, 4)
		require.Len(t, t.Receive(t.Queue(mq.QueueConfig{Priorities: 2}), 2*time.Second, nil), 26, "nothing beyond the credit stays locked")
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(5)...))
		for range 2 {
			require.NoError(t, (<-held).Settle(t.Ctx, nil))
		}
		t.Pass(time.Second)
		require.Len(t, held, 4)
		require.NoError(t, q.Close())
		for m := range held {
			require.Equal(t, 1, m.Deliveries)
		}
	})
}

func TestReleasedMessageKeepsItsPlace(t *testing.T) {
	network := zk.NewMemoryNetwork()
	harness.WithQueuesOn(t, 2, network, func(t *harness.QueueTest) {
		network.Delay("mq-1", "mq-2", 5*time.Millisecond) // a release takes a while to be saved
		q := t.Queue(mq.QueueConfig{Credit: 1})
		require.NoError(t, q.Send(t.Ctx, harness.Numbered(3)...))
		got := t.Receive(q, 3*time.Second, func(_ context.Context, m *mq.Message) error {
			if m.Deliveries == 1 {
				return mq.RetryAfter(0, nil)
			}
			return nil
		})
		require.Equal(t, []string{"0/1", "0/2", "1/1", "1/2", "2/1", "2/2"}, got)
	})
}

func TestMessagesSaysWhenTheQueueIsEmpty(t *testing.T) {
	harness.WithQueues(t, 3, func(t *harness.QueueTest) {
		require.NoError(t, t.Client.CreateTopic(t.Ctx, mq.TopicSpec{Name: "orders", Partitions: 3}))
		for _, cfg := range []mq.QueueConfig{{WaitMax: -1, Credit: 1}, {WaitMax: -1, Priorities: 2}, {WaitMax: 300 * time.Millisecond, Credit: 5}} {
			q := t.Queue(cfg)
			require.ErrorContains(t, q.Receive(t.Ctx, harness.RejectAll), "WaitMax")
			next, stop := iter.Pull2(q.Messages(t.Ctx))
			for i := range 10 {
				key := []byte(strconv.Itoa(i))
				require.NoError(t, q.Send(t.Ctx, &mq.Message{Key: key, Priority: i % max(cfg.Priorities, 1)}))
				m, err, _ := next()
				require.NoError(t, err, "%+v", cfg)
				require.Equal(t, key, m.Key)
				require.NoError(t, m.Settle(t.Ctx, nil))
				began := time.Now()
				_, err, _ = next()
				require.ErrorIs(t, err, mq.ErrNoMessage)
				require.Equal(t, max(cfg.WaitMax, 0), time.Since(began).Truncate(300*time.Millisecond), "%+v", cfg)
			}
			stop()
		}
		_, err := t.Client.NewQueue(mq.QueueConfig{Name: "a", Topic: "b", Credit: 1, InFlightMax: 1})
		require.ErrorContains(t, err, "both set")
	})
}

func TestLaterLimitOfAGroupWins(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		q := t.Queue(mq.QueueConfig{})
		wide, narrow := mq.ConfigChange{Name: share.KeyQueueDeliveries, Value: "20"}, mq.ConfigChange{Name: share.KeyDeliveriesMax, Value: "3"}
		require.ErrorContains(t, t.Client.AlterGroupConfigs(t.Ctx, q.Config().Name, wide, narrow), "want only one")
		for _, c := range []struct {
			change mq.ConfigChange
			want   int
		}{{wide, 20}, {narrow, 3}, {wide, 20}} {
			require.NoError(t, t.Client.AlterGroupConfigs(t.Ctx, q.Config().Name, c.change))
			require.NoError(t, q.Send(t.Ctx, &mq.Message{}))
			require.Len(t, t.Receive(q, time.Second, func(context.Context, *mq.Message) error { return mq.RetryAfter(0, nil) }), c.want)
		}
		configs, err := t.Client.DescribeGroupConfigs(t.Ctx, q.Config().Name)
		require.NoError(t, err)
		require.True(t, harness.ByName(configs)[narrow.Name].Default)
	})
}

func TestGrantBoundsWhatIsHandedOutAndFetched(t *testing.T) {
	harness.WithQueues(t, 1, func(t *harness.QueueTest) {
		require.ErrorContains(t, t.Queue(mq.QueueConfig{}).Grant(1), "QueueConfig.Credit")
		q, messages := t.Queue(mq.QueueConfig{Credit: 100, Priorities: 2, StrictPriorities: true}), harness.Numbered(30)
		for _, m := range messages[10:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.Ctx, messages...))
		require.NoError(t, q.Grant(0))
		held := make(chan *mq.Message, len(messages))
		go func() {
			defer close(held)
			for m, err := range q.Messages(t.Ctx) {
				if err == nil {
					held <- m
				}
			}
		}()
		for _, total := range []int64{0, 3, 20} {
			require.NoError(t, q.Grant(total))
			t.Pass(time.Second)
			info, err := q.Info(t.Ctx)
			require.NoError(t, err)
			require.Len(t, held, int(total))
			require.Equal(t, total, info.Locked)
		}
		require.NoError(t, q.Close())
		for m := range held {
			require.Equal(t, 1, m.Priority)
		}
	})
}
