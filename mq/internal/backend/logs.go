package backend

import (
	"context"
	"io"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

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

// What ListOffsets asks for in the place of a time.
const (
	OffsetLatest        = -1
	OffsetEarliest      = -2
	OffsetMaxTimestamp  = -3 // the first of the records with the largest timestamp (KIP-734)
	OffsetEarliestLocal = -4 // all records are local here
	// Offsets in tiered storage, of which there are none.
	OffsetLatestTiered  = -5
	OffsetPendingUpload = -6
)

// ListedOffset is the answer to ListOffset.
type ListedOffset struct {
	Code        kerr.Code
	Offset      int64 // -1: none
	Timestamp   int64 // -1: none
	LeaderEpoch int32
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

// Hole is a part of a consumer's fetch answer whose bytes are not in its buffer: the kernel sends them from the log's file. The buffer
// has room for them all the same, so that lengths, budgets and quotas count them.
type Hole struct {
	At, Len int
	From    io.WriterTo
}

// Answered reports whether what a leader says of a partition ends the follower's question about it.
func Answered(p *kmsg.FetchResponseTopicPartition) bool {
	return len(p.RecordBatches) > 0 || p.ErrorCode != 0 || p.DivergingEpoch.Epoch >= 0 || p.SnapshotID.EndOffset > 0
}

// Answered is the function Answered on the leader's side; n is how many bytes of records there are.
func (r *ReadResult) Answered(n int) bool {
	return n > 0 || r.Code != kerr.None || r.DivergingEpoch >= 0 || r.Erased > 0
}

// Watcher is told of a partition that it watches.
type Watcher interface {
	// Wake says that there may be more to read, Note that nothing but what is told with records has changed. Neither blocks.
	Wake()
	Note()
}

// InlineWatcher is a Watcher that can respond on its caller's goroutine: a follower's fetch session.
type InlineWatcher interface {
	Watcher
	// Serve is like Wake, but responds to a parked fetch before it returns. It may read logs, so the caller must hold no
	// lock. It never waits for a connection.
	Serve()
}

// Serve calls w.Serve if w is an InlineWatcher, and w.Wake otherwise.
func Serve(w Watcher) {
	if inline, ok := w.(InlineWatcher); ok {
		inline.Serve()
	} else {
		w.Wake()
	}
}

// Waiter is woken when a partition it watches may have more to read.
type Waiter struct{ c chan struct{} }

// NewWaiter returns a waiter that nobody has woken.
func NewWaiter() *Waiter { return &Waiter{c: make(chan struct{}, 1)} }

// Wake wakes the waiter. It never blocks.
func (w *Waiter) Wake() {
	select {
	case w.c <- struct{}{}:
	default:
	}
}

// Note implements Watcher.
func (w *Waiter) Note() {}

// Woken is received from when the waiter was woken.
func (w *Waiter) Woken() <-chan struct{} { return w.c }
