package brokercfg

import (
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

const (
	shareHeartbeatInterval = "share.heartbeat.interval.ms"
	shareSessionTimeout    = "share.session.timeout.ms"
	shareLocksMax          = "share.partition.max.record.locks"
	deadLetterAutoCreate   = "errors.deadletterqueue.auto.create.topics.enable"
)

// shareKeys lists the configs of share groups (KIP-932) and queues.
var shareKeys = []groupKey{
	boundedKey(share.KeyDeliveriesMax, "", "how often a record is delivered before it is given up"),
	boundedKey(share.KeyLockDuration, "", "how long a member has a record to itself, unless it renews the lock"),
	boundedKey(shareLocksMax, "", "how many records of a partition may be locked at a time"),
	boundedKey(shareHeartbeatInterval, shareSessionTimeout, "how often members of a share group send heartbeats"),
	boundedKey(shareSessionTimeout, "", "how long a member of a share group may be silent before it is removed"),
	boundedKey("share.assignment.interval.ms", "", kafkacfg.NoEffect),
	boolKey(share.KeyRenew, "true", "whether members may renew locks"),
	boolKey(share.KeyLetterCopy, "false", "whether a dead letter has the key, value and headers of its record"),
	boolKey(share.KeyDurableLocks, "false", "whether locks are replicated, and outlast leaders and connections"),
	boolKey(share.KeyOrdered, "false", "whether a record waits until the one before it with the same key is finished"),
	plainKey(share.KeyLetterTopic, kmsg.ConfigTypeString, "", "the topic that gets a dead letter for each record that is given up", deadLetterTopicWanted, isDeadLetterTopic),
	plainKey(share.KeyDeadLetters, kmsg.ConfigTypeString, "", "a topic for dead letters that are whole copies; it needs a prefix only if the brokers set one",
		deadLetterTopicWanted, isDeadLetterTopic),
	plainKey(share.KeyLettersFrom, kmsg.ConfigTypeString, "", "the topics that members may consume without Write on the topic for dead letters",
		"names of topics or *, in 30 kB at most", func(v string) bool { return len(v) <= share.SourcesBytesMax }),
	plainKey(share.KeyIsolation, kmsg.ConfigTypeString, "read_uncommitted", "whether records of open and aborted transactions are delivered",
		"read_committed or read_uncommitted", func(v string) bool { return v == "read_committed" || v == "read_uncommitted" }),
	plainKey(share.KeyReset, kmsg.ConfigTypeString, "latest", "where a share group begins in a partition",
		"earliest, latest, or a duration such as by_duration:P1DT12H", func(v string) bool { _, ok := share.ParseStart(v); return ok }),
	plainKey(share.KeyDuplicateWindow, kmsg.ConfigTypeLong, "0", "a record is left out if the last one with its "+share.HeaderID+" is less than this much older",
		"a whole number, 0 or more", func(v string) bool { _, err := strconv.ParseUint(v, 10, 60); return err == nil }),
	{
		name: share.KeyFilter, kind: kmsg.ConfigTypeString, doc: "which records the group wants", def: func(*Config) string { return "" },
		want: func(_ *Config, v string) string {
			if _, err := share.ParseFilter(v); err != nil {
				return `JSON such as {"subjects":["orders.*.eu"],"headers":{"size":"large"}}: ` + err.Error()
			}
			return ""
		},
	},
}

// withShareKeys returns keys and shareKeys together, sorted by name.
func withShareKeys(keys []groupKey) []groupKey {
	return slices.SortedFunc(slices.Values(append(keys, shareKeys...)), func(a, b groupKey) int { return strings.Compare(a.name, b.name) })
}

// boundedKey describes a key share.X whose default and bounds are the broker configs group.share.X, group.share.min.X
// and group.share.max.X.
func boundedKey(name, below, doc string) groupKey {
	x := strings.TrimPrefix(name, "share.")
	def, least, most := kafkacfg.Find("group."+name), kafkacfg.Find("group.share.min."+x), kafkacfg.Find("group.share.max."+x)
	return groupKey{
		name: name, broker: def.Name, kind: kmsg.ConfigTypeInt, below: below, doc: doc,
		def: func(c *Config) string { return c.property(def) },
		want: func(c *Config, v string) string {
			return wantBetween(v, number(c.property(least)), number(c.property(most)))
		},
	}
}

func boolKey(name, def, doc string) groupKey {
	return plainKey(name, kmsg.ConfigTypeBoolean, def, doc, "true or false", func(v string) bool { return strings.EqualFold(v, "true") || strings.EqualFold(v, "false") })
}

// plainKey describes a key whose default and valid values do not depend on the broker's configuration.
func plainKey(name string, kind kmsg.ConfigType, def, doc, want string, valid func(string) bool) groupKey {
	return groupKey{name: name, kind: kind, doc: doc, def: func(*Config) string { return def }, want: func(_ *Config, v string) string {
		if valid(v) {
			return ""
		}
		return want
	}}
}

const deadLetterTopicWanted = "the name of a topic that does not begin with __"

func isDeadLetterTopic(name string) bool {
	return name == "" || backend.CheckTopicName(name) == "" && !strings.HasPrefix(name, "__")
}

// ShareLimits returns the limits on the members of a share group.
func (c *Config) ShareLimits(img *meta.Image, group string) consumergroup.ShareLimits {
	g := c.Group(img, group)
	return consumergroup.ShareLimits{
		MembersMax: c.ShareGroupMaxSize, SessionTimeout: g.number(shareSessionTimeout), HeartbeatInterval: g.number(shareHeartbeatInterval),
	}
}

// ShareSettings returns the settings that control how a share group's records are delivered.
func (c *Config) ShareSettings(img *meta.Image, group string) *share.Settings {
	g, changed := c.Group(img, group), c.Dynamic(img)
	on := func(key string) bool { return strings.EqualFold(g.value(key), "true") }
	ofBroker := func(key string) (value string, set bool) {
		if value, set = changed.value(key); set {
			return value, true
		}
		_, set = c.Properties[key]
		return c.property(kafkacfg.Find(key)), set
	}
	creates, _ := ofBroker(deadLetterAutoCreate)
	prefix, prefixSet := ofBroker(share.KeyLetterPrefix)
	s := &share.Settings{
		Committed: g.value(share.KeyIsolation) == "read_committed", DeliveriesMax: int16(g.number(share.KeyDeliveriesMax)),
		LockDuration: g.number(share.KeyLockDuration), LocksMax: int(g.number(shareLocksMax)), Renew: on(share.KeyRenew),
		DeadLetters: g.value(share.KeyLetterTopic), LetterCopies: on(share.KeyLetterCopy), LetterPrefix: prefix, LetterCreates: creates == "true",
		DurableLocks: on(share.KeyDurableLocks), Ordered: on(share.KeyOrdered), DuplicateWindow: g.number(share.KeyDuplicateWindow),
	}
	s.Start, _ = share.ParseStart(g.value(share.KeyReset)) // g.value returns only valid values
	s.Filter, _ = share.ParseFilter(g.value(share.KeyFilter))
	if topic := g.value(share.KeyDeadLetters); topic != "" {
		if s.DeadLetters, s.LetterCopies = topic, true; !prefixSet && !strings.HasPrefix(topic, prefix) {
			s.LetterPrefix, s.LetterCreates = "", false
		}
	}
	s.LettersFrom, s.LetterTopics = g.value(share.KeyLettersFrom), share.LetterTopics(g.value)
	return s
}
