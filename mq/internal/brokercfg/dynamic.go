package brokercfg

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
)

// The keys of limits that brokers look up by name.
const (
	maxConnections      = "max.connections"
	maxConnectionsPerIP = "max.connections.per.ip"
	maxConnectionRate   = "max.connection.creation.rate"
)

// brokerKeys are the keys of server.properties that can be changed while brokers run, sorted by name and described as configurations of
// topics are: what holds where a topic does not say, and limits of a broker itself. In Apache Kafka addresses, TLS, SASL and classes can be
// changed, too.
var brokerKeys = allBrokerKeys()

func allBrokerKeys() []topicConfig {
	whole := func(name, def string) topicConfig {
		return topicConfig{name: name, kind: kmsg.ConfigTypeInt, min: 1, def: fixed(def), doc: stored}
	}
	rate := func(name, doc string) topicConfig {
		return topicConfig{name: name, kind: kmsg.ConfigTypeLong, def: fixed(longMax), doc: doc}
	}
	keys := []topicConfig{
		{
			name: maxConnections, kind: kmsg.ConfigTypeInt, min: 1, def: func(c *Config, _ int) string { return strconv.Itoa(c.MaxConnections) },
			doc: "how many connections may be open; those that are stay when it becomes less",
		},
		{name: maxConnectionsPerIP, kind: kmsg.ConfigTypeInt, min: 1, def: fixed(strconv.Itoa(math.MaxInt32)), doc: "the same from one host"},
		{
			name: maxConnectionRate, kind: kmsg.ConfigTypeInt, min: 1, doc: "how many connections are accepted a second",
			def: func(c *Config, _ int) string {
				return strconv.Itoa(orDefault(c.MaxConnectionCreationRate, math.MaxInt32))
			},
		},
		whole("background.threads", "10"), whole("num.io.threads", "8"), whole("num.network.threads", "3"),
		whole("num.recovery.threads.per.data.dir", "1"), whole("num.replica.fetchers", "1"), whole("log.cleaner.threads", "1"),
		rate("follower.replication.throttled.rate", "bytes a second that throttled replicas here copy while they catch up"),
		rate("leader.replication.throttled.rate", "bytes a second that throttled leaders here send to replicas that catch up"),
		rate("replica.alter.log.dirs.io.max.bytes.per.second", "bytes a second that are copied between data directories"),
	}
	for _, name := range []string{
		"log.cleaner.backoff.ms", "log.cleaner.dedupe.buffer.size", "log.cleaner.io.buffer.load.factor", "log.cleaner.io.buffer.size",
		"log.cleaner.io.max.bytes.per.second", "sasl.kerberos.min.time.before.relogin",
	} {
		k := kafkacfg.Find(name)
		keys = append(keys, topicConfig{name: k.Name, kind: k.Type, max: math.MaxFloat64, def: fixed(k.Default), doc: stored})
	}
	for _, t := range topicConfigs {
		if t.broker == "" {
			continue
		}
		t.doc = fmt.Sprintf("%s where a topic does not say: %s", t.name, t.doc)
		t.name, t.broker = t.broker, ""
		switch t.name { // Kafka has other bounds here than for topics
		case "log.flush.interval.messages":
			t.min = 1
		case "log.index.size.max.bytes":
			t.min = 4
		case "log.retention.ms":
			t.min = math.MinInt64
		}
		keys = append(keys, t)
	}
	keys = append(keys, letterBrokerKeys...)
	slices.SortFunc(keys, func(a, b topicConfig) int { return strings.Compare(a.name, b.name) })
	return keys
}

// findBrokerKey returns the description of a key that can be changed, or nil.
func findBrokerKey(name string) *topicConfig {
	i, ok := slices.BinarySearchFunc(brokerKeys, name, func(k topicConfig, name string) int { return strings.Compare(k.name, name) })
	if !ok {
		return nil
	}
	return &brokerKeys[i]
}

// parseBrokerKey returns a value as Kafka reads it, or what is wrong with it.
func parseBrokerKey(name, value string) (string, error) {
	k := findBrokerKey(name)
	if k == nil {
		return "", fmt.Errorf("no configuration %.60q of brokers can be changed while they run", name)
	}
	parsed, err := k.parse(value)
	if err == nil && name == "log.retention.ms" && parsed == "0" {
		return "", fmt.Errorf("configuration %s is 0, want -1 for no bound, or 1 or more: every topic would lose its records", name)
	}
	return parsed, err
}

// CheckBroker says what is wrong with changes of a broker's configuration.
func CheckBroker(config map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(config)) {
		if _, err := parseBrokerKey(name, config[name]); err != nil {
			return err
		}
	}
	return nil
}

// Dynamic is a broker's configuration with what has been changed since it was started. The znode of the broker itself counts before the
// one for all brokers. What cannot be read there, or not be changed, counts as not given.
type Dynamic struct {
	*Config
	own, all map[string]string
}

// Dynamic returns the configuration as img has it.
func (c *Config) Dynamic(img *meta.Image) Dynamic {
	return Dynamic{c, img.BrokerConfigs[strconv.Itoa(int(c.BrokerID))], img.BrokerConfigs[layout.DefaultEntity]}
}

// Equal says whether nothing has been changed between two images.
func (c *Dynamic) Equal(other *Dynamic) bool {
	return maps.Equal(c.own, other.own) && maps.Equal(c.all, other.all)
}

// value returns what a key has been changed to; ok is false if it has not.
func (c *Dynamic) value(key string) (value string, ok bool) {
	for _, from := range [...]map[string]string{c.own, c.all} {
		if v, given := from[key]; given {
			if v, err := parseBrokerKey(key, v); err == nil {
				return v, true
			}
		}
	}
	return "", false
}

// topicDefault is a configuration of topics where a topic does not say; replicas is the topic's replication factor.
func (c *Dynamic) topicDefault(t *topicConfig, replicas int) string {
	if t.broker != "" {
		if v, ok := c.value(t.broker); ok {
			return v
		}
	}
	return c.static(t, replicas)
}

// limit is the number that a key has been changed to, or else static.
func (c *Dynamic) limit(key string, static int) int {
	if v, ok := c.value(key); ok {
		static, _ = strconv.Atoi(v)
	}
	return static
}

// ConnectionLimits returns how many connections may be open, in all and from one host.
func (c *Dynamic) ConnectionLimits() (total, perHost int) {
	return c.limit(maxConnections, c.MaxConnections), c.limit(maxConnectionsPerIP, c.MaxConnectionsPerIP)
}

// ConnectionRate returns how many connections may be accepted per second; 0 means no limit.
func (c *Dynamic) ConnectionRate() int {
	return c.limit(maxConnectionRate, c.MaxConnectionCreationRate)
}

// Throttle identifies a limit on the rate at which replicas are copied.
type Throttle string

// The throttles are named by their keys.
const (
	LeaderThrottle   Throttle = "leader.replication.throttled.rate"
	FollowerThrottle Throttle = "follower.replication.throttled.rate"
	MoveThrottle     Throttle = "replica.alter.log.dirs.io.max.bytes.per.second"
)

// Rate returns a throttle's limit in bytes per second, which is at least 1. It returns 0 if no limit is set.
func (c *Dynamic) Rate(t Throttle) float64 {
	value, ok := c.value(string(t))
	if !ok {
		return 0
	}
	rate, _ := strconv.ParseFloat(value, 64)
	return max(rate, 1)
}

// fallbacks are the keys whose defaults hold in Kafka where one of another unit is not set.
var fallbacks = map[string]backend.GivenConfig{
	"log.flush.interval.ms": {Name: "log.flush.scheduler.interval.ms", Value: longMax},
	"log.retention.ms":      {Name: "log.retention.hours", Value: "168"},
	"log.roll.jitter.ms":    {Name: "log.roll.jitter.hours", Value: "0"},
	"log.roll.ms":           {Name: "log.roll.hours", Value: "168"},
}

// given lists where a key is given a value: static is what the broker was started with, def the default.
func (c *Dynamic) given(key, static, def string) []backend.GivenConfig {
	var out []backend.GivenConfig
	add := func(value string, source kmsg.ConfigSource) {
		out = append(out, backend.GivenConfig{Name: key, Value: value, Source: source})
	}
	if v, ok := c.own[key]; ok && valid(key, v) {
		add(v, kmsg.ConfigSourceDynamicBrokerConfig)
	}
	if v, ok := c.all[key]; ok && valid(key, v) {
		add(v, kmsg.ConfigSourceDynamicDefaultBrokerConfig)
	}
	if slices.Contains(c.Omitted, key) && static == kafkacfg.Find(key).Default {
		def = static
	}
	if _, said := c.Properties[key]; said || static != def {
		add(static, kmsg.ConfigSourceStaticBrokerConfig)
	}
	if other, ok := fallbacks[key]; !ok {
		add(def, kmsg.ConfigSourceDefaultConfig)
	} else if len(out) > 0 {
		other.Source = kmsg.ConfigSourceDefaultConfig
		out = append(out, other)
	}
	return out
}

func valid(key, value string) bool {
	_, err := parseBrokerKey(key, value)
	return err == nil
}

// TopicDefaults lists every configuration of topics with what holds where a topic does not say.
func (c *Dynamic) TopicDefaults(replicas int) []backend.ConfigValue {
	out := make([]backend.ConfigValue, len(topicConfigs))
	for i := range topicConfigs {
		t := &topicConfigs[i]
		v := backend.ConfigValue{Name: t.name, Value: c.topicDefault(t, replicas), Default: t.def(&untouched, replicas), Type: t.kind, Doc: t.doc}
		if t.broker != "" {
			v.Given = c.given(t.broker, c.static(t, replicas), v.Default)
		}
		out[i] = v
	}
	return out
}

// BrokerConfigs lists the broker's configuration under the names of server.properties, sorted.
func (c *Dynamic) BrokerConfigs() []backend.ConfigValue {
	out := c.staticConfigs()
	for i := range out {
		v := &out[i]
		v.Given = c.given(v.Name, v.Value, v.Default)
	}
	for i := range brokerKeys {
		k := &brokerKeys[i]
		v := backend.ConfigValue{Name: k.name, Value: c.static(k, DefaultReplicas), Default: k.def(&untouched, DefaultReplicas), Type: k.kind, Doc: k.doc}
		v.Given = c.given(v.Name, v.Value, v.Default)
		if changed, ok := c.value(k.name); ok {
			v.Value = changed
		}
		out = append(out, v)
	}
	slices.SortFunc(out, func(a, b backend.ConfigValue) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// ClusterDefaults lists what all brokers have been told.
func (c *Dynamic) ClusterDefaults() (out []backend.ConfigValue) {
	all := Dynamic{Config: c.Config, all: c.all}
	for _, v := range all.BrokerConfigs() {
		if len(v.Given) > 0 && v.Given[0].Source == kmsg.ConfigSourceDynamicDefaultBrokerConfig {
			v.Given = v.Given[:1]
			out = append(out, v)
		}
	}
	return out
}
