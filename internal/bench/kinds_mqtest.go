package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// testKinds are the steps of a user's test under mqtest, N times in a row. None should wait for a timer.
var testKinds = []Kind{
	{Name: "test-caught-up", N: 5, Each: "wait", try: underMqtest(produceAndWait)},
	{Name: "test-new-topic", N: 3, Each: "topic", try: underMqtest(consumeNewTopics)},
	{Name: "test-second-member", N: 3, Each: "member", try: underMqtest(addMembers)},
	{Name: "test-restart", N: 3, Each: "restart", try: underMqtest(restartBroker)},
	{Name: "test-cancel-running", N: 3, Each: "job", try: underMqtest(cancelRunningJobs)},
	{Name: "test-poison-deliveries", N: 3, Virtual: true, try: underMqtest(failJob)},
	{Name: "test-queues", N: 10, try: testQueues},
}

// testSteps is a trial on a default cluster of mqtest, with a client.
type testSteps func(ctx context.Context, c *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error

func underMqtest(steps testSteps) trial {
	return func(ctx context.Context, n int, cost *Cost) error {
		c, err := mqtest.StartShared(mq.ClusterConfig{Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return err
		}
		return errors.Join(steps(ctx, c, c.Connect(), n, cost), c.Close())
	}
}

// startMember starts a member of a group, which signals handled after each record.
func startMember(client *mq.Client, group string, handled chan struct{}, topics ...string) error {
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: topics})
	if err != nil {
		return err
	}
	client.Go(func(ctx context.Context) error {
		return consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error {
			wake.Up(handled)
			return nil
		})
	})
	return nil
}

func produceAndWait(_ context.Context, c *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	c.CreateTopic("t", 1)
	if err := startMember(client, "g", nil, "t"); err != nil {
		return err
	}
	c.WaitMembers("g", 1)
	return cost.measure(n, func(int) error {
		c.Produce("t", "tea")
		c.WaitCaughtUp("g")
		return nil
	})
}

func consumeNewTopics(ctx context.Context, c *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	topics := busShape{topics: n}.topicNames()
	handled := make(chan struct{}, 1)
	if err := startMember(client, "g", handled, topics...); err != nil {
		return err
	}
	c.WaitMembers("g", 1)
	return cost.measure(n, func(i int) error {
		c.Produce(topics[i], "tea")
		return awaitSignal(ctx, handled)
	})
}

// addMembers adds a second member to each of n groups.
func addMembers(_ context.Context, c *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	c.CreateTopic("t", 2)
	join := func(i, members int) error {
		group := fmt.Sprint("g", i)
		if err := startMember(client, group, nil, "t"); err != nil {
			return err
		}
		c.WaitMembers(group, members)
		return nil
	}
	for i := range n {
		if err := join(i, 1); err != nil {
			return err
		}
	}
	return cost.measure(n, func(i int) error { return join(i, 2) })
}

func restartBroker(_ context.Context, c *mqtest.Cluster, _ *mq.Client, n int, cost *Cost) error {
	c.Produce("t", "tea")
	return cost.measure(n, func(int) error {
		leader := c.WaitLeader("t", 0)
		c.Kill(leader)
		c.Restart(leader)
		c.WaitInSync("t", 0, len(c.IDs()))
		return nil
	})
}

func cancelRunningJobs(ctx context.Context, _ *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	running := make(chan struct{}, 1)
	q, err := startReceiver(ctx, client, "jobs", func(ctx context.Context, _ *mq.Message) error {
		wake.Up(running)
		<-ctx.Done()
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	return cost.measure(n, func(i int) error {
		id := fmt.Sprint(i)
		if err := q.Send(ctx, &mq.Message{ID: id}); err != nil {
			return err
		}
		if err := awaitSignal(ctx, running); err != nil {
			return err
		}
		_, err := q.Cancel(ctx, id)
		return err
	})
}

// failJob delivers one job n times, with the default backoff.
func failJob(ctx context.Context, _ *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	done := make(chan struct{}, 1)
	q, err := startReceiver(ctx, client, "jobs", func(_ context.Context, m *mq.Message) error {
		if m.Deliveries < n {
			return errors.New("no such mailbox")
		}
		wake.Up(done)
		return nil
	})
	if err != nil {
		return err
	}
	return cost.measure(1, func(int) error {
		if err := q.Send(ctx, &mq.Message{}); err != nil {
			return err
		}
		return awaitSignal(ctx, done)
	})
}

// testQueues is a whole test, with its cluster's start and stop, that handles a job in each of n queues.
func testQueues(ctx context.Context, n int, cost *Cost) error {
	test := underMqtest(func(ctx context.Context, _ *mqtest.Cluster, client *mq.Client, n int, _ *Cost) error {
		handled := make(chan struct{}, 1)
		for i := range n {
			q, err := startReceiver(ctx, client, fmt.Sprint("q", i), signalJobs(handled))
			if err != nil {
				return err
			}
			if err := q.Send(ctx, &mq.Message{}); err != nil {
				return err
			}
			if err := awaitSignal(ctx, handled); err != nil {
				return err
			}
		}
		return nil
	})
	return cost.measure(1, func(int) error { return test(ctx, n, nil) })
}
