package brokercfg

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// The group configs of the consumer protocol (KIP-848).
const (
	consumerHeartbeatInterval = "consumer.heartbeat.interval.ms"
	consumerSessionTimeout    = "consumer.session.timeout.ms"
)

// groupKey describes one group config.
type groupKey struct {
	name, doc string
	broker    string // the broker config that gives the default, if any
	kind      kmsg.ConfigType
	// def returns the value for a group that does not set the key.
	def func(c *Config) string
	// want validates a value. It returns "" for a valid one, and otherwise a description of the valid values.
	want func(c *Config, value string) string
	// below names a key whose value must be greater than this key's.
	below string
}

// groupKeys lists all group configs, sorted by name.
var groupKeys = withShareKeys([]groupKey{
	{
		name: consumerHeartbeatInterval, broker: "group." + consumerHeartbeatInterval, kind: kmsg.ConfigTypeInt, below: consumerSessionTimeout,
		doc:  "how often members of the consumer protocol send heartbeats",
		def:  func(c *Config) string { return strconv.FormatInt(c.GroupConsumerHeartbeatInterval.Milliseconds(), 10) },
		want: func(c *Config, v string) string { return wantBetween(v, 10, c.GroupMaxSessionTimeout.Milliseconds()) },
	},
	{
		name: consumerSessionTimeout, broker: "group." + consumerSessionTimeout, kind: kmsg.ConfigTypeInt,
		doc: "how long a member of the consumer protocol may be silent before it is removed",
		def: func(c *Config) string { return strconv.FormatInt(c.GroupConsumerSessionTimeout.Milliseconds(), 10) },
		want: func(c *Config, v string) string {
			return wantBetween(v, c.GroupMinSessionTimeout.Milliseconds(), c.GroupMaxSessionTimeout.Milliseconds())
		},
	},
})

// wantBetween implements groupKey.want for an integer with inclusive bounds.
func wantBetween(value string, least, most int64) string {
	if n, err := strconv.ParseInt(value, 10, 32); err != nil || n < least || n > most {
		return fmt.Sprintf("a whole number from %d to %d", least, most)
	}
	return ""
}

// findGroupKey returns the group config with that name, or nil.
func findGroupKey(name string) *groupKey {
	if i := slices.IndexFunc(groupKeys, func(k groupKey) bool { return k.name == name }); i >= 0 {
		return &groupKeys[i]
	}
	return nil
}

// CheckGroup returns an error if a key is not a group config or has an invalid value. It checks each value by itself;
// [Group.Check] compares them.
func (c *Config) CheckGroup(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		k := findGroupKey(name)
		if k == nil {
			return fmt.Errorf("unknown group configuration %.60q", name)
		}
		if want := k.want(c, strings.TrimSpace(config[name])); want != "" {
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
func (c *Config) AdmitGroup(img *meta.Image) error {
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
func (c *Config) Group(img *meta.Image, group string) Group {
	return Group{c, img.GroupConfig(group)}
}

// GroupWith returns the configuration that a group would have with these values.
func (c *Config) GroupWith(values map[string]string) Group { return Group{c, values} }

// ConsumerSettings returns the values that the group itself sets for the consumer protocol; the others are zero.
func (g Group) ConsumerSettings() (s consumergroup.Settings) {
	if _, ok := g.given(consumerSessionTimeout); ok {
		s.SessionTimeout = g.number(consumerSessionTimeout)
	}
	if _, ok := g.given(consumerHeartbeatInterval); ok {
		s.HeartbeatInterval = g.number(consumerHeartbeatInterval)
	}
	return s
}

// given returns the value that the group itself sets. It ignores an invalid value, which another program may have
// written to ZooKeeper.
func (g Group) given(key string) (value string, ok bool) {
	value, ok = g.own[key]
	value = strings.TrimSpace(value)
	return value, ok && findGroupKey(key).want(g.broker, value) == ""
}

// value returns the group's own value, or else the default.
func (g Group) value(key string) string {
	if v, ok := g.given(key); ok {
		return v
	}
	return findGroupKey(key).def(g.broker)
}

// number is like value for an integer key.
func (g Group) number(key string) int64 { return number(g.value(key)) }

// Check returns an error if two values conflict, such as a heartbeat interval that is not below the session timeout.
func (g Group) Check() error {
	for i := range groupKeys {
		if k := &groupKeys[i]; k.below != "" && g.number(k.name) >= g.number(k.below) {
			return fmt.Errorf("configuration %s is %s, want less than %s, which is %s", k.name, g.value(k.name), k.below, g.value(k.below))
		}
	}
	return nil
}

// Describe returns every group config with its value and the sources of that value.
func (g Group) Describe() []backend.ConfigValue {
	out := make([]backend.ConfigValue, len(groupKeys))
	static := Dynamic{Config: g.broker}
	for i := range groupKeys {
		k := &groupKeys[i]
		v := backend.ConfigValue{Name: k.name, Value: g.value(k.name), Default: k.def(&defaults), Type: k.kind, Doc: k.doc}
		if _, ok := g.given(k.name); ok {
			v.Given = []backend.GivenConfig{{Name: k.name, Value: v.Value, Source: kmsg.ConfigSourceGroupConfig}}
		}
		if k.broker != "" {
			v.Given = append(v.Given, static.sources(kafkacfg.Find(k.broker), k.def(g.broker), v.Default)...)
		}
		out[i] = v
	}
	return out
}
