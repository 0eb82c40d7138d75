//go:build integration

package client_test

import (
	"cmp"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// firstMessage returns the first error of a queue with that configuration.
func firstMessage(ctx context.Context, client *mq.Client, cfg mq.QueueConfig) error {
	q, err := client.NewQueue(cfg)
	if err != nil {
		return err
	}
	defer q.Close()
	return cmp.Or(q.Receive(ctx, func(context.Context, *mq.Message) error { return nil }), ctx.Err())
}

// firstSend returns the error of one record, sent in a transaction if there is an id.
func firstSend(ctx context.Context, client *mq.Client, transactionalID, topic string) error {
	p, err := client.NewProducer(mq.ProducerConfig{TransactionalID: transactionalID})
	if err != nil {
		return err
	}
	defer p.Close()
	if transactionalID == "" {
		return p.SendSync(ctx, &mq.Record{Topic: topic})
	}
	return p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: topic}) })
}

// A name that is too long for the broker, or for the protocol, is refused before the caller's deadline, and harms no
// other call.
func TestLongNamesAreRefused(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1}, func(ctx context.Context, t *testing.T, c *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		require.NoError(t, firstSend(ctx, client, "", "t"))
		topics, offsets := []string{"t"}, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t", Partition: 0}: {}}
		type call func(ctx context.Context, name string) error
		consume := func(edit func(cfg *mq.ConsumerConfig, name string)) call {
			return func(ctx context.Context, name string) error {
				cfg := mq.ConsumerConfig{Topics: topics}
				edit(&cfg, name)
				return harness.FirstRecord(ctx, client, cfg)
			}
		}
		refused := func(what string, do call, sizes ...int) {
			for _, size := range sizes {
				ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
				err := do(ctx, strings.Repeat("n", size))
				if assert.Error(t, err, "%s of %d bytes", what, size) {
					assert.NoError(t, ctx.Err(), "%s of %d bytes: %.200v", what, size, err)
				}
				cancel()
			}
			require.NoError(t, firstSend(ctx, client, "", "t"), what)
		}
		for what, do := range map[string]call{
			"created topic":  func(ctx context.Context, n string) error { return client.CreateTopic(ctx, mq.TopicSpec{Name: n}) },
			"deleted topic":  func(ctx context.Context, n string) error { return client.DeleteTopics(ctx, n) },
			"grown topic":    func(ctx context.Context, n string) error { return client.CreatePartitions(ctx, n, 2) },
			"topic sent to":  func(ctx context.Context, n string) error { return firstSend(ctx, client, "", n) },
			"topic in a txn": func(ctx context.Context, n string) error { return firstSend(ctx, client, "id", n) },
			"consumed topic": consume(func(cfg *mq.ConsumerConfig, n string) { cfg.Topics = []string{n} }),
			"group's topic":  consume(func(cfg *mq.ConsumerConfig, n string) { cfg.Group, cfg.Topics = "g", []string{n} }),
			"partition": consume(func(cfg *mq.ConsumerConfig, n string) {
				cfg.Topics, cfg.Partitions = nil, map[mq.TopicPartition]int64{{Topic: n, Partition: 0}: 0}
			}),
			"committed topic": func(ctx context.Context, n string) error {
				return client.CommitOffsets(ctx, "other", map[mq.TopicPartition]mq.CommittedOffset{{Topic: n, Partition: 0}: {}})
			},
			"queue's topic": func(ctx context.Context, n string) error {
				return firstMessage(ctx, client, mq.QueueConfig{Name: "q", Topic: n})
			},
			"relay's topic": func(ctx context.Context, n string) error { _, err := client.OpenRelay(ctx, n); return err },
			"dead letters": func(ctx context.Context, n string) error {
				return firstMessage(ctx, client, mq.QueueConfig{Name: "q", Topic: "t", DeadLetters: n})
			},
		} {
			refused(what, do, 250, 32_767, 40_000, 70_000)
		}
		for what, do := range map[string]call{
			"group":           consume(func(cfg *mq.ConsumerConfig, n string) { cfg.Group = n }),
			"classic group":   consume(func(cfg *mq.ConsumerConfig, n string) { cfg.Group, cfg.GroupProtocol = n, mq.GroupProtocolClassic }),
			"committed group": func(ctx context.Context, n string) error { return client.CommitOffsets(ctx, n, offsets) },
			"described group": func(ctx context.Context, n string) error { _, err := client.DescribeGroup(ctx, n); return err },
			"queue": func(ctx context.Context, n string) error {
				return firstMessage(ctx, client, mq.QueueConfig{Name: n, Topic: "t"})
			},
			"transactional id": func(ctx context.Context, n string) error { return firstSend(ctx, client, n, "t") },
		} {
			refused(what, do, 1025, 32_767, 40_000, 70_000)
		}
		refused("instance id", consume(func(cfg *mq.ConsumerConfig, n string) { cfg.Group, cfg.InstanceID = "static", n }), 32_768, 70_000)
		refused("client id", func(ctx context.Context, n string) error {
			_, err := mq.Connect(ctx, mq.ClientConfig{Seeds: c.Addrs(), Network: c.Network(), ClientID: n})
			return err
		}, 32_768, 70_000)
	})
}

// A coordinator takes no new group, queue or transactional id beyond its limit. Those that exist go on, and a deletion
// makes space.
func TestCoordinatorsHaveLimits(t *testing.T) {
	cfg := mq.Config{GroupsMax: 1, TransactionalIDsMax: 1, OffsetsTopicNumPartitions: 1, TxnTopicNumPartitions: 1}
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		require.NoError(t, firstSend(ctx, client, "", "t"))
		commit := func(name string) error {
			return client.CommitOffsets(ctx, name, map[mq.TopicPartition]mq.CommittedOffset{{Topic: "t", Partition: 0}: {}})
		}
		join := func(protocol mq.GroupProtocol) func(string) error {
			return func(name string) error {
				return harness.FirstRecord(ctx, client, mq.ConsumerConfig{Group: name, Topics: []string{"t"}, GroupProtocol: protocol})
			}
		}
		receive := func(name string) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			err := firstMessage(ctx, client, mq.QueueConfig{Name: name, Topic: "t"})
			if ctx.Err() == nil {
				return err
			}
			return nil
		}
		for _, c := range []struct {
			name, limit string
			use         func(name string) error
		}{
			{"a", "max.groups", commit},
			{"a", "max.groups", join(mq.GroupProtocolClassic)},
			{"b", "max.groups", join(mq.GroupProtocolConsumer)},
			{"c", "max.groups", receive},
			{"d", "max.transactional.ids", func(id string) error { return firstSend(ctx, client, id, "t") }},
		} {
			require.NoError(t, c.use(c.name))
			err := c.use("one too many")
			require.ErrorIs(t, err, mq.ErrPolicyViolation, c.name)
			require.ErrorContains(t, err, c.limit)
			require.NoError(t, c.use(c.name))
		}
		require.NoError(t, client.DeleteGroups(ctx, "a", "b"))
		require.NoError(t, commit("one too many"))
	})
}

// A configuration is a znode, whether or not its group ever has a member.
func TestGroupConfigsHaveALimit(t *testing.T) {
	harness.WithClient(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Broker: mq.Config{GroupsMax: 2}}, func(ctx context.Context, t *testing.T, _ *mq.Cluster, client *mq.Client) {
		set := func(group, value string) error {
			return client.AlterGroupConfigs(ctx, group, mq.ConfigChange{Name: "queue.order.by.key", Value: value, Delete: value == ""})
		}
		require.NoError(t, cmp.Or(set("a", "true"), set("b", "true")))
		err := set("c", "true")
		require.ErrorIs(t, err, mq.ErrPolicyViolation)
		require.ErrorContains(t, err, "max.groups")
		require.NoError(t, set("a", "false"), "a configuration that exists can be changed")
		require.NoError(t, set("c", ""), "a deletion adds none")
		require.NoError(t, cmp.Or(set("a", ""), set("c", "true")))
	})
}
