//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/locate"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A coordinator finds a decision in its log that the third in-sync replica lacks. If it wrote markers and died, that
// replica could lead and decide the other way.
func TestDecisionThatIsNotReplicated(t *testing.T) {
	inBubble(t, 5*time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{TxnTopicNumPartitions: 1, ReplicaLagTimeMax: time.Minute}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 3, 1, nil)
		r.awaitTopic("t")
		x := r.newTxnProducer("x", true, time.Minute)
		for p := range int32(3) {
			require.Equal(t, kerr.None, x.send("t", p, "v"))
		}
		order := c.Broker(1).View().Image().Partition(topicname.Transactions, 0).Replicas
		first, second, third := order[0], order[1], order[2]
		memoryOf(c).Partition(datadir.BrokerName(third), datadir.BrokerName(first))
		memoryOf(c).Partition(datadir.BrokerName(third), datadir.BrokerName(second))
		c.Broker(first).Txns().EndTxn(txn.End{ID: "x", Producer: x.p.id, Epoch: x.p.epoch, Commit: true, Bumps: true}, func(txn.Granted) {})
		pause(ctx, time.Second)
		require.NoError(t, c.Kill(first))
		pause(ctx, 2*time.Second) // less than it takes the brokers to notice the cut
		require.Equal(t, second, c.Leader(topicname.Transactions, 0))
		own := c.Broker(second).ReplicaHost().OfTopic("t")[0].Key().Index
		require.Empty(t, r.readCommitted("t", own))
		chaosEnd(ctx, t, c)
		require.Equal(t, kerr.None, x.end(true))
		for p := range int32(3) {
			testwait.Until(t, "the transaction is committed", func() bool { return len(r.readCommitted("t", p)) == 1 })
		}
	})
}

// A transaction ends though one of its partitions has gone with its topic, whose name a smaller one has taken.
func TestTransactionOutlivesItsPartition(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.create("shrinks", 2, 3, nil)
		r.awaitTopic("shrinks")
		x := r.newTxnProducer("x", true, time.Minute)
		require.Equal(t, kerr.None, x.send("shrinks", 1, "v"))
		req := kmsg.NewPtrDeleteTopicsRequest()
		req.SetVersion(5)
		req.TopicNames, req.TimeoutMillis = []string{"shrinks"}, 10_000
		require.Zero(t, r.do(1, req).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
		r.create("shrinks", 1, 3, nil)
		require.Equal(t, kerr.None, x.end(true))
		require.Equal(t, kerr.None, x.send("t", 0, "next"))
	})
}

// AddOffsetsToTxn may be the first request that needs __consumer_offsets.
func TestOffsetsJoinBeforeTheirTopicExists(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(_ context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		require.NotZero(t, classicgroup.PartitionFor("g", 4))
		x := r.newTxnProducer("x", false, time.Minute)
		require.Equal(t, kerr.None, x.commitOffset("g", "t", 7))
		require.Equal(t, kerr.None, x.end(true))
		require.EqualValues(t, 7, r.stableOffset("g", "t"))
	})
}

// Version 6 of TxnOffsetCommit names topics by id, and tells a group that does not exist from a generation that is
// over.
func TestTxnOffsetCommitByTopicID(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(_ context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		x := r.newTxnProducer("txn", true, time.Minute)
		id := c.Broker(1).View().Image().Topics.Get("t").ID
		commit := func(version int16, id [16]byte, generation int32) kerr.Code {
			req := txnCommit(version, 7)
			req.ProducerID, req.ProducerEpoch, req.Generation, req.Topics[0].TopicID = x.p.id, x.p.epoch, generation, id
			resp := r.ask("g", req, txnCommitCode)
			require.Equal(t, version >= 6, id == resp.(*kmsg.TxnOffsetCommitResponse).Topics[0].TopicID)
			return kerr.Code(txnCommitCode(resp))
		}
		require.Equal(t, kerr.UnknownTopicID, commit(6, [16]byte{1}, -1))
		require.Equal(t, kerr.IllegalGeneration, commit(5, id, 3))
		require.Equal(t, kerr.GroupIDNotFound, commit(6, id, 3))
		require.Equal(t, kerr.None, commit(6, id, -1))
		require.Equal(t, kerr.None, x.end(true))
		require.EqualValues(t, 7, r.stableOffset("g", "t"))
	})
}

// A partition forgets an idle producer, but not while its transaction is open.
func TestProducersExpire(t *testing.T) {
	cfg := brokercfg.Config{Properties: map[string]string{"producer.id.expiration.ms": "1000", "producer.id.expiration.check.interval.ms": "300"}}
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: cfg}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		x := r.newTxnProducer("x", true, time.Minute)
		require.Equal(t, kerr.None, x.send("t", 0, "v"))
		log := c.Broker(1).ReplicaHost().OfTopic("t")[0].Log()
		pause(ctx, 3*time.Second)
		require.Len(t, log.Txns.Producers(), 1)
		require.Equal(t, kerr.None, x.end(true))
		pause(ctx, time.Second)
		require.Len(t, log.Txns.Producers(), 1)
		testwait.Until(t, "the producer is forgotten", func() bool { return len(log.Txns.Producers()) == 0 })
	})
}

// A coordinator has been replaced, and has not heard of it. The transaction has begun at its successor, so it must not
// call the commit invalid, nor the producer's next epoch fenced.
func TestReplacedCoordinatorRefusesNothing(t *testing.T) {
	withTopic(t, localcluster.Config{}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		x := r.newTxnProducer("x", true, time.Minute)
		old := c.Broker(r.txnCoordinator("x"))
		codes := make(chan kerr.Code, 1)
		ask := func() (end, join, verify kerr.Code) {
			old.Txns().EndTxn(txn.End{ID: "x", Producer: x.p.id, Epoch: x.p.epoch, Commit: true, Bumps: true}, func(g txn.Granted) { codes <- g.Code })
			end = <-codes
			next := txn.Join{ID: "x", Producer: x.p.id, Epoch: x.p.epoch + 1, Partitions: []txn.Partition{{Topic: "t"}}, Bumps: true}
			old.Txns().JoinTxn(next, func(code kerr.Code) { codes <- code })
			join = <-codes
			old.Txns().VerifyTxn(next, func(all []kerr.Code) { codes <- all[0] })
			return end, join, <-codes
		}
		end, join, verify := ask()
		require.Equal(t, []kerr.Code{kerr.InvalidTxnState, kerr.ProducerFenced, kerr.ProducerFenced}, []kerr.Code{end, join, verify})
		for _, server := range []string{"zk-1", "zk-2", "zk-3"} {
			memoryOf(c).Partition(datadir.BrokerName(old.ID()), server)
		}
		index, _ := locate.Partition(old.View().Image(), topicname.Transactions, "x")
		testwait.Until(t, "it is replaced", func() bool { l := c.Leader(topicname.Transactions, index); return l >= 0 && l != old.ID() })
		end, join, verify = ask()
		require.Equal(t, []kerr.Code{kerr.NotCoordinator, kerr.NotCoordinator, kerr.NotCoordinator}, []kerr.Code{end, join, verify})
	})
}
