package mqtest_test

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func newQueue(t *testing.T, client *mq.Client, cfg mq.QueueConfig) *mq.Queue {
	cfg.Name, cfg.Topic = "q", "t"
	q, err := client.NewQueue(cfg)
	require.NoError(t, err)
	return q
}

// settleOne gives the queue's next message a verdict.
func settleOne(t *testing.T, q *mq.Queue, verdict error) {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for m, err := range q.Messages(ctx) {
		require.NoError(t, err)
		require.NoError(t, m.Settle(ctx, verdict))
		return
	}
	t.Fatal("the queue has no message")
}

// A broker that starts responds before it is registered, and lists no brokers if it is the first.
func TestQueueWhileNoBrokerIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		c.Produce("t", "a")
		require.NoError(t, newQueue(t, c.Connect(), mq.QueueConfig{}).Declare(t.Context()))
		early := func() *mq.Client {
			fault := c.Inject(kmsg.Metadata, mqtest.Fault{Times: mqtest.Always, Handle: func(r *mqtest.Request) kmsg.Response {
				resp := r.Serve()
				if listed, ok := resp.(*kmsg.MetadataResponse); ok {
					listed.Brokers = nil
				}
				return resp
			}})
			time.AfterFunc(time.Second, fault.Remove)
			return c.Connect()
		}
		settleOne(t, newQueue(t, early(), mq.QueueConfig{}), mq.Postpone(0))

		q := newQueue(t, early(), mq.QueueConfig{})
		require.NoError(t, q.Pause(t.Context()))
		info, err := q.Info(t.Context())
		require.NoError(t, err)
		require.True(t, info.Paused)

		groups, err := early().ListGroups(t.Context())
		require.NoError(t, err)
		require.Len(t, groups, 1)
	})
}

// A broker that is cut off from all but ZooKeeper resigns, and stays registered.
func TestQueueDoesWithoutABrokerThatIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Servers: 1})
		client := c.Connect()
		q := newQueue(t, client, mq.QueueConfig{DeadLetters: "dead"})
		require.NoError(t, q.Declare(t.Context()))
		go q.Receive(t.Context(), func(context.Context, *mq.Message) error { return mq.Reject(nil) })
		_, err := client.Request(t.Context(), "t", &mq.Message{})
		require.ErrorIs(t, err, mq.ErrRejected)
		for _, host := range []string{"", mqtest.Host(1), mqtest.Host(3)} {
			c.Network.Partition(host, mqtest.Host(2))
		}
		time.Sleep(45 * time.Second) // virtual

		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		require.NoError(t, q.Pause(ctx))
		require.NoError(t, q.Resume(ctx))
		for range 5 { // together they have no time to wait for a dial each
			require.NoError(t, q.Declare(ctx))
		}
		_, err = client.Request(ctx, "t", &mq.Message{})
		require.ErrorIs(t, err, mq.ErrRejected)
		groups, err := client.ListGroups(ctx)
		require.NoError(t, err)
		require.Len(t, groups, 1)
	})
}

// A sender of the next release adds a priority while no receiver runs.
func TestAddedPriorityKeepsUnfinishedJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		retention := mq.Config{LogRetention: time.Minute}
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: retention})
		client := c.Connect()
		require.NoError(t, newQueue(t, client, mq.QueueConfig{DeleteFinished: true}).Declare(t.Context()))
		require.NoError(t, newQueue(t, client, mq.QueueConfig{Priorities: 2}).Send(t.Context(), &mq.Message{Priority: 1}))
		time.Sleep(time.Hour)
		require.Len(t, c.Records("t.priority1"), 1)
	})
}

// t.Fatal in a handler ends its goroutine in this way.
func TestHandlerThatExitsEndsReceive(t *testing.T) {
	for _, timeout := range []time.Duration{0, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
			q := newQueue(t, c.Connect(), mq.QueueConfig{Concurrency: 2, HandlerTimeout: timeout, DeliveriesMax: 1, DeadLetters: "dead"})
			require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte("job")}))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.ErrorContains(t, q.Receive(ctx, func(context.Context, *mq.Message) error {
				runtime.Goexit()
				return nil
			}), "runtime.Goexit")
			require.Equal(t, "job", string(c.WaitRecords("dead", 1)[0].Value))
		})
	}
}

func TestReceiverLeavesACoordinatorThatHasJustMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		q, err := c.Connect().NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		receiving, stop := context.WithCancel(t.Context())
		stopped := make(chan error, 1)
		go func() { stopped <- q.Receive(receiving, func(context.Context, *mq.Message) error { return nil }) }()
		time.Sleep(time.Second)

		c.MoveCoordinator("mail", c.Coordinator("mail")%3+1)
		stop()
		require.NoError(t, <-stopped)
		_, err = q.Delete(t.Context())
		require.NoError(t, err)
	})
}
