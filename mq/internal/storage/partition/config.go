package partition

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var (
	// ErrClosed is returned by every call after Close, Abort or Delete.
	ErrClosed = errors.New("partition: closed")
	// ErrCorrupt says that the log's content is not what it must be. Damage that
	// the wal itself finds is wal.ErrCorrupt.
	ErrCorrupt = errors.New("partition: corrupt log")
	// ErrTopicID says that the directory holds another topic's partition. It is
	// to be quarantined, not deleted.
	ErrTopicID = errors.New("partition: directory belongs to another topic")
	// ErrFencedEpoch says that the call carries another leader epoch than the
	// partition's, or that the partition does not lead (or follow) in it.
	ErrFencedEpoch = errors.New("partition: leader epoch is not the current one")
	// ErrOffsetOutOfRange says that an offset is below the log start or above
	// the log end.
	ErrOffsetOutOfRange = errors.New("partition: offset out of range")
	// ErrOffsetOrder says that batches for a follower lie below its log's end.
	ErrOffsetOrder = errors.New("partition: batch below the log's end")
	// ErrMessageTooLarge says that a batch is longer than MaxMessageBytes.
	ErrMessageTooLarge = errors.New("partition: batch too large")
	// ErrInvalidRecord says that a producer may not send such a batch.
	ErrInvalidRecord = errors.New("partition: invalid record batch")
	// ErrInvalidTimestamp says that a batch's time is too far from the broker's.
	ErrInvalidTimestamp = errors.New("partition: timestamp out of range")
	// ErrUnsupportedCodec says that the batch's codec is none of the protocol's.
	ErrUnsupportedCodec = errors.New("partition: unsupported compression codec")
	// ErrUnsupportedMagic says that a batch is not of format version 2.
	ErrUnsupportedMagic = batch.ErrMagic
	// ErrOutOfOrderSequence says that a producer's sequence has a gap.
	ErrOutOfOrderSequence = errors.New("partition: out of order sequence")
	// ErrInvalidProducerEpoch says that a newer epoch of the producer was seen.
	ErrInvalidProducerEpoch = errors.New("partition: producer epoch is fenced")
	// ErrTxnState says that a batch is not of a transaction that is under way.
	ErrTxnState = errors.New("partition: no such transaction")
	// ErrCoordinatorFenced says that a marker is an old coordinator's.
	ErrCoordinatorFenced = errors.New("partition: transaction coordinator is fenced")
)

// RecordsError names the records for which a batch is refused.
type RecordsError struct {
	Records []int32 // by their places in the batch
	Err     error
}

func (e *RecordsError) Error() string { return e.Err.Error() }
func (e *RecordsError) Unwrap() error { return e.Err }

// MaxMessageBytesDefault is Settings.MaxMessageBytes where it is 0: Kafka's
// message.max.bytes.
const MaxMessageBytesDefault = 1048588

// SlackBytes is more than a dead letter's headers take; see Settings.MaxMessageBytes.
const SlackBytes = 4 << 10

// Settings are what a topic's configuration says about its log; they may change
// while the partition is open. The zero value: durable, create time, no
// retention limit.
type Settings struct {
	// Topic is the topic's name.
	Topic string
	// MaxMessageBytes bounds a batch sent by a producer. 0: MaxMessageBytesDefault.
	//
	// A dead letter, or a record that is redriven to Topic, was accepted before and has gained headers since. Alone in
	// its batch, it may exceed the bound by the size of those headers, and SlackBytes at most. If the batch is
	// compressed with zstd it may exceed it by a quarter more, as its first sender may have compressed it better.
	MaxMessageBytes int
	// DecompressedRecordBytesMax bounds each record of a compressed batch that a producer sends
	// (max.decompressed.message.bytes). 0: no bound.
	DecompressedRecordBytesMax int
	// LogAppendTime has the leader stamp batches (message.timestamp.type).
	LogAppendTime bool
	// Compacts has records without a key refused, and Compact remove those that
	// later ones supersede (cleanup.policy).
	Compacts bool
	// Compaction says when and how, if Compacts is set.
	Compaction Compaction
	// SegmentBytes and SegmentMillis are the size and the age at which a segment
	// is followed by another (segment.bytes, segment.ms). 0: the wal's default,
	// and no bound. On a vfs.Mem a segment is of 4 MiB at most.
	SegmentBytes  int64
	SegmentMillis int64
	// A record is refused if its timestamp is at least TooOld milliseconds before the leader's time, or at least TooNew
	// after it (message.timestamp.before.max.ms and .after.max.ms, plus one). 0: no bound.
	TooOld, TooNew int64
	// FlushMessages is after how many records a sync is asked for
	// (flush.messages). 0 and 1: after every append, and SyncedEnd is what is
	// synced. Above: the page cache counts, SyncedEnd is the log end, but
	// that the first records of a new segment wait until the next process would
	// find it.
	FlushMessages int64
	// RetentionBytes and RetentionMillis bound the log, in whole segments, when
	// ApplyRetention is called. 0 or less: no bound.
	RetentionBytes  int64
	RetentionMillis int64
	// DeleteDelay is how long, in milliseconds, the bytes of a record may stay in the files once the log no longer has
	// the record (file.delete.delay.ms). See Partition.Erase.
	DeleteDelay int64
}

// Compaction is what a topic's configuration says about its compaction; times are
// in milliseconds.
type Compaction struct {
	// DirtyRatio is the share of the log that must not have been compacted yet
	// for it to be worth the while (min.cleanable.dirty.ratio).
	DirtyRatio float64
	// LagMin is for how long records stay in any case (min.compaction.lag.ms),
	// LagMax after what time they are compacted in any case; 0: no bound.
	LagMin, LagMax int64
	// DeleteRetention is how long a tombstone stays once the values before it
	// are gone, for readers that have seen these (delete.retention.ms).
	DeleteRetention int64
	// MergeSpan bounds the time between the first and the last append of segments that are merged into one; 0: no
	// bound. A segment that kept taking in newer records would never be old enough for retention.
	MergeSpan int64
	// Tests set keysMax in place of compactFewKeys and compactKeysMax, and recordsMax in place of compactRecordsMax.
	keysMax    int
	recordsMax uint64
}

// durable says that a batch counts once it is synced.
func (s *Settings) durable() bool { return s.FlushMessages <= 1 }

func (s *Settings) maxMessageBytes() int {
	if s.MaxMessageBytes <= 0 {
		return MaxMessageBytesDefault
	}
	return s.MaxMessageBytes
}

// Config says where a partition lives and whom it tells.
type Config struct {
	// Dir is the partition's own directory. It is created at the first append.
	Dir string
	// FS is the file system; nil: vfs.OS.
	FS vfs.FS
	// Pack, which is FS then, may keep the directory in its journal while that is small; nil: none does.
	Pack *packfs.FS
	// Flusher is shared by the partitions of a data directory; nil: one of the
	// log's own.
	Flusher *wal.Flusher
	// TopicID is checked against the directory's, and written to it.
	TopicID [16]byte
	// Settings may be changed later by Configure.
	Settings Settings
	// OnSynced is called after SyncedEnd has advanced to end, by the flusher or
	// an appending goroutine; of two calls at once the one with the lower end may
	// come last, so use SyncedEnd. It must be quick and must not call methods
	// that change the partition. nil: nobody.
	OnSynced func(end int64)
	// OnError is called once, when a write or sync has failed: the partition
	// takes no more appends until it is opened anew. Same rules. nil: nobody.
	OnError func(err error)
	// OnDiscard is called when records have left the log, so that Erase has work to do. Same rules. nil: nobody.
	OnDiscard func()
	// Clock dates the appends; nil: the wall clock.
	Clock *clock.Clock
	// Logger gets what recovery found; nil: nobody.
	Logger *slog.Logger
}

func (c *Config) setDefaults() error {
	if c.Dir == "" {
		return fmt.Errorf("partition: Config.Dir is empty")
	}
	if c.FS == nil {
		c.FS = vfs.OS
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

// Appended is the outcome of AppendAsLeader.
type Appended struct {
	// BaseOffset is the offset of the first record.
	BaseOffset int64
	// NextOffset is the offset after the last record: what must be synced, or
	// below the high watermark, for the append to count.
	NextOffset int64
	// LogAppendTime is the time given to the batches in milliseconds, -1 if the
	// topic keeps the producer's.
	LogAppendTime int64
	// LogStart is the log start offset.
	LogStart int64
	// Duplicate says that all of it was appended before, at these offsets.
	Duplicate bool
}

// Found is a record found by its timestamp.
type Found struct {
	Offset      int64
	Timestamp   int64 // milliseconds
	LeaderEpoch int32
}
