package mq

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// expiringCluster starts a broker that keeps offsets for a minute, with one record in the topic t.
func expiringCluster(ctx context.Context, t *testing.T, cfg Config) (*Cluster, *Client) {
	cfg.OffsetsRetention = time.Minute
	c := startTestCluster(ctx, t, ClusterConfig{Brokers: 1, Servers: 1, Broker: cfg})
	client, err := c.Connect(ctx)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1, Replicas: 1}))
	p, err := client.NewProducer(ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(ctx, &Record{Topic: "t", Value: []byte("v")}))
	require.NoError(t, p.Close())
	return c, client
}

func groupNames(ctx context.Context, t *testing.T, client *Client) (names []string) {
	groups, err := client.ListGroups(ctx)
	require.NoError(t, err)
	for _, g := range groups {
		names = append(names, g.Group)
	}
	return names
}

// Offsets, empty groups and transactional ids expire in a broker that is killed more often than it checks for them, and
// no sooner than in one that runs on.
func TestAgesOutliveRestarts(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c, client := expiringCluster(ctx, t, Config{TxnIDExpiration: time.Minute})
		var members []*Consumer
		for name, protocol := range map[string]GroupProtocol{"classic": GroupProtocolClassic, "consumer": GroupProtocolConsumer} {
			k, err := client.NewConsumer(ConsumerConfig{Group: name, Topics: []string{"t"}, GroupProtocol: protocol})
			require.NoError(t, err)
			take(t, k, 1)
			require.NoError(t, k.Commit(ctx))
			members = append(members, k)
		}
		testwait.Sleep(70 * time.Second) // retention counts from when the members go, not from their commits
		for _, k := range members {
			require.NoError(t, k.Close())
		}
		require.NoError(t, client.CommitOffsets(ctx, "alone", map[TopicPartition]CommittedOffset{{"t", 0}: {Offset: 1, LeaderEpoch: -1}}))
		p, err := client.NewProducer(ProducerConfig{TransactionalID: "id"})
		require.NoError(t, err)
		require.NoError(t, p.Transact(ctx, func(*Transaction) error { return nil }))
		require.NoError(t, p.Close())

		stored := func() (names []string) {
			for _, name := range []string{"alone", "classic", "consumer"} {
				offsets, err := client.CommittedOffsets(ctx, name)
				require.NoError(t, err)
				if len(offsets) > 0 {
					names = append(names, name)
				}
			}
			resp, err := client.RoundTrip(ctx, 1, kmsg.NewPtrListTransactionsRequest())
			require.NoError(t, err)
			for _, txn := range resp.(*kmsg.ListTransactionsResponse).TransactionStates {
				names = append(names, txn.TransactionalID)
			}
			return names
		}
		runs := func(n int) {
			for range n {
				require.NoError(t, c.Kill(1))
				require.NoError(t, c.Restart(ctx, 1))
				testwait.Sleep(20 * time.Second)
			}
		}
		runs(2)
		require.Equal(t, []string{"alone", "classic", "consumer", "id"}, stored())
		runs(3)
		require.Empty(t, stored())
		require.Empty(t, groupNames(ctx, t, client))
	})
}

// Consumers that are no members keep their group's offsets on a quiet topic, however they commit and however briefly
// they live. The offsets expire once they have stopped.
func TestRunningConsumersKeepTheirPositions(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		_, client := expiringCluster(ctx, t, Config{Properties: map[string]string{"offsets.retention.check.interval.ms": "1000"}})
		tp := TopicPartition{"t", 0}
		start := func(group string, auto time.Duration) *Consumer {
			k, err := client.NewConsumer(ConsumerConfig{Group: group, Partitions: map[TopicPartition]int64{tp: OffsetCommitted}, AutoCommitInterval: auto})
			require.NoError(t, err)
			return k
		}
		running := map[string]*Consumer{"automatic": start("automatic", time.Second)}
		for _, group := range []string{"manual", "restarted", "transactional"} {
			running[group] = start(group, 0)
		}
		for group, k := range running {
			if group != "transactional" {
				take(t, k, 1)
				require.NoError(t, k.Commit(ctx))
			}
		}
		p, err := client.NewProducer(ProducerConfig{TransactionalID: "id"})
		require.NoError(t, err)
		require.NoError(t, p.Transact(ctx, func(tx *Transaction) error {
			for _, err := range tx.Records(running["transactional"]) {
				return err
			}
			return nil
		}))

		for range 30 {
			require.NoError(t, running["restarted"].Close())
			running["restarted"] = start("restarted", 0)
			testwait.Sleep(5 * time.Second)
			for group := range running {
				offsets, err := client.CommittedOffsets(ctx, group)
				require.NoError(t, err)
				require.EqualValues(t, 1, offsets[tp].Offset, group)
			}
		}
		var errs []error
		for _, k := range running {
			errs = append(errs, k.Close())
		}
		require.NoError(t, errors.Join(errs...))
		testwait.Sleep(40 * time.Second)
		require.ElementsMatch(t, slices.Collect(maps.Keys(running)), groupNames(ctx, t, client))
		testwait.Sleep(25 * time.Second)
		require.Empty(t, groupNames(ctx, t, client))
	})
}

// A renewal waits for the open transaction of another producer, and must not hold up the last commit meanwhile.
func TestCloseInterruptsRenewal(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		_, client := expiringCluster(ctx, t, Config{})
		tp := TopicPartition{"t", 0}
		require.NoError(t, client.CommitOffsets(ctx, "g", map[TopicPartition]CommittedOffset{tp: {LeaderEpoch: -1}}))
		k, err := client.NewConsumer(ConsumerConfig{Group: "g", Partitions: map[TopicPartition]int64{tp: OffsetCommitted}, AutoCommitInterval: time.Hour})
		require.NoError(t, err)
		reading, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for range k.Records(reading) {
		}
		other, err := client.NewConsumer(ConsumerConfig{Group: "g", Partitions: map[TopicPartition]int64{tp: 0}})
		require.NoError(t, err)
		defer other.Close()
		take(t, other, 1)
		p, err := client.NewProducer(ProducerConfig{TransactionalID: "id"})
		require.NoError(t, err)
		defer p.Close()
		abort := errors.New("abort")
		require.ErrorIs(t, p.Transact(ctx, func(tx *Transaction) error {
			require.NoError(t, other.enlist())
			require.NoError(t, other.commitIn(ctx, tx))
			defer other.leaveTransaction(txnAborted)
			testwait.Sleep(20 * time.Second) // a renewal begins after 15 s
			require.NoError(t, k.Close())
			return abort
		}), abort)
		offsets, err := client.CommittedOffsets(ctx, "g")
		require.NoError(t, err)
		require.EqualValues(t, 1, offsets[tp].Offset)
	})
}
