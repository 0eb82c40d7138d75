package backend

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/txn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// GroupNameMax bounds the id of a group, in bytes.
const GroupNameMax = 1024

// Members is the group coordinator for members of classic groups.
type Members interface {
	// NewMemberID returns a new member id that begins with name: the client id, or the instance id of a static member.
	NewMemberID(name string) string
	// Join and Sync call done once, on any goroutine.
	Join(group string, j classicgroup.Join, done func(classicgroup.JoinReply))
	Sync(group string, s classicgroup.Sync, done func(classicgroup.SyncReply))
	Heartbeat(group, member, instance string, generation int32) kerr.Code
	Leave(group string, leavers []classicgroup.Leaver) (kerr.Code, []kerr.Code)
}

// Consumers is the group coordinator for groups of the consumer protocol (KIP-848).
type Consumers interface {
	// ConsumerHeartbeat calls done once, on any goroutine.
	ConsumerHeartbeat(group string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply))
	// ValidateFetch checks that a member may fetch offsets; see consumergroup.Groups.ValidateFetch.
	ValidateFetch(group, member string, epoch int32) kerr.Code
	// DescribeConsumer describes a group of this protocol, or returns GroupIDNotFound.
	DescribeConsumer(group string) (consumergroup.Description, kerr.Code)
	// DescribeAsClassic serves clients that know only classic groups; see consumergroup.Groups.DescribeAsClassic.
	DescribeAsClassic(name string) (classicgroup.Snapshot, kerr.Code)
	// GroupConfigs returns the configuration of any group, sorted by name.
	GroupConfigs(group string) []ConfigValue
}

// Offsets is the group coordinator as a store of offsets.
type Offsets interface {
	// MetadataBytesMax bounds the metadata of a group's committed offset.
	MetadataBytesMax(group string) int
	// Commit calls done once, on any goroutine, when the offsets are replicated or refused. One code covers them all.
	Commit(c classicgroup.Commit, done func(kerr.Code))
	// Reset is Commit in place of the group's members, which it removes. After None, the group admits no member for
	// pause milliseconds.
	Reset(c classicgroup.Commit, done func(pause int64, _ kerr.Code))
	// CommitTxn is Commit within a transaction.
	CommitTxn(t Txn, c classicgroup.Commit, done func(kerr.Code))
	// Fetch returns the committed offset of each partition, in order. nil partitions select all of the group's. With
	// stable it also reports commits that are in progress.
	Fetch(group string, partitions []classicgroup.TopicPartition, stable bool) ([]classicgroup.OffsetFetched, kerr.Code)
	Delete(ctx context.Context, group string, partitions []classicgroup.TopicPartition) ([]kerr.Code, kerr.Code)
}

// ZnodeOffsets stores the offsets of version 0 of OffsetCommit and OffsetFetch, which consumers before Kafka 0.9 also
// access directly in ZooKeeper. Any broker serves them, without the group coordinator.
type ZnodeOffsets interface {
	// CommitToZnodes writes the offsets one by one, without metadata. After an error, some may have been written.
	CommitToZnodes(ctx context.Context, group string, offsets []classicgroup.OffsetCommit) kerr.Code
	// FetchFromZnodes returns the offset of each partition, in order.
	FetchFromZnodes(ctx context.Context, group string, partitions []classicgroup.TopicPartition) ([]classicgroup.OffsetFetched, kerr.Code)
}

// Groups is the group coordinator for administrators.
type Groups interface {
	Describe(group string) (classicgroup.Snapshot, kerr.Code)
	// List returns the groups that this broker coordinates.
	List() ([]consumergroup.Listed, kerr.Code)
	DeleteGroup(ctx context.Context, group string) kerr.Code
	// Coordinator returns the broker that coordinates a group. It creates __consumer_offsets if that is missing.
	Coordinator(ctx context.Context, group string) (broker int32, code kerr.Code)
}

// Transactions is the transaction coordinator. A method that takes done calls it once, on any goroutine.
type Transactions interface {
	// TxnCoordinator returns the broker that coordinates a transactional id.
	TxnCoordinator(ctx context.Context, id string) (broker int32, code kerr.Code)
	InitTxns(r txn.Init, done func(txn.Granted))
	// JoinTxn adds partitions to a transaction. VerifyTxn reports for each partition whether it has been added.
	JoinTxn(r txn.Join, done func(kerr.Code))
	VerifyTxn(r txn.Join, done func([]kerr.Code))
	EndTxn(r txn.End, done func(txn.Granted))
	DescribeTxn(id string) (txn.Transaction, kerr.Code)
	// ListTxns returns the transactions that this broker coordinates.
	ListTxns() ([]txn.Transaction, kerr.Code)
	// OffsetsOf returns the partition that holds the offsets of a group.
	OffsetsOf(group string) txn.Partition
}
