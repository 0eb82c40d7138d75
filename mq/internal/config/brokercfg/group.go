package brokercfg

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Each group may override some of the broker's settings, and a queue keeps its whole configuration that way. This file
// validates those values, fills in the defaults, and converts them to typed settings. group_keys.go lists the keys.

// The keys that the code looks up by name.
const (
	consumerHeartbeatInterval = "consumer.heartbeat.interval.ms"
	consumerSessionTimeout    = "consumer.session.timeout.ms"
	shareHeartbeatInterval    = "share.heartbeat.interval.ms"
	shareSessionTimeout       = "share.session.timeout.ms"
	shareLocksMax             = "share.partition.max.record.locks"
	deadLetterAutoCreate      = "errors.deadletterqueue.auto.create.topics.enable"
)

// CheckGroup returns an error if a key is not a group config or has an invalid value. It checks each value by itself;
// [Group.Check] compares them.
func (c *Config) CheckGroup(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		k := findGroupKey(name)
		if k == nil {
			return fmt.Errorf("unknown group configuration %.60q", name)
		}
		if want := k.violation(c, strings.TrimSpace(config[name])); want != "" {
			return fmt.Errorf("configuration %s is %.40q, want %s", name, config[name], want)
		}
	}
	return nil
}

// groupNameBytesMax bounds the total length of the names of all groups that have a config. A broker lists them with one
// ZooKeeper request, whose response is limited to 64 MiB.
const groupNameBytesMax = 32 << 20

// AdmitGroup returns an error if the cluster has reached its limit of groups with a config. The limit exists because
// every queue has a config and every broker keeps all configs in memory.
func (c *Config) AdmitGroup(img *metadata.Image) error {
	const advice = "delete all settings of a group that is no longer used"
	switch groups, nameBytes := img.CountGroupConfigs(); {
	case groups >= c.GroupsMax:
		return fmt.Errorf("%d groups and queues have a configuration, which is all that max.groups allows: %s", groups, advice)
	case nameBytes >= groupNameBytesMax:
		return fmt.Errorf("the names of the groups and queues that have a configuration take %d bytes, the limit: %s", nameBytes, advice)
	}
	return nil
}

// Group is the configuration of one group. A key passed to its methods must be in groupKeys.
type Group struct {
	broker *Config
	own    map[string]string
}

// Group returns the configuration that a group has in img.
func (c *Config) Group(img *metadata.Image, group string) Group {
	return Group{c, img.GroupConfig(group)}
}

// GroupWith returns the configuration that a group would have with these values.
func (c *Config) GroupWith(values map[string]string) Group { return Group{c, values} }

// ConsumerSettings returns the values that the group itself sets for the consumer protocol; the others are zero.
func (g Group) ConsumerSettings() (s consumergroup.Settings) {
	if _, ok := g.ownValue(consumerSessionTimeout); ok {
		s.SessionTimeout = g.number(consumerSessionTimeout)
	}
	if _, ok := g.ownValue(consumerHeartbeatInterval); ok {
		s.HeartbeatInterval = g.number(consumerHeartbeatInterval)
	}
	return s
}

// ownValue returns the value that the group itself sets. It ignores an invalid value, which another program may have
// written to ZooKeeper. As in Kafka, a number that the broker's bounds no longer include counts as the nearest bound.
func (g Group) ownValue(key string) (value string, ok bool) {
	if value, ok = g.own[key]; !ok {
		return "", false
	}
	k := findGroupKey(key)
	value = strings.TrimSpace(value)
	if n, err := strconv.ParseInt(value, 10, 32); err == nil && n > 0 && k.bounds != nil {
		least, most := k.bounds(g.broker)
		value = strconv.FormatInt(min(max(n, least), most), 10)
	}
	return value, k.violation(g.broker, value) == ""
}

// value returns the group's own value, or else the default.
func (g Group) value(key string) string {
	if v, ok := g.ownValue(key); ok {
		return v
	}
	return findGroupKey(key).def(g.broker)
}

// number is like value for an integer key.
func (g Group) number(key string) int64 { return number(g.value(key)) }

// Check returns an error if two values conflict, such as a heartbeat interval that is not below the session timeout.
func (g Group) Check() error {
	for i := range groupKeys.Get() {
		if k := &groupKeys.Get()[i]; k.below != "" && g.number(k.name) >= g.number(k.below) {
			return fmt.Errorf("configuration %s is %s, want less than %s, which is %s", k.name, g.value(k.name), k.below, g.value(k.below))
		}
	}
	return nil
}

// Describe returns the group configs, each with its value and the sources of that value.
func (g Group) Describe() []backend.ConfigValue {
	out := make([]backend.ConfigValue, 0, len(groupKeys.Get()))
	static := Dynamic{Config: g.broker}
	for i := range groupKeys.Get() {
		k := &groupKeys.Get()[i]
		v := backend.ConfigValue{Name: k.name, Value: g.value(k.name), Default: k.def(defaults.Get()), Type: k.kind, Doc: k.doc}
		if _, ok := g.ownValue(k.name); ok {
			v.Given = []backend.GivenConfig{{Name: k.name, Value: v.Value, Source: kmsg.ConfigSourceGroupConfig}}
		} else if k.internal {
			continue
		}
		if k.broker != "" {
			_, ofBroker := static.sources(configkeys.Find(k.broker), k.def(g.broker), v.Default)
			v.Given = append(v.Given, ofBroker...)
		}
		out = append(out, v)
	}
	return out
}

// ShareLimits returns the limits on the members of a share group.
func (c *Config) ShareLimits(img *metadata.Image, group string) consumergroup.ShareLimits {
	g := c.Group(img, group)
	return consumergroup.ShareLimits{
		MembersMax: c.ShareGroupMaxSize, SessionTimeout: g.number(shareSessionTimeout), HeartbeatInterval: g.number(shareHeartbeatInterval),
	}
}

// ShareSettings returns the settings that control how a share group's records are delivered.
func (c *Config) ShareSettings(img *metadata.Image, group string) *share.Settings {
	g := c.Group(img, group)
	changed := c.Dynamic(img)
	on := func(key string) bool { return strings.EqualFold(g.value(key), "true") }
	ofBroker := func(key string) (value string, set bool) {
		if value, set = changed.value(key); set {
			return value, true
		}
		_, set = c.Properties[key]
		return c.property(configkeys.Find(key)), set
	}

	creates, _ := ofBroker(deadLetterAutoCreate)
	prefix, prefixSet := ofBroker(share.KeyLetterPrefix)
	s := &share.Settings{
		Committed: g.value(share.KeyIsolation) == "read_committed", DeliveriesMax: int16(cmp.Or(g.number(share.KeyQueueDeliveries), g.number(share.KeyDeliveriesMax))),
		LockDuration: cmp.Or(g.number(share.KeyQueueLock), g.number(share.KeyLockDuration)),
		LocksMax:     int(cmp.Or(g.number(share.KeyQueueLocks), g.number(shareLocksMax))), Renew: on(share.KeyRenew),
		DeadLetters: g.value(share.KeyLetterTopic), LetterCopies: on(share.KeyLetterCopy), LetterPrefix: prefix, LetterCreates: creates == "true",
		DurableLocks: on(share.KeyDurableLocks), Ordered: on(share.KeyOrdered), DuplicateWindow: g.number(share.KeyDuplicateWindow),
	}

	s.FixedWindow, s.Paused, s.Grace = s.DuplicateWindow > 0 && on(share.KeyFixedWindow), on(share.KeyPaused), g.number(share.KeyGrace)
	if registry, err := share.ParseRegistry(g.own[share.KeyReceivers]); err == nil && img.ReceiverConfigs() {
		s.Registry = registry
	}

	s.Backlogs = img.KeyBacklogs()
	s.LongJobs = img.LongJobs(topicname.ShareState)
	s.Start, _ = share.ParseStart(g.value(share.KeyReset)) // g.value returns only valid values
	s.KeyPattern = share.KeyPattern(g.value(share.KeyKeyPattern))
	s.Filter, _ = share.ParseFilter(g.value(share.KeyFilter))
	if topic := g.value(share.KeyDeadLetters); topic != "" {
		s.LetterTopicGrows = true
		s.DeadLetters = topic
		s.LetterCopies = true
		// Only a prefix that the operator has set restricts the name. A topic outside the default prefix must exist.
		if !prefixSet && !strings.HasPrefix(topic, prefix) {
			s.LetterPrefix = ""
			s.LetterCreates = false
		}
	}
	s.LettersFrom, s.LetterTopics = g.value(share.KeyLettersFrom), share.LetterTopics(g.value)
	return s
}
