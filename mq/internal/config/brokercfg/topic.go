package brokercfg

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// TopicSettings are the typed values of a topic's configs, with the broker's defaults applied.
type TopicSettings struct {
	// Thins says that finished messages are removed from the middle of the log too. A compacted log must keep its
	// tombstones.
	Thins bool

	Log       partition.Settings
	MinInsync int
	Durable   bool // records are synced before they are acknowledged
	Retains   bool // the cleanup policy deletes old records
	// FlushMillis is how long records may stay unsynced; 0 means no limit.
	FlushMillis int64
}

// Harden overrides the topic's flush settings so that records are synced before they are acknowledged.
func (s *TopicSettings) Harden() { s.Log.FlushMessages, s.FlushMillis, s.Durable = 1, 0, true }

// CheckTopic returns an error if a key is not a topic config, a value is invalid, or two values conflict.
func CheckTopic(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		k := configkeys.FindTopic(name)
		if k == nil {
			return fmt.Errorf("unknown topic configuration %.60q", name)
		}
		if _, err := k.ParseTopic(config[name]); err != nil {
			return err
		}
	}
	return CheckCompactionLags(config)
}

// CheckCompactionLags returns an error if min.compaction.lag.ms exceeds max.compaction.lag.ms.
func CheckCompactionLags(config map[string]string) error {
	least, errLeast := strconv.ParseInt(strings.TrimSpace(config["min.compaction.lag.ms"]), 10, 64)
	most, errMost := strconv.ParseInt(strings.TrimSpace(config["max.compaction.lag.ms"]), 10, 64)
	if errLeast == nil && errMost == nil && least > most {
		return fmt.Errorf("configuration min.compaction.lag.ms is %d, more than max.compaction.lag.ms, %d", least, most)
	}
	return nil
}

const (
	// segmentBytesMin is the smallest segment size that a log accepts. At that size each batch gets its own segment.
	segmentBytesMin = 128
	// decompressedRecordBytesMax is the value of max.decompressed.message.bytes that means "no limit".
	decompressedRecordBytesMax = math.MaxInt32 - 8
	// StateSegmentBytes is the default segment size of internal topics. It is small because only full segments are
	// compacted, and a new coordinator has to replay every record of the active segment.
	StateSegmentBytes = 4 << 20
	// finishedSegmentBytes is the default segment size under share.KeyDeleteFinished. A segment that is finished in
	// part has to be rewritten to free its space.
	finishedSegmentBytes = 16 << 20
)

// zeroIfUnlimited translates Kafka's "no limit", the largest int64, to the log's, which is 0.
func zeroIfUnlimited(ms int64) int64 {
	if ms == math.MaxInt64 {
		return 0
	}
	return ms
}

// timestampLimit returns the least distance from the broker's clock at which a timestamp is refused, or 0 if none is.
// As in Kafka 3.6 to 3.9, the bound for both directions applies where the direction has none of its own.
func timestampLimit(own, both int64) int64 {
	if own == math.MaxInt64 {
		own = both
	}
	if own == math.MaxInt64 {
		return 0
	}
	return max(own, 0) + 1
}

// TopicSettings returns the settings of a topic, given the dynamic broker configs in img. It ignores invalid values.
func (c *Config) TopicSettings(img *metadata.Image, t *metadata.Topic) TopicSettings {
	if len(t.Partitions) == 0 {
		return c.PartitionSettings(img, t, 0)
	}
	return c.PartitionSettings(img, t, t.Factor(0))
}

// PartitionSettings is like TopicSettings for a partition with the given replication factor.
func (c *Config) PartitionSettings(img *metadata.Image, t *metadata.Topic, replicas int) TopicSettings {
	now := c.Dynamic(img)
	value := func(name string) string {
		k := configkeys.FindTopic(name)
		if own, ok := t.Config[name]; ok {
			if v, err := k.ParseTopic(own); err == nil {
				return v
			}
		}
		return now.current(k, replicas)
	}

	integer := func(name string) int64 { return number(value(name)) }
	s := TopicSettings{MinInsync: int(integer("min.insync.replicas"))}
	if replicas > 0 {
		s.MinInsync = min(s.MinInsync, replicas) // a higher minimum would refuse every write
	}

	s.Log.MaxMessageBytes = batchBytesMax(t.Name, int(integer("max.message.bytes")))
	s.Log.Topic = t.Name
	s.Log.Compacts = slices.ContainsFunc(strings.Split(value("cleanup.policy"), ","), func(v string) bool { return strings.TrimSpace(v) == "compact" })
	s.Log.Compaction = compactionOf(t.Name, value)

	s.Log.SegmentBytes, s.Log.SegmentMillis = max(integer("segment.bytes"), segmentBytesMin), zeroIfUnlimited(integer("segment.ms"))
	if _, own := t.Config["segment.bytes"]; !own && topicname.Internal(t.Name) {
		s.Log.SegmentBytes = min(s.Log.SegmentBytes, StateSegmentBytes)
	}

	if _, own := t.Config["segment.bytes"]; !own && strings.EqualFold(value(share.KeyDeleteFinished), "true") {
		s.Log.SegmentBytes = min(s.Log.SegmentBytes, finishedSegmentBytes)
	}
	if own := value("internal.segment.bytes"); own != "" {
		s.Log.SegmentBytes = max(number(own), segmentBytesMin)
	}

	if n := integer("max.decompressed.message.bytes"); n < decompressedRecordBytesMax && !topicname.Internal(t.Name) {
		s.Log.DecompressedRecordBytesMax = int(n)
	}
	s.Log.LogAppendTime = value("message.timestamp.type") == "LogAppendTime"
	difference := integer("message.timestamp.difference.max.ms")
	s.Log.TooOld = timestampLimit(integer("message.timestamp.before.max.ms"), difference)
	s.Log.TooNew = timestampLimit(integer("message.timestamp.after.max.ms"), difference)
	if topicname.Internal(t.Name) { // these limits are for clients; a coordinator writes many groups' commits as one batch
		s.Log.MaxMessageBytes = max(s.Log.MaxMessageBytes, int(defaults.Get().MessageBytesMax))
		s.Log.TooOld = 0
		s.Log.TooNew = 0
	}

	s.Log.FlushMessages = max(integer("flush.messages"), 1)
	// A retention of 0 keeps nothing in Kafka but means no limit to the log, so 0 becomes 1.
	s.Log.RetentionBytes = max(cmp.Or(integer("retention.bytes"), 1), -1)
	s.Log.RetentionMillis = cmp.Or(integer("retention.ms"), 1)
	s.Log.DeleteDelay = integer("file.delete.delay.ms")
	s.Durable = s.Log.FlushMessages <= 1
	if ms := integer("flush.ms"); !s.Durable && ms != math.MaxInt64 {
		s.FlushMillis = max(ms, 1)
	}

	s.Retains = backend.DeletesRecords(t, value("cleanup.policy"))
	s.Log.NoRetention = !s.Retains
	s.Thins = s.Retains && !s.Log.Compacts && share.DeletesFinished(t.Config)
	if retention := s.Log.RetentionMillis; s.Retains && s.Log.Compacts && retention > 0 {
		s.Log.Compaction.MergeSpan = min(retention, cmp.Or(s.Log.SegmentMillis, retention))
	}
	return s
}

// batchBytesMax returns the limit on a topic's batches, given its max.message.bytes.
func batchBytesMax(topic string, configured int) int {
	switch topic {
	case delay.Topic: // its stored value is the one that brokers of earlier releases insist on
		return 2 * delay.LargeMessageBytesMax
	case topicname.ShareState:
		return max(configured, share.StateBytesMax)
	}
	return max(configured, 1)
}

// compactionOf returns the rules of compaction, given the values of a topic's keys.
func compactionOf(topic string, value func(key string) string) partition.Compaction {
	ratio, _ := strconv.ParseFloat(value("min.cleanable.dirty.ratio"), 64)
	rules := partition.Compaction{
		DirtyRatio: ratio, LagMin: number(value("min.compaction.lag.ms")), LagMax: zeroIfUnlimited(number(value("max.compaction.lag.ms"))),
		DeleteRetention: number(value("delete.retention.ms")),
	}
	if topic == topicname.ShareState { // it holds the errors of jobs, which may quote them
		rules.LagMax = cmp.Or(rules.LagMax, share.ErrorErasureLag)
	}
	return rules
}
