package mq

import (
	"context"
	"iter"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/client/fetchlimit"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/zk"
)

func TestCreditBoundsUnsettledMessagesAndRenewsThem(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 3}))
		q, messages := t.queue(QueueConfig{Credit: 4, Priorities: 2}), numbered(30)
		for i, m := range messages {
			m.Key, m.Priority = m.Value, i%2
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		held := make(chan *Message, len(messages))
		go func() {
			defer close(held)
			for m, err := range q.Messages(t.ctx) {
				if err == nil {
					held <- m
				}
			}
		}()
		t.pass(2 * testLock)
		require.Len(t, held, 4)
		require.Len(t, t.receive(t.queue(QueueConfig{Priorities: 2}), 2*time.Second, nil), 26, "nothing beyond the credit stays locked")
		require.NoError(t, q.Send(t.ctx, numbered(5)...))
		for range 2 {
			require.NoError(t, (<-held).Settle(t.ctx, nil))
		}
		t.pass(time.Second)
		require.Len(t, held, 4)
		require.NoError(t, q.Close())
		for m := range held {
			require.Equal(t, 1, m.Deliveries)
		}
	})
}

func TestReleasedMessageKeepsItsPlace(t *testing.T) {
	network := zk.NewMemoryNetwork()
	withQueuesOn(t, 2, network, func(t *queueTest) {
		network.Delay("mq-1", "mq-2", 5*time.Millisecond) // a release takes a while to be saved
		q := t.queue(QueueConfig{Credit: 1})
		require.NoError(t, q.Send(t.ctx, numbered(3)...))
		got := t.receive(q, 3*time.Second, func(_ context.Context, m *Message) error {
			if m.Deliveries == 1 {
				return RetryAfter(0, nil)
			}
			return nil
		})
		require.Equal(t, []string{"0/1", "0/2", "1/1", "1/2", "2/1", "2/2"}, got)
	})
}

func TestMessagesSaysWhenTheQueueIsEmpty(t *testing.T) {
	withQueues(t, 3, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Partitions: 3}))
		for _, cfg := range []QueueConfig{{WaitMax: -1, Credit: 1}, {WaitMax: -1, Priorities: 2}, {WaitMax: 300 * time.Millisecond, Credit: 5}} {
			q := t.queue(cfg)
			require.ErrorContains(t, q.Receive(t.ctx, rejectAll), "WaitMax")
			next, stop := iter.Pull2(q.Messages(t.ctx))
			for i := range 10 {
				key := []byte(strconv.Itoa(i))
				require.NoError(t, q.Send(t.ctx, &Message{Key: key, Priority: i % max(cfg.Priorities, 1)}))
				m, err, _ := next()
				require.NoError(t, err, "%+v", cfg)
				require.Equal(t, key, m.Key)
				require.NoError(t, m.Settle(t.ctx, nil))
				began := time.Now()
				_, err, _ = next()
				require.ErrorIs(t, err, ErrNoMessage)
				require.Equal(t, max(cfg.WaitMax, 0), time.Since(began).Truncate(300*time.Millisecond), "%+v", cfg)
			}
			stop()
		}
		_, err := t.c.NewQueue(QueueConfig{Name: "a", Topic: "b", Credit: 1, InFlightMax: 1})
		require.ErrorContains(t, err, "both set")
	})
}

func TestLaterLimitOfAGroupWins(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		q := t.queue(QueueConfig{})
		wide, narrow := ConfigChange{Name: share.KeyQueueDeliveries, Value: "20"}, ConfigChange{Name: share.KeyDeliveriesMax, Value: "3"}
		require.ErrorContains(t, t.c.AlterGroupConfigs(t.ctx, q.cfg.Name, wide, narrow), "want only one")
		for _, c := range []struct {
			change ConfigChange
			want   int
		}{{wide, 20}, {narrow, 3}, {wide, 20}} {
			require.NoError(t, t.c.AlterGroupConfigs(t.ctx, q.cfg.Name, c.change))
			require.NoError(t, q.Send(t.ctx, &Message{}))
			require.Len(t, t.receive(q, time.Second, func(context.Context, *Message) error { return RetryAfter(0, nil) }), c.want)
		}
		configs, err := q.groupSettings(t.ctx)
		require.NoError(t, err)
		require.True(t, configs[narrow.Name].Default)
	})
}

func TestGrantBoundsWhatIsHandedOutAndFetched(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		require.ErrorContains(t, t.queue(QueueConfig{}).Grant(1), "QueueConfig.Credit")
		q, messages := t.queue(QueueConfig{Credit: 100, Priorities: 2, StrictPriorities: true}), numbered(30)
		for _, m := range messages[10:] {
			m.Priority = 1
		}
		require.NoError(t, q.Send(t.ctx, messages...))
		require.NoError(t, q.Grant(0))
		held := make(chan *Message, len(messages))
		go func() {
			defer close(held)
			for m, err := range q.Messages(t.ctx) {
				if err == nil {
					held <- m
				}
			}
		}()
		for _, total := range []int64{0, 3, 20} {
			require.NoError(t, q.Grant(total))
			t.pass(time.Second)
			info, err := q.Info(t.ctx)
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

func TestForwardingReceiversShareABoundOnFetchedBytes(t *testing.T) {
	withQueues(t, 1, func(t *queueTest) {
		const receivers, size = 12, 900_000
		for range 4 {
			require.NoError(t, t.queue(QueueConfig{}).Send(t.ctx, &Message{Value: make([]byte, size)}))
		}

		resume := make(chan struct{})
		received := make(chan []int64, receivers)
		for _, name := range "abcdefghijkl"[:receivers] {
			q := t.queue(QueueConfig{Name: string(name), Credit: 10, IgnoreSuspects: true})
			go func() {
				var offsets []int64
				for m, err := range q.Messages(t.ctx) {
					<-resume
					if err != nil || m.Deliveries > 1 {
						break
					}
					offsets = append(offsets, m.Offset)
					if len(offsets) == 4 {
						break
					}
				}
				received <- offsets
			}()
		}

		testwait.Sleep(500 * time.Millisecond)
		held := int(t.c.unforwardedBytes.Bytes())
		close(resume)
		require.InDelta(t, fetchlimit.ClientBytesMax, held, 4*size)
		for range receivers {
			require.Equal(t, []int64{0, 1, 2, 3}, <-received)
		}
		require.Zero(t, t.c.unforwardedBytes.Bytes())
	})
}
