package grouphost

import (
	"context"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/locate"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file passes requests about committed offsets to a group's shard: the state machine of all groups in one
// partition of __consumer_offsets. askGroups and coordinator.Ask return an error code if the shard cannot take a
// request. Otherwise their callback gets the reply later.
//
// A queue records which dead letters it has sent back (redriven) as the offsets of a consumer group, whose name is the
// queue's plus share.RedriveSuffix.

// MetadataBytesMax implements backend.Offsets. A redrive group has a higher limit, since its offsets' metadata lists
// ranges of dead letters, and a client that copies the cluster must be able to commit them.
func (g *Host) MetadataBytesMax(name string) int {
	if strings.HasSuffix(name, share.RedriveSuffix) {
		return g.marksBytesMax()
	}
	return g.cfg.Broker.OffsetMetadataBytesMax
}

// Commit implements backend.Offsets.
func (g *Host) Commit(c classicgroup.Commit, done func(kerr.Code)) {
	// Wait for a shard that is loading: librdkafka tries a commit only three times, and then fails with this code.
	if s, code := g.Shard(c.Group); code == kerr.CoordinatorLoadInProgress {
		s.AwaitLoad(locate.WaitMax)
	}
	code := askGroups(g, c.Group, func(groups *consumergroup.Groups, now int64, token fsm.Token) { groups.Commit(now, token, c) }, done)
	if code != kerr.None {
		done(code)
	}
}

// Reset implements backend.Offsets. While a broker of an earlier release could become the coordinator, it is a plain
// commit, as on that broker, and so fails if the group has members.
func (g *Host) Reset(c classicgroup.Commit, done func(pause int64, _ kerr.Code)) {
	var pause int64
	reply := func(code kerr.Code) { done(pause, code) }
	if !g.cfg.Image().AllWithReplicasHave(release.GroupReset) {
		g.Commit(c, reply)
		return
	}
	code := askGroups(g, c.Group, func(groups *consumergroup.Groups, now int64, token fsm.Token) { pause = groups.Reset(now, token, c) }, reply)
	if code != kerr.None {
		reply(code)
	}
}

// CommitTxn implements backend.Offsets. The group's partition of __consumer_offsets must first join the transaction,
// so that it gets the transaction's marker.
func (g *Host) CommitTxn(t backend.Txn, c classicgroup.Commit, done func(kerr.Code)) {
	s, code := g.Shard(c.Group)
	if code != kerr.None {
		done(code)
		return
	}
	p, code := g.cfg.FindPartition(topicname.Offsets, s.Partition())
	if code != kerr.None {
		done(joinCode(code))
		return
	}

	p.Join(&t, func(j backend.Joined) {
		if j.Code != kerr.None {
			done(joinCode(j.Code))
			return
		}
		respond := func(code kerr.Code) {
			if code == kerr.InvalidTxnState && t.Abortable { // the transaction has ended meanwhile
				code = kerr.TransactionAbortable
			}
			done(code)
		}
		code := coordinator.Ask(s, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
			groups.CommitTxn(now, token, t.Producer, t.ProducerEpoch, j.Guard, c)
		}, respond)
		if code != kerr.None {
			done(code)
		}
	})
}

// joinCode translates the error of a group's partition that could not join a transaction. The client that commits
// offsets knows only the coordinator, not the partition.
func joinCode(code kerr.Code) kerr.Code {
	switch code {
	case kerr.NotLeaderOrFollower, kerr.UnknownTopicOrPartition:
		return kerr.NotCoordinator
	case kerr.NotEnoughReplicas: // the transaction's coordinator did not respond; the client should retry here
		return kerr.CoordinatorLoadInProgress
	}
	return code
}

// TxnEnded tells the groups of a partition that the marker of a producer's transaction is replicated there. Once it
// returns, an OffsetFetch either sees the outcome or is told to retry. It does not wait.
func (g *Host) TxnEnded(partition int32, producer, markerOffset int64, commit bool) {
	if s := g.shards.Shard(partition); s != nil { // otherwise the next coordinator reads the marker from the log
		s.Report(func(groups *consumergroup.Groups, now int64) { groups.EndTxn(now, producer, markerOffset, commit) })
	}
}

// allPartitions is the nil list, which selects all of a group's offsets.
var allPartitions []classicgroup.TopicPartition

// Fetch implements backend.Offsets.
func (g *Host) Fetch(name string, partitions []classicgroup.TopicPartition, stable bool) ([]classicgroup.OffsetFetched, kerr.Code) {
	var offsets []classicgroup.OffsetFetched
	code := g.withGroups(name, func(groups *consumergroup.Groups, _ int64) { offsets = groups.Committed(name, partitions, stable) })
	return offsets, code
}

// Delete implements backend.Offsets.
func (g *Host) Delete(ctx context.Context, name string, partitions []classicgroup.TopicPartition) ([]kerr.Code, kerr.Code) {
	var codes []kerr.Code
	code := g.await(ctx, name, func(groups *consumergroup.Groups, now int64, token fsm.Token) {
		codes = groups.DeleteOffsets(now, token, name, partitions)
	})
	return codes, code
}

// Positions calls keep with each consumer group's position in the given topics, so that the caller does not delete
// unread records. topics maps names to partition counts. covered lists the partitions of __consumer_offsets whose
// groups were reported.
//
// exceptQueue, if not empty, names a queue whose redrive group does not count as a reader.
func (g *Host) Positions(topics map[string]int32, exceptQueue string, keep func(group, topic string, index int32, offset int64)) (covered []int32) {
	for _, s := range g.Shards() {
		code := s.Do(func(groups *consumergroup.Groups, _ int64) {
			groups.EachPosition(topics, func(group string, tp classicgroup.TopicPartition, offset int64) {
				if exceptQueue == "" || group != exceptQueue+share.RedriveSuffix {
					keep(group, tp.Topic, tp.Partition, offset)
				}
			})
		})
		if code == kerr.None {
			covered = append(covered, s.Partition())
		}
	}
	return covered
}
