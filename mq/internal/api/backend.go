package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/group"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/txn"
)

// Backend is the broker behind the connections.
type Backend struct {
	Metadata  Metadata
	Logs      Logs
	Members   Members
	Offsets   Offsets
	Groups    Groups
	Placement Placement
	// ZnodeOffsets are the offsets of consumers before Kafka 0.9.
	ZnodeOffsets ZnodeOffsets
	// Consumers are the groups of the consumer protocol.
	Consumers Consumers
	Txns      Transactions
	Admin     Admin
	// Security is nil where there are no ACLs, users or quotas.
	Security Security

	ShareMembers ShareMembers
	ShareStates  ShareStates
	Queues       Queues
}

// Metadata is what the broker knows of its cluster.
type Metadata interface {
	// Image is the newest image; never nil.
	Image() *meta.Image
	// Self is the broker's own id.
	Self() int32
	// TopicDefaults returns every topic configuration with the value that holds where a topic does not say, sorted by name.
	TopicDefaults(replicas int) []ConfigValue
	// BrokerConfigs returns the configuration of this broker, or what all brokers have been told, sorted by name.
	BrokerConfigs(all bool) []ConfigValue
	// CheckConfig says what is wrong with configurations of topics or groups, or with changes of those of brokers.
	CheckConfig(kind kmsg.ConfigResourceType, config map[string]string) error
}

// Resource is what has configurations: a topic, a group or a broker; a broker without a name stands for all of them.
type Resource struct {
	Type kmsg.ConfigResourceType
	Name string
}

// ConfigValue is one configuration with its documentation.
type ConfigValue struct {
	Name, Value, Doc string
	Default          string // the value if nobody said otherwise
	Type             kmsg.ConfigType
	ReadOnly         bool
	// Given has what gives the value first, and then what would hold instead, in order. It is empty for some defaults.
	Given []GivenConfig
}

// GivenConfig is a place where a configuration is given a value.
type GivenConfig struct {
	Name, Value string
	Source      kmsg.ConfigSource
}

// sourceOf says where a value comes from.
func sourceOf(given []GivenConfig) kmsg.ConfigSource {
	if len(given) == 0 {
		return kmsg.ConfigSourceDefaultConfig
	}
	return given[0].Source
}

// Logs finds the partitions that the broker has replicas of.
type Logs interface {
	// Find returns a partition by its topic's name; nil with UnknownTopicOrPartition or NotLeaderOrFollower.
	Find(topic string, partition int32) (Partition, kerr.Code)
	// FindByID returns a partition by its topic's id; nil with UnknownTopicID or NotLeaderOrFollower.
	FindByID(topic layout.ID, partition int32) (Partition, kerr.Code)
	// Replica returns the replica of a partition, whether it leads or not; nil if there is none. It does not wait.
	Replica(topic layout.ID, partition int32) Partition
}

// Partition is the broker's replica of one partition. Its methods may be called concurrently.
type Partition interface {
	// Append appends record batches as the leader. done is called once, inline or later on any goroutine; it must be quick.
	// records may be changed, and are not used after Append returns. budget is the request's.
	Append(records []byte, budget *codec.Budget, acks int16, done func(AppendResult))
	// AppendAlone is Append when the broker has nothing else to do: it passes the followers that watch to Serve.
	AppendAlone(records []byte, budget *codec.Budget, acks int16, done func(AppendResult))
	// Cold says that an append of size bytes has files to create, and waits for the disk.
	Cold(size int) bool
	// AppendMarker ends a producer's transaction, as the leader; done is called when that is replicated. strict is partition.AppendMarker's.
	AppendMarker(producer int64, epoch int16, m batch.Marker, strict bool, done func(kerr.Code))
	// Join asks whether a producer's batch may be part of its transaction here, and AppendTxn appends it then.
	Join(t *Txn, done func(Joined))
	AppendTxn(j Joined, records []byte, budget *codec.Budget, acks int16, done func(AppendResult))
	// Read appends record batches to dst for a consumer or a follower.
	Read(dst []byte, r *Read) ([]byte, ReadResult)
	// Fetched counts what a consumer was sent. A fetch that waits reads more often than it answers.
	Fetched(bytes int, code kerr.Code)
	// Watch has w told whenever there may be more to read; Unwatch ends that.
	Watch(w Watcher, follower bool)
	Unwatch(w Watcher)
	// Leader is the part of a partition that only leaders answer.
	Leader
}

// Leader answers questions that only a partition's leader may answer.
type Leader interface {
	// ListOffset finds an offset: at is a time in milliseconds, or OffsetLatest or its like. The end of those who read committed records only is
	// the last stable offset.
	ListOffset(currentEpoch int32, at int64, follower, committed bool) ListedOffset
	// LogEnd returns the log's end and the epoch of its last record, also on a replica that does not lead.
	LogEnd() ListedOffset
	// Producers describes the producers that the leader knows, in any order.
	Producers() ([]kmsg.DescribeProducersResponseTopicPartitionActiveProducer, kerr.Code)
	// EpochEnd answers OffsetForLeaderEpoch.
	EpochEnd(currentEpoch, asked int32) (code kerr.Code, epoch int32, end int64)
	// DeleteRecords removes what is before offset, -1 for the high watermark, and returns the new log start.
	DeleteRecords(offset int64) (logStart int64, code kerr.Code)
	// AwaitDeleted waits until the in-sync replicas have removed what is before logStart, too.
	AwaitDeleted(ctx context.Context, logStart int64) kerr.Code
}

// Txn is what a Produce says of its transaction, and of one partition's batch.
type Txn struct {
	ID            string
	Producer      int64
	ProducerEpoch int16
	Sequence      int32
	Add           bool // the partition joins the transaction by this very request, else it must have joined before
	Abortable     bool // the client knows TRANSACTION_ABORTABLE
}

// Joined is a partition's answer to Join, which AppendTxn wants: Guard is partition.Guard's, in the leader epoch.
type Joined struct {
	Code        kerr.Code
	LeaderEpoch int32
	Guard       uint64
}

// AppendResult is the outcome of an append.
type AppendResult struct {
	Code          kerr.Code
	Message       string  // for people; may be empty
	Records       []int32 // for which the batch is refused, by their places in it
	BaseOffset    int64
	LogAppendTime int64 // milliseconds, -1 if the topic keeps the producer's
	LogStart      int64
}

// Read is what a fetch asks of one partition.
type Read struct {
	// Follower is the fetching broker, -1 for a consumer; Incarnation is the number of its registration.
	Follower    int32
	Incarnation int64
	Offset      int64
	// MaxBytes bounds what is read, except that a first batch is read whole if Whole is set.
	MaxBytes     int
	Whole        bool
	CurrentEpoch int32 // -1: not checked
	LastEpoch    int32 // leader epoch of the record before Offset, -1 unknown
	LogStart     int64 // the follower's
	Committed    bool  // read_committed
	// Rack is the consumer's, if it may be sent to a follower there that has its Listener.
	Rack, Listener string
	// Holes says that the connection can take records from the files.
	Holes bool
	// Again says that this is another look on behalf of a request that was looked at before: no news of the follower.
	Again bool
}

// ReadResult is what a fetch learns of one partition besides its records.
type ReadResult struct {
	Code          kerr.Code
	HighWatermark int64
	LastStable    int64
	LogStart      int64
	// DivergingEpoch is -1, or the epoch up to which the follower's log agrees at best, ending at DivergingEnd.
	DivergingEpoch int32
	DivergingEnd   int64
	// Aborted are the aborted transactions with records in what was read, for who reads committed records only.
	Aborted []batch.AbortedTxn
	// Holes are in what was read, in order, if Read.Holes allows them. There are none with Committed.
	Holes []Hole
	// Erased, for followers: tombstones may be missing below this offset; 0: none that the follower has not seen.
	Erased int64
	// Outside, for followers: the fetching one is not among the in-sync replicas.
	Outside bool
	// Urgent, for followers: consumers read from them, so that a new high watermark is reason enough to answer.
	Urgent bool
	// Referred, for consumers: the broker ReadReplica has the records, in the consumer's rack.
	Referred    bool
	ReadReplica int32
}

// ListedOffset is the answer to ListOffset.
type ListedOffset struct {
	Code        kerr.Code
	Offset      int64 // -1: none
	Timestamp   int64 // -1: none
	LeaderEpoch int32
}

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

// Outcome is what became of a change of the cluster.
type Outcome struct {
	Code kerr.Code
	Text string
	// ID and Replicas describe a topic created.
	ID       layout.ID
	Replicas [][]int32
}

// NewTopic is a topic to create.
type NewTopic struct {
	Name         string
	Partitions   int32 // -1: the broker's default
	Replicas     int16 // -1: the broker's default
	Assignment   [][]int32
	Config       map[string]string
	ValidateOnly bool
}

// Admin changes the cluster. Calls end with their context.
type Admin interface {
	// Controls says whether this broker is the controller; if not, Forward takes requests to the one that is.
	Controls() bool
	Forward(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	Topics
	// ProducerID returns an id never given out before.
	ProducerID(ctx context.Context) (int64, error)
	// ElectLeader elects a partition's leader: the preferred one, or if unclean any replica that is alive, where there is none.
	ElectLeader(ctx context.Context, topic string, partition int32, unclean bool) Outcome
	// ControlledShutdown moves leadership off a broker; it returns how many partitions it still leads.
	ControlledShutdown(ctx context.Context, broker int32, incarnation int64) (remaining int, code kerr.Code)
}

// Topics changes topics. All but AlterConfig are for the controller only.
type Topics interface {
	CreateTopic(ctx context.Context, t NewTopic) Outcome
	CreatePartitions(ctx context.Context, topic string, total int, assignment [][]int32, validateOnly bool) Outcome
	// DeleteTopic deletes the topic of this name and id; a zero id: whatever topic has the name.
	DeleteTopic(ctx context.Context, topic string, id layout.ID) Outcome
	// AlterConfig replaces (replace) or changes the configuration of a topic, of a group, of this broker or of all; a nil value removes one.
	AlterConfig(ctx context.Context, of Resource, changes map[string]*string, replace, validateOnly bool) Outcome
	// AutoCreate creates a topic because a client asked about it, if the broker is configured to. It does not wait.
	AutoCreate(topic string) bool
}
