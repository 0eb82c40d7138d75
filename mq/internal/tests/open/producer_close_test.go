//go:build integration

package open_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// startBilling is startBillingLoop for a loop that closes only its producer.
func (t *idleTest) startBilling(closeProducer func(*mq.Producer) error) <-chan struct{} {
	return t.startBillingLoop(func(_ *mq.Consumer, p *mq.Producer) { _ = closeProducer(p) })
}

// startBillingLoop starts a loop that defers closeLoop. It returns while the loop handles the only order, whose invoice
// will linger. The channel is closed when closeLoop has returned.
func (t *idleTest) startBillingLoop(closeLoop func(*mq.Consumer, *mq.Producer)) <-chan struct{} {
	t.topic("orders", 1)
	t.topic("invoices", 1)
	t.produce("orders", 1)
	billing := t.consumer("billing", "orders")
	producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 20 * time.Second, DeliveryTimeout: time.Minute}))
	handling := make(chan struct{})
	closed := make(chan struct{})
	t.client.Go(func(ctx context.Context) error {
		defer close(closed)
		defer closeLoop(billing, producer)
		return billing.Handle(ctx, mq.HandleConfig{}, func(ctx context.Context, _ *mq.Record) error {
			close(handling)
			<-t.client.Stopping()
			return producer.Send(ctx, &mq.Record{Topic: "invoices"}, nil)
		})
	})
	<-handling
	return closed
}

// billed returns the numbers of committed orders and of written invoices.
func (t *idleTest) billed(c *mqtest.Cluster) []int64 {
	client := c.Connect()
	committed := harness.Must(client.CommittedOffsets(t.ctx, "billing"))[mq.TopicPartition{Topic: "orders"}]
	written := harness.Must(client.ListOffsets(t.ctx, "invoices", mq.OffsetLatest))[0]
	return []int64{committed.Offset, written.Offset}
}

// delayFlush keeps Shutdown in its first step until done is closed.
func (t *idleTest) delayFlush(done <-chan struct{}) {
	handling := make(chan struct{})
	t.worker(func(context.Context, *mq.Message) error {
		close(handling)
		<-done
		return nil
	}, &mq.Message{})
	<-handling
}

func TestProducerClosedDuringTheStopWritesItsRecords(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.delayFlush(t.startBilling((*mq.Producer).Close))
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Equal(t, []int64{1, 1}, t.billed(c))
	})
}

func TestRecordThatFailsInCloseKeepsItsInputUncommitted(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.delayFlush(t.startBilling((*mq.Producer).Close))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Err: mq.ErrTopicAuthorizationFailed})
		require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrTopicAuthorizationFailed)
		require.Equal(t, []int64{0, 0}, t.billed(c))
	})
}

func TestConsumerThatClosesAfterAFailedFlushDoesNotCommit(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.delayFlush(t.startBillingLoop(func(billing *mq.Consumer, producer *mq.Producer) {
			_ = producer.Close()
			_ = billing.Close()
		}))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Err: mq.ErrTopicAuthorizationFailed})
		require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrTopicAuthorizationFailed)
		require.Equal(t, []int64{0, 0}, t.billed(c))
	})
}

func TestRebalanceAfterAFailedFlushDoesNotCommit(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		joining, joined := context.WithCancel(t.ctx)
		defer joined()
		t.delayFlush(t.startBillingLoop(func(_ *mq.Consumer, producer *mq.Producer) {
			_ = producer.Close()

			successor := harness.Must(c.Connect().NewConsumer(mq.ConsumerConfig{
				Group:      "billing",
				Topics:     []string{"orders"},
				InstanceID: "successor", // a static member comes first, and so takes the only partition
				OnAssigned: func(_ context.Context, _ *mq.Consumer, partitions []mq.TopicPartition) {
					if len(partitions) > 0 {
						joined()
					}
				},
			}))
			defer successor.Close()
			for range successor.Records(joining) {
			}
		}))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Err: mq.ErrTopicAuthorizationFailed})
		require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrTopicAuthorizationFailed)
		require.ErrorIs(t, joining.Err(), context.Canceled)
		require.Equal(t, []int64{0, 0}, t.billed(c))
	})
}

func TestAutoCommitAfterAFailedFlushDoesNotCommit(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("orders", 1)
		t.topic("invoices", 1)
		t.produce("orders", 1)
		billing := harness.Must(t.client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, AutoCommitInterval: time.Second}))
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 20 * time.Second, DeliveryTimeout: time.Minute}))
		handling := make(chan struct{})
		intervalsPassed := make(chan struct{})
		t.client.Go(func(ctx context.Context) error {
			defer time.AfterFunc(3*time.Second, func() { close(intervalsPassed) })
			defer producer.Close()
			for _, err := range billing.Records(ctx) {
				if err != nil {
					return err
				}
				close(handling)
				<-t.client.Stopping()
				if err := producer.Send(ctx, &mq.Record{Topic: "invoices"}, nil); err != nil {
					return err
				}
			}
			return nil
		})
		<-handling
		t.delayFlush(intervalsPassed)

		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Err: mq.ErrTopicAuthorizationFailed})
		require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrTopicAuthorizationFailed)
		require.Equal(t, []int64{0, 0}, t.billed(c))
	})
}

func TestConsumerThatClosesFirstLosesNoOutput(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.delayFlush(t.startBillingLoop(func(billing *mq.Consumer, producer *mq.Producer) {
			_ = billing.Close()
			_ = producer.Close()
		}))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Delay: 3 * time.Second})
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Equal(t, []int64{1, 1}, t.billed(c))
	})
}

func TestRecordThatAClosingProducerDropsKeepsItsInputUncommitted(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.delayFlush(t.startBilling(func(p *mq.Producer) error { return t.within(time.Second, p.Shutdown) }))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Times: mqtest.Always, Delay: 5 * time.Second})
		require.ErrorContains(t, t.client.Run(t.ctx, func(context.Context) error { return nil }), "was not written")
		require.Zero(t, t.billed(c)[0])
	})
}

func TestClosingProducerRefusesFurtherRecords(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		late := make(chan error, 1)
		t.delayFlush(t.startBilling(func(p *mq.Producer) error {
			time.AfterFunc(time.Second, func() { late <- p.Send(t.ctx, &mq.Record{Topic: "invoices"}, nil) })
			return p.Close()
		}))
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Times: mqtest.Always, Delay: 5 * time.Second})
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.ErrorIs(t, <-late, mq.ErrClosed)
		require.Equal(t, []int64{1, 1}, t.billed(c))
	})
}

func TestQueueShutdownKeepsItsDeadlineDuringTheStop(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		q := t.queue(mq.JobQueue("out"), &mq.Message{})
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "out", Times: mqtest.Always, Err: mq.ErrNotEnoughReplicas})
		require.Error(t, t.within(time.Second, func(ctx context.Context) error { return q.Send(ctx, &mq.Message{}) }))
		go func() { _ = t.client.Shutdown(t.ctx) }()
		<-t.client.Stopping()

		began := time.Now()
		require.ErrorIs(t, t.within(time.Second, q.Shutdown), context.DeadlineExceeded)
		require.Less(t, time.Since(began), 2*time.Second, "virtual time")
	})
}

func TestWaitOfCloseEndsInAnOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		stop  func(*idleTest)
		takes time.Duration
	}{
		"deadline": {func(t *idleTest) {
			require.ErrorIs(t, t.within(10*time.Second, t.client.Shutdown), context.DeadlineExceeded)
		}, 10 * time.Second},
		"DeliveryTimeout": {func(t *idleTest) {
			require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrDeliveryTimeout)
		}, time.Minute},
		"Client.Close": {func(t *idleTest) {
			time.AfterFunc(5*time.Second, func() { _ = t.client.Close() })
			_ = t.client.Shutdown(t.ctx)
		}, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
				closed := t.startBilling((*mq.Producer).Close)
				c.Inject(kmsg.Produce, mqtest.Fault{Topic: "invoices", Times: mqtest.Always, Err: mq.ErrNotEnoughReplicas})
				began := time.Now()
				tc.stop(t)
				<-closed
				require.InDelta(t, tc.takes.Seconds(), time.Since(began).Seconds(), 4, "records expire at periodic checks")
				require.Equal(t, []int64{0, 0}, t.billed(c))
			})
		})
	}
}

func TestCallbackClosesItsProducerDuringTheStop(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		t.topic("invoices", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 10 * time.Second}))
		require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "invoices"}, func(*mq.Record, error) { _ = producer.Close() }))
		require.NoError(t, t.within(time.Second, t.client.Shutdown))
	})
}

func TestLeaderClosesItsProducerAfterACancelledSend(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("changes", 1)
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "changes", Delay: 5 * time.Second})
		sent := make(chan error, 1)
		t.lead(func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
			producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
			defer producer.Close()
			sent <- producer.SendSync(ctx, &mq.Record{Topic: "changes"})
			return nil
		})
		testwait.Sleep(2 * time.Second)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.ErrorIs(t, <-sent, mq.ErrUnknownOutcome)
	})
}

func TestLeaderShutsItsQueueDownAfterACancelledSend(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		q := t.queue(mq.JobQueue("changes"), &mq.Message{})
		c.Inject(kmsg.Produce, mqtest.Fault{Topic: "changes", Delay: 5 * time.Second})
		sent := make(chan error, 1)
		t.lead(func(ctx context.Context, _ *zk.Client, _ *recipes.Grant) error {
			defer q.Shutdown(ctx)
			sent <- q.Send(ctx, &mq.Message{})
			return nil
		})
		testwait.Sleep(2 * time.Second)
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.ErrorIs(t, <-sent, mq.ErrUnknownOutcome)
	})
}

// The stop waits for the lock's release, and meanwhile the invoice's linger ends.
func TestRecordThatFailsWhileALockIsHeldFailsTheStop(t *testing.T) {
	inMemory(t, "mem:", func(t *idleTest) {
		harness.Must(recipes.NewMutex(harness.Must(t.client.ConnectZookeeper(t.ctx)), "/lock").Lock(t.ctx))
		refusesKeyless := map[string]string{"cleanup.policy": "compact"}
		require.NoError(t, t.client.CreateTopic(t.ctx, mq.TopicSpec{Name: "invoices", Configs: refusesKeyless}))
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: time.Second}))
		require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "invoices"}, nil))
		require.ErrorIs(t, t.client.Shutdown(t.ctx), mq.ErrInvalidRecord)
	})
}

func TestStopWritesARecordThatACallbackSendsDuringItsFlush(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("invoices", 1)
		t.topic("archive", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 20 * time.Second, DeliveryTimeout: time.Minute}))
		archive := func(r *mq.Record, _ error) {
			r.Topic = "archive"
			require.NoError(t, producer.Send(t.ctx, r, nil))
		}
		require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "invoices"}, archive))
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Len(t, c.Records("archive"), 1)
	})
}

// The second record is written while the first callback still runs, so only a callback is left after the first flush.
func TestStopWaitsForACallbackThatIsQueuedDuringItsFlush(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, c *mqtest.Cluster) {
		t.topic("steps", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{}))
		work := func() { _ = retry.Sleep(t.ctx, 50*time.Millisecond) }
		var sendNext func(*mq.Record, error)
		sendNext = func(written *mq.Record, _ error) {
			work()
			if written.Offset < 2 {
				_ = producer.Send(t.ctx, &mq.Record{Topic: "steps"}, sendNext) // a refusal shows in the count below
			}
			work()
		}
		require.NoError(t, producer.Send(t.ctx, &mq.Record{Topic: "steps"}, sendNext))
		require.NoError(t, t.client.Shutdown(t.ctx))
		require.Len(t, c.Records("steps"), 3)
	})
}

func TestStopEndsAlthoughCallbacksNeverStopSending(t *testing.T) {
	onThreeBrokers(t, func(t *idleTest, _ *mqtest.Cluster) {
		t.topic("ticks", 1)
		producer := harness.Must(t.client.NewProducer(mq.ProducerConfig{Linger: 20 * time.Second, DeliveryTimeout: time.Minute}))
		var sendAgain func(*mq.Record, error)
		sendAgain = func(r *mq.Record, _ error) { _ = producer.Send(t.ctx, r, sendAgain) } // fails once the producer is closed
		sendAgain(&mq.Record{Topic: "ticks"}, nil)
		require.NoError(t, t.client.Shutdown(t.ctx))
	})
}
