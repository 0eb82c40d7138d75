//go:build integration

package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// consumingLoop passes the values of the topic "in" to a handler, in one of the ways that store their progress.
type consumingLoop func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error

var consumingLoops = map[string]consumingLoop{
	"Receive": func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error {
		q, err := client.NewQueue(mq.QueueConfig{Name: "worker", Topic: "in"})
		if err != nil {
			return err
		}
		return q.Receive(ctx, func(ctx context.Context, m *mq.Message) error { return handle(ctx, m.Value) })
	},
	"Messages": func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error {
		q, err := client.NewQueue(mq.QueueConfig{Name: "worker", Topic: "in"})
		if err != nil {
			return err
		}
		for m, err := range q.Messages(ctx) {
			if err != nil {
				return err
			}
			_ = m.Settle(ctx, handle(m.Context(), m.Value)) // the tests see a lost verdict as a repeat
		}
		return nil
	},
	"Handle": func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error {
		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "worker", Topics: []string{"in"}})
		if err != nil {
			return err
		}
		return c.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, r *mq.Record) error { return handle(ctx, r.Value) })
	},
	"Records": func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error {
		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "worker", Topics: []string{"in"}, AutoCommitInterval: time.Hour})
		if err != nil {
			return err
		}
		for r, err := range c.Records(ctx) {
			if err != nil || handle(ctx, r.Value) != nil {
				return err
			}
		}
		return nil
	},
	"Process": func(ctx context.Context, client *mq.Client, handle func(context.Context, []byte) error) error {
		c, consumerErr := client.NewConsumer(mq.ConsumerConfig{Group: "worker", Topics: []string{"in"}})
		p, producerErr := client.NewProducer(mq.ProducerConfig{TransactionalID: "worker"})
		if err := errors.Join(consumerErr, producerErr); err != nil {
			return err
		}
		return p.Process(ctx, c, func(_ *mq.Transaction, r *mq.Record) error { return handle(ctx, r.Value) })
	},
}

// shutdownRig is a bus on disk whose topic "in" has the values a, b and c, with one way to consume them.
type shutdownRig struct {
	t       *testing.T
	ctx     context.Context
	address string
	loop    consumingLoop
	client  *mq.Client
	// lingering writes only when it is flushed.
	lingering *mq.Producer
}

func newShutdownRig(ctx context.Context, t *testing.T, loop consumingLoop) *shutdownRig {
	rig := &shutdownRig{t: t, ctx: ctx, address: "file:" + t.TempDir(), loop: loop}
	rig.client, _ = harness.OpenBus(ctx, t, rig.address)
	harness.JobQueueWith(ctx, t, rig.client, "in", "a", "b", "c")
	var err error
	rig.lingering, err = rig.client.NewProducer(mq.ProducerConfig{Linger: time.Minute, AutoCreateTopics: true})
	require.NoError(t, err)
	return rig
}

func forEachConsumingLoop(t *testing.T, test func(t *testing.T, rig *shutdownRig)) {
	for name, loop := range consumingLoops {
		t.Run(name, func(t *testing.T) {
			harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
				test(t, newShutdownRig(ctx, t, loop))
			})
		})
	}
}

// start runs the loop for a second, and returns the channel of its result.
func (r *shutdownRig) start(handle func(context.Context, []byte) error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- r.loop(r.ctx, r.client, handle) }()
	testwait.Sleep(time.Second)
	return result
}

// restart opens the bus again, and returns what the loop has left and what the topic "out" holds.
func (r *shutdownRig) restart() (left string, out []string) {
	r.client, _ = harness.OpenBus(r.ctx, r.t, r.address)
	result := r.start(func(_ context.Context, value []byte) error {
		left += string(value)
		return nil
	})
	out = harness.TakeJobs(r.ctx, r.t, r.client, "out")
	require.NoError(r.t, r.client.Shutdown(r.ctx))
	require.NoError(r.t, <-result)
	return left, out
}

func TestClientShutdownLetsHandlersFinishAndSend(t *testing.T) {
	forEachConsumingLoop(t, func(t *testing.T, rig *shutdownRig) {
		idle := harness.JobQueueWith(rig.ctx, t, rig.client, "out")
		result := rig.start(func(ctx context.Context, value []byte) error {
			<-rig.client.Stopping()
			testwait.Sleep(10 * time.Second)
			return errors.Join(
				idle.Send(ctx, &mq.Message{Value: []byte("job")}),
				rig.lingering.Send(ctx, &mq.Record{Topic: "out", Value: value}, nil),
			)
		})
		concurrent := make(chan error)
		go func() { concurrent <- rig.client.Shutdown(rig.ctx) }()
		require.NoError(t, rig.client.Shutdown(rig.ctx))
		require.NoError(t, <-concurrent)
		require.NoError(t, <-result)
		require.ErrorIs(t, idle.Send(rig.ctx, &mq.Message{}), mq.ErrClosed)

		left, out := rig.restart()
		require.Equal(t, "bc", left)
		require.Equal(t, []string{"job", "a"}, out)
	})
}

func TestClientShutdownCutsAStuckHandlerAndStillFlushes(t *testing.T) {
	forEachConsumingLoop(t, func(t *testing.T, rig *shutdownRig) {
		release := make(chan struct{})
		result := rig.start(func(context.Context, []byte) error {
			<-release
			return errors.New("too late")
		})
		require.NoError(t, rig.lingering.Send(rig.ctx, &mq.Record{Topic: "out", Value: []byte("buffered")}, nil))

		ctx, cancel := context.WithTimeout(rig.ctx, 5*time.Second)
		defer cancel()
		err := rig.client.Shutdown(ctx)
		inTime := ctx.Err() == nil
		close(release)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "worker was cut short")
		require.True(t, inTime, err)
		require.NoError(t, <-result)

		left, out := rig.restart()
		require.Equal(t, "abc", left)
		require.Equal(t, []string{"buffered"}, out)
	})
}

func TestClientShutdownReportsWhatADeadBrokerCosts(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		client, _ := harness.OpenBus(ctx, t, "mem:")
		q := harness.JobQueueWith(ctx, t, client, "mail", "a")
		p, err := client.NewProducer(mq.ProducerConfig{Linger: time.Minute})
		require.NoError(t, err)
		result := make(chan error)
		go func() {
			result <- q.Receive(ctx, func(context.Context, *mq.Message) error {
				<-client.Stopping()
				return errors.Join(p.Send(ctx, &mq.Record{Topic: "mail"}, nil), client.Embedded().Kill(1))
			})
		}()
		testwait.Sleep(time.Second)

		stopping, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		err = client.Shutdown(stopping)
		require.NoError(t, <-result)
		require.ErrorContains(t, err, "writing to [mail] was cut short")
		require.ErrorIs(t, err, mq.ErrLockLost)
	})
}

func TestClientShutdownCommitsNoRecordWhoseOutputIsRefused(t *testing.T) {
	for _, name := range []string{"Handle", "Records"} {
		harness.InBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
			rig := newShutdownRig(ctx, t, consumingLoops[name])
			small := mq.TopicSpec{Name: "out", Configs: map[string]string{"max.message.bytes": "200"}}
			require.NoError(t, rig.client.CreateTopic(ctx, small))
			result := rig.start(func(ctx context.Context, _ []byte) error {
				<-rig.client.Stopping()
				testwait.Sleep(time.Millisecond)
				return rig.lingering.Send(ctx, &mq.Record{Topic: "out", Value: make([]byte, 1000)}, nil)
			})
			require.ErrorIs(t, rig.client.Shutdown(ctx), mq.ErrMessageTooLarge, name)
			require.NoError(t, <-result, name)

			left, _ := rig.restart()
			require.Equal(t, "abc", left, name)
		})
	}
}

func TestClientShutdownFromAHandlerFails(t *testing.T) {
	forEachConsumingLoop(t, func(t *testing.T, rig *shutdownRig) {
		refusals := make(chan error, 3)
		result := rig.start(func(ctx context.Context, _ []byte) error {
			refusals <- rig.client.Shutdown(ctx)
			return nil
		})
		require.ErrorContains(t, <-refusals, "called from a handler")
		require.NoError(t, rig.client.Shutdown(rig.ctx))
		require.NoError(t, <-result)
	})
}

// A stop signal can overtake the goroutines that a service has just started.
func TestLoopsThatBeginAfterClientShutdownReturnNil(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		client, _ := harness.OpenBus(ctx, t, "mem:")
		q := harness.JobQueueWith(ctx, t, client, "mail", "a")
		c, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"mail"}})
		require.NoError(t, err)
		p, err := client.NewProducer(mq.ProducerConfig{TransactionalID: "t"})
		require.NoError(t, err)
		require.NoError(t, client.Shutdown(ctx))

		require.NoError(t, q.Receive(ctx, func(context.Context, *mq.Message) error { return nil }))
		require.NoError(t, c.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil }))
		require.NoError(t, p.Process(ctx, c, func(*mq.Transaction, *mq.Record) error { return nil }))
	})
}

func TestClientShutdownDrainsSubscriptions(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		client, _ := harness.OpenBus(ctx, t, "mem:")
		relay, err := client.OpenRelay(ctx, "news")
		require.NoError(t, err)
		var handled []error
		_, err = relay.Subscribe(ctx, mq.SubscriptionConfig{}, func(ctx context.Context, _ *mq.Message) error {
			testwait.Sleep(time.Second)
			handled = append(handled, ctx.Err())
			return nil
		})
		require.NoError(t, err)
		for range 3 {
			require.NoError(t, relay.Publish(ctx, &mq.Message{}))
		}

		require.NoError(t, client.Shutdown(ctx))
		require.Equal(t, []error{nil, nil, nil}, handled)
	})
}
