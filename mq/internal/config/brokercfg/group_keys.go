package brokercfg

import (
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// This file is the table of group configs: each key's type, default, valid values and documentation.
//
// A queue is a share group with further settings, which Kafka lacks, and its members are called receivers. A record
// that the group gives up may be written to another topic as a "dead letter".

// groupKey describes one group config.
type groupKey struct {
	name, doc string
	broker    string // the broker config that gives the default, if any
	kind      kmsg.ConfigType
	// def returns the value for a group that does not set the key.
	def func(c *Config) string
	// bounds returns the inclusive range of an integer key whose range depends on the broker's configuration.
	bounds func(c *Config) (least, most int64)
	// optional keys with bounds also take 0, which means that the key is not set.
	optional bool
	// validate checks the value of a key without bounds. It returns "", or a description of the valid values.
	validate func(value string) string
	// below names a key whose value must be greater than this key's.
	below string
	// internal keys are described only if the group sets them, as in Kafka.
	internal bool
}

// The sizes of some settings.
const (
	concurrencyBits = 31 // the value fits an int everywhere
	intervalBits    = 43 // the milliseconds fit a time.Duration
	graceBits       = 43 // the value fits a time.Duration
	windowBits      = 60 // its sum with the present time fits an int64
)

// groupKeys lists the group configs of Kafka 4.4 and those of queues, sorted by name.
var groupKeys = lazy.Value[[]groupKey]{New: func() []groupKey {
	return slices.SortedFunc(slices.Values([]groupKey{
		{
			name: consumerHeartbeatInterval, broker: "group." + consumerHeartbeatInterval, kind: kmsg.ConfigTypeInt, below: consumerSessionTimeout,
			doc:    "how often members of the consumer protocol send heartbeats",
			def:    func(c *Config) string { return strconv.FormatInt(c.GroupConsumerHeartbeatInterval.Milliseconds(), 10) },
			bounds: (*Config).consumerHeartbeatBounds,
		},
		{
			name: consumerSessionTimeout, broker: "group." + consumerSessionTimeout, kind: kmsg.ConfigTypeInt,
			doc:    "how long a member of the consumer protocol may be silent before it is removed",
			def:    func(c *Config) string { return strconv.FormatInt(c.GroupConsumerSessionTimeout.Milliseconds(), 10) },
			bounds: (*Config).consumerSessionBounds,
		},
		boundedKey("consumer.assignment.interval.ms", "", configkeys.NoEffect),
		boolKey("consumer.assignor.offload.enable", "true", configkeys.NoEffect),
		internalKey(boolKey("share.assignor.offload.enable", "true", configkeys.NoEffect)),
		streamsNumber("streams.acceptable.recovery.lag", kmsg.ConfigTypeLong, "10000", 0),
		streamsNumber("streams.assignment.interval.ms", kmsg.ConfigTypeInt, "1000", 0),
		streamsNumber("streams.heartbeat.interval.ms", kmsg.ConfigTypeInt, "5000", 1),
		streamsNumber("streams.initial.rebalance.delay.ms", kmsg.ConfigTypeInt, "3000", 0),
		streamsNumber("streams.num.standby.replicas", kmsg.ConfigTypeInt, "0", 0),
		streamsNumber("streams.num.warmup.replicas", kmsg.ConfigTypeInt, "2", 0),
		streamsNumber("streams.session.timeout.ms", kmsg.ConfigTypeInt, "45000", 1),
		streamsNumber("streams.task.offset.interval.ms", kmsg.ConfigTypeInt, "60000", 1),
		boolKey("streams.assignor.offload.enable", "true", streamsDoc),
		plainKey("streams.assignor.name", kmsg.ConfigTypeString, "sticky", streamsDoc, streamsTextWanted, isStreamsText),
		plainKey("streams.rack.aware.assignment.tags", kmsg.ConfigTypeList, "", streamsDoc, streamsTextWanted, isStreamsText),
		boundedKey(share.KeyDeliveriesMax, "", "how often a record is delivered before it is dead-lettered or dropped"),
		boundedKey(share.KeyLockDuration, "", "how long a member has a record to itself, unless it renews the lock"),
		wideKey(share.KeyQueueDeliveries, share.KeyDeliveriesMax, 1, share.Unlimited),
		wideKey(share.KeyQueueLock, share.KeyLockDuration, share.LockMin, share.LockMax),
		wideKey(share.KeyQueueLocks, shareLocksMax, 1, share.QueueLocksMax),
		boundedKey(shareLocksMax, "", "how many records of a partition may be locked at a time"),
		boundedKey(shareHeartbeatInterval, shareSessionTimeout, "how often members of a share group send heartbeats"),
		boundedKey(shareSessionTimeout, "", "how long a member of a share group may be silent before it is removed"),
		boundedKey("share.assignment.interval.ms", "", configkeys.NoEffect),
		boolKey(share.KeyRenew, "true", "whether members may renew locks"),
		boolKey(share.KeyLetterCopy, "false", "whether a dead letter has the key, value and headers of its record"),
		boolKey(share.KeyDurableLocks, "false", "whether locks are replicated, and outlast leaders and connections"),
		boolKey(share.KeyPaused, "false", "whether members get no records"),
		boolKey(share.KeyFixedWindow, "false", "only for brokers of release 17; later ones never let a skipped copy extend the duplicate window"),
		plainKey(share.KeyGrace, kmsg.ConfigTypeLong, "600000", "how long other receivers run before the filter of one that has left ends",
			"a whole number, 0 or more", func(v string) bool { _, err := strconv.ParseUint(v, 10, graceBits); return err == nil }),
		plainKey(share.KeyReceivers, kmsg.ConfigTypeString, "", "what the receivers of a queue ask for; the brokers keep it",
			"JSON as brokers write it", func(v string) bool { _, err := share.ParseRegistry(v); return err == nil }),
		plainKey(share.KeyTopics, kmsg.ConfigTypeString, "", "the topics for which the group is a declared queue; the brokers keep it",
			"names of topics, in 30 kB at most", func(v string) bool { return len(v) <= share.SourcesBytesMax }),
		plainKey(share.KeyKeyPattern, kmsg.ConfigTypeString, "", "an MQTT topic filter; the group skips the records whose key it does not match",
			"a filter such as rooms/+/lamp/#, in 1,024 bytes at most", share.ValidKeyPattern),
		boolKey(share.KeyOrdered, "false", "whether a record waits until the one before it with the same key is finished"),
		boolKey(share.KeyTurnsByKey, "false", "whether the next record is of the key that has the fewest records locked"),
		plainKey(share.KeyKeyConcurrency, kmsg.ConfigTypeInt, "0", "how many records of one key may be locked at a time; 0: no limit",
			"a whole number, 0 or more", func(v string) bool { _, err := strconv.ParseUint(v, 10, concurrencyBits); return err == nil }),
		plainKey(share.KeyKeyInterval, kmsg.ConfigTypeLong, "0", "the least time between two deliveries of records with one key",
			"a whole number, 0 or more", func(v string) bool { _, err := strconv.ParseUint(v, 10, intervalBits); return err == nil }),
		plainKey(share.KeyLetterTopic, kmsg.ConfigTypeString, "", "the topic that gets a dead letter for each record that is rejected, expires or runs out of deliveries", deadLetterTopicWanted, isDeadLetterTopic),
		plainKey(share.KeyDeadLetters, kmsg.ConfigTypeString, "", "a topic for dead letters that are whole copies; it needs a prefix only if the brokers set one",
			deadLetterTopicWanted, isDeadLetterTopic),
		plainKey(share.KeyLettersFrom, kmsg.ConfigTypeString, "", "the topics that members may consume without Write on the topic for dead letters",
			"names of topics or *, in 30 kB at most", func(v string) bool { return len(v) <= share.SourcesBytesMax }),
		plainKey(share.KeyConsumerLetters, kmsg.ConfigTypeList, "", "the topics in which the metrics count a consumer group's dead letters",
			"names of topics, in 30 kB at most", func(v string) bool { return len(v) <= share.SourcesBytesMax }),
		plainKey(share.KeyIsolation, kmsg.ConfigTypeString, "read_uncommitted", "whether records of open and aborted transactions are delivered",
			"read_committed or read_uncommitted", func(v string) bool { return v == "read_committed" || v == "read_uncommitted" }),
		plainKey(share.KeyReset, kmsg.ConfigTypeString, "latest", "where a share group begins in a partition",
			"earliest, latest, or a duration such as by_duration:P1DT12H", func(v string) bool { _, ok := share.ParseStart(v); return ok }),
		plainKey(share.KeyDuplicateWindow, kmsg.ConfigTypeLong, "0", "a record is left out if one with its "+share.HeaderID+" was taken that is less than this much older",
			"a whole number, 0 or more", func(v string) bool { _, err := strconv.ParseUint(v, 10, windowBits); return err == nil }),
		{
			name: share.KeyFilter, kind: kmsg.ConfigTypeString, doc: "which records the group wants", def: func(*Config) string { return "" },
			validate: func(v string) string {
				if _, err := share.ParseFilter(v); err != nil {
					return `JSON such as {"subjects":["orders.*.eu"],"headers":{"size":"large"}}: ` + err.Error()
				}
				return ""
			},
		},
	}), func(a, b groupKey) int { return strings.Compare(a.name, b.name) })
}}

// boundedKey describes a key TYPE.X whose default and bounds are the broker configs group.TYPE.X, group.TYPE.min.X and
// group.TYPE.max.X. below is "", or names a key whose value must be greater.
func boundedKey(name, below, doc string) groupKey {
	kind, setting, _ := strings.Cut(name, ".")
	def := configkeys.Find("group." + name)
	least := configkeys.Find("group." + kind + ".min." + setting)
	most := configkeys.Find("group." + kind + ".max." + setting)
	return groupKey{
		name: name, broker: def.Name, kind: kmsg.ConfigTypeInt, below: below, doc: doc,
		def:    func(c *Config) string { return c.property(def) },
		bounds: func(c *Config) (int64, int64) { return number(c.property(least)), number(c.property(most)) },
	}
}

// wideKey describes a key with which a queue overrides a boundedKey of share groups, because Kafka's default bounds are
// too narrow for jobs. Its bounds are least and most, unless the broker's configuration sets bounds explicitly.
func wideKey(name, overrides string, least, most int64) groupKey {
	bound := func(c *Config, which string, otherwise int64) int64 {
		key := configkeys.Find("group.share." + which + strings.TrimPrefix(overrides, "share"))
		if _, set := c.Properties[key.Name]; set {
			return number(c.property(key))
		}
		return otherwise
	}
	return groupKey{
		name: name, kind: kmsg.ConfigTypeInt, optional: true, doc: "unless 0, replaces " + overrides + " within wider bounds; setting either removes the other",
		def:    func(*Config) string { return "0" },
		bounds: func(c *Config) (int64, int64) { return bound(c, "min", least), bound(c, "max", most) },
	}
}

// KeepLaterLimits edits config, which already includes changes. If changes set only a wideKey or only the key that it
// overrides, the other key is removed, so that the group shows no value without effect. It returns an error if changes
// set the two keys to different values.
func KeepLaterLimits(config map[string]string, changes map[string]*string) error {
	for _, pair := range [][2]string{{share.KeyQueueDeliveries, share.KeyDeliveriesMax}, {share.KeyQueueLock, share.KeyLockDuration}, {share.KeyQueueLocks, shareLocksMax}} {
		wide, narrow := pair[0], pair[1]
		value := func(key string) int64 { return number(strings.TrimSpace(config[key])) }
		setsWide := changes[wide] != nil && value(wide) != 0
		setsNarrow := changes[narrow] != nil
		switch {
		case setsWide && setsNarrow && value(wide) != value(narrow):
			return fmt.Errorf("configuration %s is %d and %s is %d, want only one of them", wide, value(wide), narrow, value(narrow))
		case setsNarrow:
			delete(config, wide)
		case setsWide:
			delete(config, narrow)
		}
	}
	return nil
}

// The keys of streams groups (KIP-1071) are accepted, so that tools can copy a group's configuration whole.
const (
	streamsDoc        = "checked and stored; there are no streams groups"
	streamsTextWanted = "1,000 bytes at most"
)

func isStreamsText(value string) bool { return len(value) <= 1000 }

func streamsNumber(name string, kind kmsg.ConfigType, def string, least int64) groupKey {
	return plainKey(name, kind, def, streamsDoc, fmt.Sprintf("a whole number of %d or more", least), func(v string) bool {
		n, err := strconv.ParseInt(v, 10, 64)
		fitsType := kind == kmsg.ConfigTypeLong || n <= math.MaxInt32
		return err == nil && n >= least && fitsType
	})
}

func internalKey(k groupKey) groupKey {
	k.internal = true
	return k
}

func boolKey(name, def, doc string) groupKey {
	return plainKey(name, kmsg.ConfigTypeBoolean, def, doc, "true or false", func(v string) bool { return strings.EqualFold(v, "true") || strings.EqualFold(v, "false") })
}

// plainKey describes a key whose default and valid values do not depend on the broker's configuration. want describes
// the values that valid accepts, for error messages.
func plainKey(name string, kind kmsg.ConfigType, def, doc, want string, valid func(string) bool) groupKey {
	return groupKey{name: name, kind: kind, doc: doc, def: func(*Config) string { return def }, validate: func(v string) string {
		if valid(v) {
			return ""
		}
		return want
	}}
}

const deadLetterTopicWanted = "the name of a topic that does not begin with __"

func isDeadLetterTopic(name string) bool {
	return name == "" || (topicname.Check(name) == "" && !strings.HasPrefix(name, "__"))
}

// violation returns "" for a valid value, and otherwise a description of the valid values.
func (k *groupKey) violation(c *Config, value string) string {
	if k.bounds == nil {
		return k.validate(value)
	}
	least, most := k.bounds(c)
	n, err := strconv.ParseInt(value, 10, 32)
	outOfRange := n < least || n > most
	unset := n == 0 && k.optional
	if err != nil || (outOfRange && !unset) {
		return fmt.Sprintf("a whole number from %d to %d", least, most)
	}
	return ""
}

// findGroupKey returns the group config with that name, or nil.
func findGroupKey(name string) *groupKey {
	keys := groupKeys.Get()
	if i := sort.Search(len(keys), func(i int) bool { return keys[i].name >= name }); i < len(keys) && keys[i].name == name {
		return &keys[i]
	}
	return nil
}
