package brokercfg

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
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

// parse returns a value as Kafka reads it, without the blanks around it, or what is wrong with it.
func (t *topicConfig) parse(value string) (string, error) {
	value = strings.TrimSpace(value)
	wrong := func(want string) (string, error) {
		return "", fmt.Errorf("configuration %s is %.40q, want %s", t.name, value, want)
	}
	switch t.kind {
	case kmsg.ConfigTypeInt, kmsg.ConfigTypeLong:
		bits := 64
		if t.kind == kmsg.ConfigTypeInt {
			bits = 32
		}
		if n, err := strconv.ParseInt(value, 10, bits); err != nil || float64(n) < t.min {
			return wrong(fmt.Sprintf("a whole number of %.0f or more", t.min))
		}
	case kmsg.ConfigTypeDouble:
		if x, err := strconv.ParseFloat(value, 64); err != nil || !(x >= t.min && x <= t.max) {
			return wrong(fmt.Sprintf("a number from %v to %v", t.min, t.max))
		}
	case kmsg.ConfigTypeBoolean:
		if value = strings.ToLower(value); value != "true" && value != "false" {
			return wrong("true or false")
		}
	case kmsg.ConfigTypeList:
		for v := range strings.SplitSeq(value, ",") {
			if v = strings.TrimSpace(v); t.values != nil && value != "" && !slices.Contains(t.values, v) {
				return wrong("a list of " + strings.Join(t.values, " and "))
			}
			if t.values == nil && value != "*" && !throttledReplica.MatchString(v) {
				return wrong("*, or a list of PARTITION:BROKER")
			}
		}
	default:
		if t.values != nil && !slices.Contains(t.values, value) {
			return wrong(strings.Join(t.values, " or "))
		}
		if t.values == nil && !t.anyText && !release.MatchString(value) {
			return wrong("a release such as " + formatVersion)
		}
	}
	return value, nil
}

var (
	throttledReplica = regexp.MustCompile(`^([0-9]+:[0-9]+)?$`)
	release          = regexp.MustCompile(`^[0-9]+(\.[0-9]+){1,3}(-IV[0-9]+)?$`)
)

// CheckTopic says what is wrong with a topic's configuration.
func CheckTopic(config map[string]string) error {
	names := make([]string, 0, len(config))
	for name := range config {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		t := findTopicConfig(name)
		if t == nil {
			return fmt.Errorf("unknown topic configuration %.60q", name)
		}
		if _, err := t.parse(config[name]); err != nil {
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
		tc := findTopicConfig(name)
		if own, ok := t.Config[name]; ok {
			if v, err := tc.parse(own); err == nil {
				return v
			}
		}
		return now.topicDefault(tc, replicas)
	}
	number := func(name string) int64 {
		n, _ := strconv.ParseInt(value(name), 10, 64)
		return n
	}
	s := TopicSettings{MinInsync: int(number("min.insync.replicas"))}
	if replicas > 0 {
		s.MinInsync = min(s.MinInsync, replicas) // more there will never be: else nobody could write
	}
	s.Log.MaxMessageBytes = max(int(number("max.message.bytes")), 1)
	s.Log.Compacts = slices.ContainsFunc(strings.Split(value("cleanup.policy"), ","), func(v string) bool { return strings.TrimSpace(v) == "compact" })
	ratio, _ := strconv.ParseFloat(value("min.cleanable.dirty.ratio"), 64)
	s.Log.Compaction = partition.Compaction{
		DirtyRatio: ratio, LagMin: number("min.compaction.lag.ms"), LagMax: unbounded(number("max.compaction.lag.ms")),
		DeleteRetention: number("delete.retention.ms"),
	}
	s.Log.SegmentBytes, s.Log.SegmentMillis = max(number("segment.bytes"), segmentBytesMin), unbounded(number("segment.ms"))
	if _, own := t.Config["segment.bytes"]; !own && backend.InternalTopic(t.Name) {
		s.Log.SegmentBytes = min(s.Log.SegmentBytes, StateSegmentBytes)
	}
	s.Log.LogAppendTime = value("message.timestamp.type") == "LogAppendTime"
	if d := number("message.timestamp.difference.max.ms"); d != math.MaxInt64 {
		s.Log.TimestampDifferenceMax = max(d, 1) // to the log 0 means no bound
	}
	if backend.InternalTopic(t.Name) { // these bound what clients send; commits of many groups travel as one batch, and have nowhere else to go
		s.Log.MaxMessageBytes, s.Log.TimestampDifferenceMax = max(s.Log.MaxMessageBytes, defaultMessageBytesMax), 0
	}
	s.Log.FlushMessages = max(number("flush.messages"), 1)
	// Kafka keeps nothing where the configuration says 0; to the log 0 means no bound, and 1 as good as nothing.
	s.Log.RetentionBytes, s.Log.RetentionMillis = max(orDefault(number("retention.bytes"), 1), -1), orDefault(number("retention.ms"), 1)
	s.Durable = s.Log.FlushMessages <= 1
	if ms := number("flush.ms"); !s.Durable && ms != math.MaxInt64 {
		s.FlushMillis = max(ms, 1)
	}
	s.Retains = backend.DeletesRecords(t, value("cleanup.policy"))
	return s
}
