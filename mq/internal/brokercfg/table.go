package brokercfg

import (
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// topicConfig describes one configuration of topics.
type topicConfig struct {
	name   string
	broker string // the key of server.properties that holds where a topic does not say
	kind   kmsg.ConfigType
	doc    string
	// def is the value where a topic does not say; replicas is the topic's replication factor.
	def func(c *Config, replicas int) string
	// values are the ones allowed; nil: any. Lists are checked element by element.
	values   []string
	min, max float64 // of a number; max 0: none
	anyText  bool    // a text without values is a release otherwise
}

// fixed is a default that nothing changes.
func fixed(v string) func(*Config, int) string {
	return func(*Config, int) string { return v }
}

// defaultMinInsync is min.insync.replicas where neither topic nor broker says: 2 from three replicas on, else 1.
func defaultMinInsync(c *Config, replicas int) int {
	n := int(c.MinInsyncReplicas)
	if n == 0 {
		n = 1
		if replicas >= 3 {
			n = 2
		}
	}
	return n
}

const (
	stored = "checked and stored; no effect here" // tools and other clusters' topics come with such configurations
)

// formatVersion is what clients take the broker's release for, and the format of its messages: a console switches features by it.
const formatVersion = "2.8-IV1"

var longMax = strconv.FormatInt(math.MaxInt64, 10)

// topicConfigs are the configurations of topics, sorted by name: all that Apache Kafka 2.8 has, with its types, bounds and defaults.
var topicConfigs = []topicConfig{
	{
		name: "cleanup.policy", broker: "log.cleanup.policy", kind: kmsg.ConfigTypeList, values: []string{"compact", "delete"}, def: fixed("delete"),
		doc: "delete: segments older than the retention are removed; compact: the last record of each key stays",
	},
	{
		name: "compression.type", broker: "compression.type", kind: kmsg.ConfigTypeString, def: fixed("producer"),
		values: []string{"uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"}, doc: "stored; batches are kept as the producer compressed them",
	},
	{name: "delete.retention.ms", broker: "log.cleaner.delete.retention.ms", kind: kmsg.ConfigTypeLong, def: fixed("86400000"), doc: "how long a tombstone stays after its key was compacted"},
	{name: share.KeyTakesLetters, kind: kmsg.ConfigTypeBoolean, def: fixed("false"), doc: "whether share groups may write dead letters here"},
	{name: "file.delete.delay.ms", broker: "log.segment.delete.delay.ms", kind: kmsg.ConfigTypeLong, def: fixed("60000"), doc: stored},
	{
		name: "flush.messages", broker: "log.flush.interval.messages", kind: kmsg.ConfigTypeLong,
		def: func(c *Config, _ int) string { return strconv.FormatInt(c.LogFlushIntervalMessages, 10) },
		doc: "1: acknowledged when synced to disk; more: when in the page cache",
	},
	{
		name: "flush.ms", broker: "log.flush.interval.ms", kind: kmsg.ConfigTypeLong, def: fixed(longMax),
		doc: "how long records may wait in the page cache to be synced, where flush.messages lets them",
	},
	{name: "follower.replication.throttled.replicas", kind: kmsg.ConfigTypeList, def: fixed(""), doc: "the replicas, as PARTITION:BROKER or *, for which follower.replication.throttled.rate holds"},
	{name: "index.interval.bytes", broker: "log.index.interval.bytes", kind: kmsg.ConfigTypeInt, def: fixed("4096"), doc: stored},
	{name: "leader.replication.throttled.replicas", kind: kmsg.ConfigTypeList, def: fixed(""), doc: "the replicas, as PARTITION:BROKER or *, for which leader.replication.throttled.rate holds"},
	{name: "max.compaction.lag.ms", broker: "log.cleaner.max.compaction.lag.ms", kind: kmsg.ConfigTypeLong, min: 1, def: fixed(longMax), doc: "after what time records are compacted in any case"},
	{
		name: "max.message.bytes", broker: "message.max.bytes", kind: kmsg.ConfigTypeInt,
		def: func(c *Config, _ int) string { return strconv.Itoa(int(c.MessageBytesMax)) }, doc: "the largest record batch",
	},
	{name: "message.downconversion.enable", broker: "log.message.downconversion.enable", kind: kmsg.ConfigTypeBoolean, def: fixed("true"), doc: stored},
	{
		name: "message.format.version", broker: "log.message.format.version", kind: kmsg.ConfigTypeString, def: fixed(formatVersion),
		doc: "checked and stored; records are always of format 2",
	},
	{
		name: "message.timestamp.difference.max.ms", broker: "log.message.timestamp.difference.max.ms", kind: kmsg.ConfigTypeLong, def: fixed(longMax),
		doc: "how far a record's time may be from the broker's",
	},
	{
		name: "message.timestamp.type", broker: "log.message.timestamp.type", kind: kmsg.ConfigTypeString, values: []string{"CreateTime", "LogAppendTime"},
		def: fixed("CreateTime"), doc: "whose clock stamps records",
	},
	{name: "min.cleanable.dirty.ratio", broker: "log.cleaner.min.cleanable.ratio", kind: kmsg.ConfigTypeDouble, max: 1, def: fixed("0.5"), doc: "share of new records from which on a log is compacted"},
	{name: "min.compaction.lag.ms", broker: "log.cleaner.min.compaction.lag.ms", kind: kmsg.ConfigTypeLong, def: fixed("0"), doc: "how long records are not compacted in any case"},
	{
		name: "min.insync.replicas", broker: "min.insync.replicas", kind: kmsg.ConfigTypeInt, min: 1,
		def: func(c *Config, replicas int) string { return strconv.Itoa(defaultMinInsync(c, replicas)) },
		doc: "how many replicas must have a batch of acks=all",
	},
	{name: "preallocate", broker: "log.preallocate", kind: kmsg.ConfigTypeBoolean, def: fixed("false"), doc: stored},
	{
		name: share.KeyLetterSources, kind: kmsg.ConfigTypeString, def: fixed(""), anyText: true,
		doc: "the topics whose dead letters are here, all of which a reader must be allowed to read; a new value is added to the list",
	},
	{
		name: "retention.bytes", broker: "log.retention.bytes", kind: kmsg.ConfigTypeLong, min: math.MinInt64,
		def: func(c *Config, _ int) string { return strconv.FormatInt(c.LogRetentionBytes, 10) }, doc: "bound of a partition's size, -1 none",
	},
	{
		name: "retention.ms", broker: "log.retention.ms", kind: kmsg.ConfigTypeLong, min: -1,
		def: func(c *Config, _ int) string { return strconv.FormatInt(retentionMillis(c), 10) }, doc: "how long records are kept, -1 for ever",
	},
	{
		name: "segment.bytes", broker: "log.segment.bytes", kind: kmsg.ConfigTypeInt, min: 14,
		def: func(c *Config, _ int) string { return strconv.FormatInt(min(c.LogSegmentBytes, math.MaxInt32), 10) },
		doc: "size of a segment",
	},
	{name: "segment.index.bytes", broker: "log.index.size.max.bytes", kind: kmsg.ConfigTypeInt, def: fixed("10485760"), doc: stored},
	{name: "segment.jitter.ms", broker: "log.roll.jitter.ms", kind: kmsg.ConfigTypeLong, def: fixed("0"), doc: stored},
	{
		name: "segment.ms", broker: "log.roll.ms", kind: kmsg.ConfigTypeLong, min: 1,
		def: fixed(strconv.FormatInt((7 * 24 * time.Hour).Milliseconds(), 10)), doc: "age at which a segment is followed by another",
	},
	{
		name: "unclean.leader.election.enable", broker: "unclean.leader.election.enable", kind: kmsg.ConfigTypeBoolean,
		def: func(c *Config, _ int) string { return strconv.FormatBool(c.UncleanLeaderElectionEnable) },
		doc: "whether a replica outside the in-sync set may lead when no other is alive",
	},
}

// retentionMillis is retention.ms where a topic does not say.
func retentionMillis(c *Config) int64 {
	if c.LogRetention < 0 {
		return -1
	}
	return c.LogRetention.Milliseconds()
}

// untouched is the configuration of a broker that sets nothing.
var untouched = Config{}.WithDefaults()

// findTopicConfig returns the description of a configuration, or nil.
func findTopicConfig(name string) *topicConfig {
	i := slices.IndexFunc(topicConfigs, func(c topicConfig) bool { return c.name == name })
	if i < 0 {
		return nil
	}
	return &topicConfigs[i]
}
