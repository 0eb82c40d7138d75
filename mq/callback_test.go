package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// closing is a callback that closes something, and says when that has returned.
type closing struct {
	t    *testing.T
	what func() error
	done chan struct{}
}

func newClosing(t *testing.T) *closing { return &closing{t: t, done: make(chan struct{}, 9)} }

func (c *closing) now() {
	if err := c.what(); err != nil {
		c.t.Errorf("closing within a callback: %v", err)
	}
	c.done <- struct{}{}
}

func (c *closing) rebalance(context.Context, *Consumer, []TopicPartition) { c.now() }

// closingAssignor closes while it assigns.
type closingAssignor struct {
	Assignor
	*closing
}

func (a closingAssignor) Assign(members []GroupMember, partitions map[string]int32) map[string][]TopicPartition {
	a.now()
	return a.Assignor.Assign(members, partitions)
}

// TestCloseWithinCallback closes a consumer, or its client, within each of the functions that it calls. Another Close
// waits until nothing of it is left: the member has gone by then.
func TestCloseWithinCallback(t *testing.T) {
	callbacks := map[string]func(cfg *ConsumerConfig, c *closing) (rebalance Error){
		"OnAssigned": func(cfg *ConsumerConfig, c *closing) Error { cfg.OnAssigned = c.rebalance; return 0 },
		"OnRevoked": func(cfg *ConsumerConfig, c *closing) Error {
			cfg.OnRevoked = c.rebalance
			return ErrRebalanceInProgress
		},
		"OnLost": func(cfg *ConsumerConfig, c *closing) Error { cfg.OnLost = c.rebalance; return ErrIllegalGeneration },
		"Assign": func(cfg *ConsumerConfig, c *closing) Error {
			cfg.Assignors = []Assignor{closingAssignor{RangeAssignor, c}}
			return 0
		},
	}
	for name, use := range callbacks {
		for _, whole := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					f := newFakeCluster(t, 1)
					f.topic("t", 1)
					f.fill("t", 0, 2)
					client := f.connect()
					closes := newClosing(t)
					cfg := ConsumerConfig{Group: "g", Topics: []string{"t"}}
					code := use(&cfg, closes)
					created := make(chan struct{})
					var end func() error
					closes.what = func() error { <-created; return end() }
					c, err := client.NewConsumer(cfg)
					require.NoError(t, err)
					end = c.Close
					if whole {
						end = client.Close
					}
					close(created)
					if code != 0 {
						take(t, c, 2)
						f.rebalanceNext(code)
					}
					<-closes.done
					require.NoError(t, end())
					require.Equal(t, 1, f.requests("LeaveGroup"))
					for _, err := range c.Records(context.Background()) {
						require.ErrorIs(t, err, ErrClosed)
					}
				})
			})
		}
	}
}

// TestProducerClosedWithinCallback closes a producer, or its client, when the first record was written: the callbacks
// of the others run all the same, and another Close waits for them.
func TestProducerClosedWithinCallback(t *testing.T) {
	for _, whole := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			f.topic("t", 1)
			client := f.connect()
			p, err := client.NewProducer(ProducerConfig{Linger: time.Second})
			require.NoError(t, err)
			var errs []error
			closed := make(chan struct{})
			for i := range 3 {
				require.NoError(t, p.Send(t.Context(), &Record{Topic: "t"}, func(_ *Record, err error) {
					errs = append(errs, err)
					if i > 0 {
						return
					}
					require.NoError(t, p.Send(t.Context(), &Record{Topic: "t"}, func(_ *Record, err error) { errs = append(errs, err) }))
					require.ErrorContains(t, p.Flush(t.Context()), "callback")
					require.ErrorContains(t, p.Shutdown(t.Context()), "callback")
					if whole {
						require.NoError(t, client.Close())
					} else {
						require.NoError(t, p.Close())
					}
					close(closed)
				}))
			}
			<-closed
			require.NoError(t, client.Close())
			require.Len(t, errs, 4)
			require.Equal(t, []error{nil, nil, nil}, errs[:3])
			require.ErrorIs(t, errs[3], ErrClosed)
		})
	}
}

// TestCallbacksCloseOneAnother has two producers fail at once, each of which closes both, the other one first.
func TestCallbacksCloseOneAnother(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		client := f.connect()
		producers := make([]*Producer, 2)
		ready, closed := make(chan struct{}, 2), make(chan struct{}, 2)
		for i := range producers {
			p, err := client.NewProducer(ProducerConfig{})
			require.NoError(t, err)
			producers[i] = p
		}
		both := make(chan struct{})
		for i, p := range producers {
			require.NoError(t, p.Send(t.Context(), &Record{Topic: "t"}, func(*Record, error) {
				ready <- struct{}{}
				<-both
				require.NoError(t, producers[1-i].Close())
				require.NoError(t, p.Close())
				closed <- struct{}{}
			}))
		}
		<-ready
		<-ready
		close(both)
		<-closed
		<-closed
	})
}

// TestCloseWaitsForOtherCallbacks closes a producer within a callback of a consumer: its callbacks have run when Close
// returns, as everywhere else.
func TestCloseWaitsForOtherCallbacks(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		client := f.connect()
		p, err := client.NewProducer(ProducerConfig{Linger: time.Hour})
		require.NoError(t, err)
		ran := make(chan bool, 1)
		_, err = client.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}, OnAssigned: func(ctx context.Context, _ *Consumer, _ []TopicPartition) {
			called := false
			require.NoError(t, p.Send(ctx, &Record{Topic: "t"}, func(*Record, error) { called = true }))
			require.NoError(t, p.Shutdown(ctx))
			ran <- called
		}})
		require.NoError(t, err)
		require.True(t, <-ran)
	})
}

// TestClusterClosedWithinCallback ends the cluster that a client of this process belongs to.
func TestClusterClosedWithinCallback(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1}))
		p, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		closes := newClosing(t)
		closes.what = c.Close
		_, err = client.NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"t"}, OnAssigned: func(ctx context.Context, _ *Consumer, _ []TopicPartition) {
			require.NoError(t, p.Send(ctx, &Record{Topic: "t"}, func(*Record, error) { closes.now() }))
		}})
		require.NoError(t, err)
		<-closes.done
		require.NoError(t, client.Close())
	})
}
