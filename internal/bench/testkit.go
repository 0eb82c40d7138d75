package bench

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// unitTestRow measures what a small test costs on real ports, with franz-go as its client.
func unitTestRow() Row {
	return Row{
		Name: "kafka/unit-test", Title: "a test that starts one broker, produces, consumes in a group and stops: processor time",
		Unit: "ms", Lower: true, Subjects: []Subject{
			{Name: "mqtest", Role: Ours, Start: timeUnitTests(testOnMqtest)},
			{Name: "kfake", Role: Peer, Start: timeUnitTests(testOnKfake)},
			{Name: "mqtest without a client", Role: Ceiling, Start: timeUnitTests(startAndStop)},
		},
	}
}

// timeUnitTests repeats a test for Env.Dur, and measures the processor time of one run, in milliseconds.
func timeUnitTests(test func(context.Context) error) func(context.Context, *Env) (*Bench, error) {
	return func(_ context.Context, env *Env) (*Bench, error) {
		return &Bench{Run: func(ctx context.Context) (float64, error) {
			began := time.Now()
			cpuSecondsBefore := ownSeconds()
			tests := 0
			for tests == 0 || time.Since(began) < env.Dur {
				if err := test(ctx); err != nil {
					return 0, err
				}
				tests++
			}
			return (ownSeconds() - cpuSecondsBefore) * 1000 / float64(tests), nil
		}}, nil
	}
}

func testOnMqtest(ctx context.Context) error {
	return withMqtest(func(addrs []string) error { return produceAndConsume(ctx, addrs) })
}

func startAndStop(context.Context) error {
	return withMqtest(func([]string) error { return nil })
}

// withMqtest runs a test on a new broker that has the topic.
func withMqtest(test func(addrs []string) error) error {
	c, err := mqtest.StartShared(mq.ClusterConfig{Brokers: 1, Servers: 1}, mqtest.RealPorts())
	if err != nil {
		return err
	}
	c.CreateTopic(mqTopic, 1)
	return errors.Join(test(c.Addrs()), c.Close())
}

func testOnKfake(ctx context.Context) error {
	c, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, mqTopic))
	if err != nil {
		return err
	}
	defer c.Close()
	return produceAndConsume(ctx, c.ListenAddrs())
}

// produceAndConsume writes a record with one client, and reads and commits it with another.
func produceAndConsume(ctx context.Context, addrs []string) error {
	producer, err := kgo.NewClient(kgo.SeedBrokers(addrs...))
	if err != nil {
		return err
	}
	defer producer.Close()
	if err := producer.ProduceSync(ctx, &kgo.Record{Topic: mqTopic, Value: []byte("tea")}).FirstErr(); err != nil {
		return err
	}

	consumer, err := kgo.NewClient(kgo.SeedBrokers(addrs...), kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(mqTopic))
	if err != nil {
		return err
	}
	defer consumer.Close()
	if err := consumer.PollFetches(ctx).Err(); err != nil {
		return err
	}
	return consumer.CommitUncommittedOffsets(ctx)
}
