package bench

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
)

// Kind is something of which a broker may have many. Command grow measures how its cost grows.
type Kind struct {
	Name string
	// N is a number that takes long enough to be measured.
	N   int
	run func(ctx context.Context, cluster *mq.Cluster, c *mq.Client, n int) error
}

// Kinds are all of them. Quotas and ACLs are created with one request each.
var Kinds = []Kind{
	{"quotas", 300, singly(func(ctx context.Context, c *mq.Client, name string) error {
		return c.AlterQuotas(ctx, mq.QuotaEntity{User: name}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000000"})
	})},
	{"acls", 300, singly(func(ctx context.Context, c *mq.Client, name string) error {
		return c.CreateACLs(ctx, mq.ACL{Principal: "User:" + name, Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: name})
	})},
	{"acls-of-one-topic", 100, singly(func(ctx context.Context, c *mq.Client, name string) error {
		return c.CreateACLs(ctx, mq.ACL{Principal: "User:" + name, Operation: mq.ACLWrite, Resource: mq.ACLTopic, Name: "t"})
	})},
	{"ordered-messages", 5000, drainOrdered},
	{"compacted-keys", 300_000, compactKeys},
}

// Seconds returns the processor time that n of the kind take on a new broker.
func (k Kind) Seconds(ctx context.Context, n int) (float64, error) {
	debug.FreeOSMemory()
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{
		Brokers: 1, Servers: 1, Broker: mq.Config{Authorizer: &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}},
	})
	if err != nil {
		return 0, err
	}
	defer cluster.Close()
	c, err := cluster.Connect(ctx)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if err := c.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Configs: map[string]string{"segment.bytes": "1048576"}}); err != nil {
		return 0, err
	}
	began := ownSeconds()
	err = k.run(ctx, cluster, c, n)
	return ownSeconds() - began, err
}

func singly(create func(ctx context.Context, c *mq.Client, name string) error) func(context.Context, *mq.Cluster, *mq.Client, int) error {
	return func(ctx context.Context, _ *mq.Cluster, c *mq.Client, n int) (err error) {
		for i := 0; i < n && err == nil; i++ {
			err = create(ctx, c, fmt.Sprint("u", i))
		}
		return err
	}
}

// fillKeyed writes records to the topic, with so many keys in turn.
func fillKeyed(ctx context.Context, c *mq.Client, records, keys int) error {
	p, err := c.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	defer p.Close()
	for i := range records {
		p.Send(ctx, &mq.Record{Topic: "t", Key: fmt.Append(nil, i%keys), Value: []byte("v")}, nil)
	}
	return p.Flush(ctx)
}

// drainOrdered drains a backlog with ten keys, in the order of each.
func drainOrdered(ctx context.Context, _ *mq.Cluster, c *mq.Client, n int) error {
	q, err := c.NewQueue(mq.QueueConfig{Name: "q", Topic: "t", Concurrency: 64, OrderByKey: true})
	if err != nil {
		return err
	}
	defer q.Close()
	messages := make([]*mq.Message, n)
	for i := range messages {
		messages[i] = &mq.Message{Key: fmt.Append(nil, i%10), Value: []byte("v")}
	}
	if err := q.Send(ctx, messages...); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var handled atomic.Int64
	err = q.Receive(ctx, func(context.Context, *mq.Message) error {
		if handled.Add(1) == int64(n) {
			stop()
		}
		return nil
	})
	if handled.Load() < int64(n) {
		return errors.Join(fmt.Errorf("only %d messages came", handled.Load()), err)
	}
	return nil
}

// compactKeys writes each key twice, and waits until compaction has removed the first record of each.
func compactKeys(ctx context.Context, cluster *mq.Cluster, c *mq.Client, n int) error {
	err := fillKeyed(ctx, c, 2*n, n)
	if err == nil {
		err = c.AlterTopicConfigs(ctx, "t", mq.ConfigChange{Name: "cleanup.policy", Value: "compact"},
			mq.ConfigChange{Name: "min.cleanable.dirty.ratio", Value: "0"}, mq.ConfigChange{Name: "max.compaction.lag.ms", Value: "1000"})
	}
	for err == nil && cluster.Broker(1).CompactionStats().RecordsRemoved < int64(n) {
		err = retry.Sleep(ctx, 100*time.Millisecond)
	}
	return err
}
