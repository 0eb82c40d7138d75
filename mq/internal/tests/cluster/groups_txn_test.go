//go:build integration

package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A commit whose client was told that it is not replicated may be so later, since its record stays in the log. The
// coordinator knows that, as the next one would.
func TestCommitReplicatedLate(t *testing.T) {
	withTopic(t, localcluster.Config{Broker: brokercfg.Config{ReplicaLagTimeMax: time.Second}}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 5))
		leader := r.coordinator("g")
		groups, partition := c.Broker(leader).Groups(), classicgroup.PartitionFor("g", 4)
		for _, id := range c.IDs() {
			if id != leader {
				c.Disk(id).Hang()
			}
		}
		commit := classicgroup.OffsetCommit{Topic: "t", Offset: classicgroup.Offset{Offset: 6, Metadata: "note"}}
		codes := make(chan kerr.Code, 1)
		groups.Commit(classicgroup.Commit{Group: "g", Generation: -1, Offsets: []classicgroup.OffsetCommit{commit}}, func(code kerr.Code) { codes <- code })
		testwait.Until(t, "the others leave the in-sync set", func() bool { return len(isr(c, topicname.Offsets, partition)) == 1 })
		require.Equal(t, kerr.CoordinatorNotAvailable, <-codes)
		offsets, code := groups.Fetch("g", []classicgroup.TopicPartition{commit.TopicPartition}, true)
		require.Equal(t, kerr.None, code)
		require.True(t, offsets[0].Unstable)
		for _, id := range c.IDs() {
			c.Disk(id).Resume()
		}
		testwait.Until(t, "the commit is replicated", func() bool { return r.committed("g") == 6 })
		require.Equal(t, leader, r.coordinator("g"))
	})
}

// txnCommit is a request to commit an offset of t-0 for group g, within the transaction of producer 7.
func txnCommit(version int16, offset int64) *kmsg.TxnOffsetCommitRequest {
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.SetVersion(version)
	req.TransactionalID, req.Group, req.ProducerID = "txn", "g", 7
	p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	p.Offset, p.Metadata = offset, new("note")
	t := kmsg.NewTxnOffsetCommitRequestTopic()
	t.Topic, t.Partitions = "t", append(t.Partitions, p)
	req.Topics = append(req.Topics, t)
	return req
}

func txnCommitCode(resp kmsg.Response) int16 {
	return resp.(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
}

// stable returns the stable committed offset of t-0 for group g, or -1.
func (x *txnBench) stable() (kerr.Code, int64) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.SetVersion(7)
	req.Group, req.RequireStable = "g", true
	req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}}
	code := func(r kmsg.Response) int16 { return r.(*kmsg.OffsetFetchResponse).ErrorCode }
	p := x.r.ask("g", req, code).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0]
	return kerr.Code(p.ErrorCode), p.Offset
}

// endOffsets ends the transaction of producer 7 where group g is.
func (x *txnBench) endOffsets(how batch.ControlType) {
	x.t.Helper()
	partition := classicgroup.PartitionFor("g", 4)
	testwait.Until(x.t, "the marker is written", func() bool {
		p, code := x.c.Broker(x.r.coordinator("g")).ReplicaHost().Find(topicname.Offsets, partition)
		if code != kerr.None {
			return false
		}
		done := make(chan kerr.Code, 1)
		p.AppendMarker(7, 0, batch.Marker{Type: how, Timestamp: 1}, false, func(code kerr.Code) { done <- code })
		return <-done == kerr.None
	})
}

// Offsets that a transaction commits are seen by nobody before that, whichever broker coordinates the group by then,
// and not at all if it is aborted.
func TestOffsetsOfTransactions(t *testing.T) {
	withTransactions(t, func(ctx context.Context, t *testing.T, x *txnBench) {
		require.Equal(t, kerr.None, x.r.commit("g", "", -1, 5))
		for i, how := range []batch.ControlType{batch.Abort, batch.Commit} {
			require.Zero(t, txnCommitCode(x.r.ask("g", txnCommit(int16(3+2*i), 6), txnCommitCode)))
			check := func() {
				code, _ := x.stable()
				require.Equal(t, kerr.UnstableOffsetCommit, code)
				require.EqualValues(t, 5, x.r.committed("g"))
			}
			check()
			leader := x.r.coordinator("g")
			require.NoError(t, x.c.Kill(leader))
			check()
			require.NoError(t, x.c.Restart(ctx, leader))
			x.c.Broker(leader).ReplicaHost().ConfirmTxn = x.coordinator.confirm
			x.endOffsets(how)
			code, offset := x.stable()
			require.Equal(t, kerr.None, code)
			require.EqualValues(t, 5+i, offset)
		}
		partition := classicgroup.PartitionFor("g", 4)
		asked := strings.Join(x.coordinator.asked, "; ")
		require.Contains(t, asked, fmt.Sprintf("txn 7/0 %s-%d false", topicname.Offsets, partition), "AddOffsetsToTxn has had it join")
		require.Contains(t, asked, fmt.Sprintf("txn 7/0 %s-%d true", topicname.Offsets, partition), "from version 5 on this request does")
	})
}

// Why offsets are not committed within a transaction, in words that clients of each version know.
func TestRefusedOffsetsOfTransactions(t *testing.T) {
	withTransactions(t, func(ctx context.Context, t *testing.T, x *txnBench) {
		coordinator := x.r.coordinator("g")
		require.Zero(t, txnCommitCode(x.r.ask("g", txnCommit(5, 1), txnCommitCode)))
		x.endOffsets(batch.Abort)
		ask := func(id int32, version int16, change func(req *kmsg.TxnOffsetCommitRequest)) kerr.Code {
			req := txnCommit(version, 6)
			if change != nil {
				change(req)
			}
			return kerr.Code(txnCommitCode(x.r.do(id, req)))
		}
		for _, c := range []struct {
			answer  kerr.Code
			version int16
			want    kerr.Code
		}{
			{kerr.InvalidTxnState, 3, kerr.InvalidTxnState},
			{kerr.InvalidTxnState, 4, kerr.TransactionAbortable},
			{kerr.InvalidProducerEpoch, 5, kerr.InvalidProducerEpoch},
			{kerr.InvalidProducerIDMapping, 5, kerr.InvalidProducerIDMapping},
			{kerr.ConcurrentTransactions, 5, kerr.ConcurrentTransactions},
			{kerr.NotEnoughReplicas, 2, kerr.CoordinatorLoadInProgress},
			{kerr.NotEnoughReplicas, 1, kerr.CoordinatorNotAvailable},
		} {
			x.coordinator.answer(c.answer)
			require.Equal(t, c.want, ask(coordinator, c.version, nil), "%v in version %d", c.answer, c.version)
		}
		x.coordinator.answer(kerr.None)
		require.Equal(t, kerr.NotCoordinator, ask(coordinator%3+1, 5, nil))
		require.Equal(t, kerr.InvalidGroupID, ask(coordinator, 5, func(req *kmsg.TxnOffsetCommitRequest) { req.Group = "" }))
		require.Equal(t, kerr.UnknownTopicOrPartition, ask(coordinator, 5, func(req *kmsg.TxnOffsetCommitRequest) { req.Topics[0].Topic = "nothing" }))
		require.Equal(t, kerr.OffsetMetadataTooLarge, ask(coordinator, 5, func(req *kmsg.TxnOffsetCommitRequest) {
			req.Topics[0].Partitions[0].Metadata = new(strings.Repeat("x", 5000))
		}))
		// k is in the partition of g
		require.Equal(t, kerr.IllegalGeneration, ask(coordinator, 5, func(req *kmsg.TxnOffsetCommitRequest) { req.Generation, req.Group = 1, "k" }))

		joined := x.r.join("g", "")
		x.r.sync("g", joined)
		member := func(id string, generation int32, instance *string) kerr.Code {
			return ask(coordinator, 3, func(req *kmsg.TxnOffsetCommitRequest) {
				req.MemberID, req.Generation, req.InstanceID = id, generation, instance
			})
		}
		require.Equal(t, kerr.UnknownMemberID, member("somebody", joined.Generation, nil))
		require.Equal(t, kerr.UnknownMemberID, member(joined.MemberID, joined.Generation, new("unknown")))
		require.Equal(t, kerr.IllegalGeneration, member(joined.MemberID, joined.Generation-1, nil))
		code, offset := x.stable()
		require.Equal(t, kerr.None, code, "nothing is pending")
		require.EqualValues(t, -1, offset)
		require.Equal(t, kerr.None, member(joined.MemberID, joined.Generation, nil))
	})
}
