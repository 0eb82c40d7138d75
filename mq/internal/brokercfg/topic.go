package brokercfg

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
)

// TopicSettings is what a topic's configuration means for a broker.
type TopicSettings struct {
	Log       partition.Settings
	MinInsync int
	Durable   bool
	Retains   bool // the cleanup policy deletes old records
	// FlushMillis is how long records may stay unsynced, 0 for no bound.
	FlushMillis int64
}

// Harden has records synced before they are acknowledged, whatever the topic says.
func (s *TopicSettings) Harden() { s.Log.FlushMessages, s.FlushMillis, s.Durable = 1, 0, true }

// CheckTopic says what is wrong with a topic's configuration.
func CheckTopic(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		k := kafkacfg.FindTopic(name)
		if k == nil {
			return fmt.Errorf("unknown topic configuration %.60q", name)
		}
		if _, err := k.ParseTopic(config[name]); err != nil {
			return err
		}
	}
	return CheckCompactionLags(config)
}

// CheckCompactionLags refuses a configuration by which a record would have to be compacted before it may be.
func CheckCompactionLags(config map[string]string) error {
	least, errLeast := strconv.ParseInt(strings.TrimSpace(config["min.compaction.lag.ms"]), 10, 64)
	most, errMost := strconv.ParseInt(strings.TrimSpace(config["max.compaction.lag.ms"]), 10, 64)
	if errLeast == nil && errMost == nil && least > most {
		return fmt.Errorf("configuration min.compaction.lag.ms is %d, more than max.compaction.lag.ms, %d", least, most)
	}
	return nil
}

const (
	// segmentBytesMin is the least size of a segment that a log takes. Each batch has a segment of its own then.
	segmentBytesMin = 128
	// StateSegmentBytes is the size of a segment of an internal topic, unless the topic says otherwise. Only full segments are compacted,
	// and a new coordinator reads the rest record by record.
	StateSegmentBytes = 4 << 20
)

// unbounded is a number of milliseconds, 0 for one that stands for no bound.
func unbounded(ms int64) int64 {
	if ms == math.MaxInt64 {
		return 0
	}
	return ms
}

// TopicSettings works out what a topic's configuration means, in the cluster that img shows. Values that cannot be read count as not given.
func (c *Config) TopicSettings(img *meta.Image, t *meta.Topic) TopicSettings {
	if len(t.Partitions) == 0 {
		return c.PartitionSettings(img, t, 0)
	}
	return c.PartitionSettings(img, t, t.Factor(0))
}

// PartitionSettings is TopicSettings for a partition with so many replicas.
func (c *Config) PartitionSettings(img *meta.Image, t *meta.Topic, replicas int) TopicSettings {
	now := c.Dynamic(img)
	value := func(name string) string {
		k := kafkacfg.FindTopic(name)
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
		s.MinInsync = min(s.MinInsync, replicas) // more there will never be: else nobody could write
	}
	s.Log.MaxMessageBytes = max(int(integer("max.message.bytes")), 1)
	s.Log.Compacts = slices.ContainsFunc(strings.Split(value("cleanup.policy"), ","), func(v string) bool { return strings.TrimSpace(v) == "compact" })
	ratio, _ := strconv.ParseFloat(value("min.cleanable.dirty.ratio"), 64)
	s.Log.Compaction = partition.Compaction{
		DirtyRatio: ratio, LagMin: integer("min.compaction.lag.ms"), LagMax: unbounded(integer("max.compaction.lag.ms")),
		DeleteRetention: integer("delete.retention.ms"),
	}
	s.Log.SegmentBytes, s.Log.SegmentMillis = max(integer("segment.bytes"), segmentBytesMin), unbounded(integer("segment.ms"))
	if _, own := t.Config["segment.bytes"]; !own && backend.InternalTopic(t.Name) {
		s.Log.SegmentBytes = min(s.Log.SegmentBytes, StateSegmentBytes)
	}
	s.Log.LogAppendTime = value("message.timestamp.type") == "LogAppendTime"
	if d := integer("message.timestamp.difference.max.ms"); d != math.MaxInt64 {
		s.Log.TimestampDifferenceMax = max(d, 1) // to the log 0 means no bound
	}
	if backend.InternalTopic(t.Name) { // these bound what clients send; commits of many groups travel as one batch, and have nowhere else to go
		s.Log.MaxMessageBytes, s.Log.TimestampDifferenceMax = max(s.Log.MaxMessageBytes, int(defaults.MessageBytesMax)), 0
	}
	s.Log.FlushMessages = max(integer("flush.messages"), 1)
	// Kafka keeps nothing where the configuration says 0; to the log 0 means no bound, and 1 as good as nothing.
	s.Log.RetentionBytes, s.Log.RetentionMillis = max(cmp.Or(integer("retention.bytes"), 1), -1), cmp.Or(integer("retention.ms"), 1)
	s.Durable = s.Log.FlushMessages <= 1
	if ms := integer("flush.ms"); !s.Durable && ms != math.MaxInt64 {
		s.FlushMillis = max(ms, 1)
	}
	s.Retains = backend.DeletesRecords(t, value("cleanup.policy"))
	return s
}
