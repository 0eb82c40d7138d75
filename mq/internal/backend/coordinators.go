package backend

import (
	"context"

	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/txn"
)

// GroupNameMax bounds the id of a group, in bytes.
const GroupNameMax = 1024

// Members is the group coordinator as members see it.
type Members interface {
	// NewMemberID returns a fresh id that begins with a name: the client's, or the static member's.
	NewMemberID(name string) string
	// Join and Sync call done once, on any goroutine.
	Join(group string, j group.Join, done func(group.JoinReply))
	Sync(group string, s group.Sync, done func(group.SyncReply))
	Heartbeat(group, member, instance string, generation int32) kerr.Code
	Leave(group string, leavers []group.Leaver) (kerr.Code, []kerr.Code)
}

// Consumers is the group coordinator as members of the consumer protocol (KIP-848) see it, and those who look at their groups.
type Consumers interface {
	// ConsumerHeartbeat calls done once, on any goroutine.
	ConsumerHeartbeat(group string, hb consumergroup.Heartbeat, done func(consumergroup.HeartbeatReply))
	// ValidateFetch says why a member may not ask for offsets; see consumergroup.Groups.ValidateFetch.
	ValidateFetch(group, member string, epoch int32) kerr.Code
	// DescribeConsumer describes a group; GroupIDNotFound if there is none of this protocol.
	DescribeConsumer(group string) (consumergroup.Description, kerr.Code)
	// DescribeAsClassic is Groups.Describe for clients that may know only classic groups; see consumergroup.Groups.DescribeAsClassic.
	DescribeAsClassic(name string) (group.Snapshot, kerr.Code)
	// GroupConfigs returns the configuration of any group, sorted by name.
	GroupConfigs(group string) []ConfigValue
}

// Offsets is the group coordinator as a store of offsets.
type Offsets interface {
	// MetadataBytesMax bounds the text that comes with an offset.
	MetadataBytesMax() int
	// Commit calls done once, on any goroutine, when the offsets are replicated or refused: with one code for all of them.
	Commit(c group.Commit, done func(kerr.Code))
	// CommitTxn is Commit within a transaction.
	CommitTxn(t Txn, c group.Commit, done func(kerr.Code))
	// Fetch returns the committed offset of each partition, in order; nil partitions mean all the group has. Stable asks for commits under way, too.
	Fetch(group string, partitions []group.TopicPartition, stable bool) ([]group.OffsetFetched, kerr.Code)
	// Delete forgets offsets.
	Delete(ctx context.Context, group string, partitions []group.TopicPartition) ([]kerr.Code, kerr.Code)
}

// ZnodeOffsets keeps the offsets of OffsetCommit and OffsetFetch 0, which consumers before Kafka 0.9 also read and write in ZooKeeper
// themselves. Any broker answers, and the group's coordinator knows nothing of them.
type ZnodeOffsets interface {
	// CommitToZnodes writes the offsets one by one, without their texts. After an error, some may have been written.
	CommitToZnodes(ctx context.Context, group string, offsets []group.OffsetCommit) kerr.Code
	// FetchFromZnodes returns the offset of each partition, in order.
	FetchFromZnodes(ctx context.Context, group string, partitions []group.TopicPartition) ([]group.OffsetFetched, kerr.Code)
}

// Groups is the group coordinator as administrators see it.
type Groups interface {
	Describe(group string) (group.Snapshot, kerr.Code)
	// List returns the groups that this broker coordinates.
	List() ([]consumergroup.Listed, kerr.Code)
	DeleteGroup(ctx context.Context, group string) kerr.Code
	// OffsetsTopic makes sure that __consumer_offsets exists, and returns the partition of a group.
	Coordinator(ctx context.Context, group string) (broker int32, code kerr.Code)
}

// Transactions is the transaction coordinator. What takes a done calls it once, on any goroutine.
type Transactions interface {
	// TxnCoordinator returns the broker that coordinates a transactional id.
	TxnCoordinator(ctx context.Context, id string) (broker int32, code kerr.Code)
	InitTxns(r txn.Init, done func(txn.Granted))
	// JoinTxn has partitions take part, VerifyTxn says for each whether it does.
	JoinTxn(r txn.Join, done func(kerr.Code))
	VerifyTxn(r txn.Join, done func([]kerr.Code))
	EndTxn(r txn.End, done func(txn.Granted))
	DescribeTxn(id string) (txn.Transaction, kerr.Code)
	// ListTxns returns the transactions that this broker coordinates.
	ListTxns() ([]txn.Transaction, kerr.Code)
	// OffsetsOf is the partition that holds the offsets of a group.
	OffsetsOf(group string) txn.Partition
}
