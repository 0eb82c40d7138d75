package brokercfg

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Config.Properties holds the keys of server.properties that have no field of their own. This file validates and reads
// them. It also works the other way, and formats a running broker's static configuration as Kafka's keys, for
// DescribeConfigs.

// CheckProperty applies further checks to a value that configkeys.Key.Parse has accepted.
func CheckProperty(name, value string) error {
	if name == hostLimitsKey {
		_, err := parseHostLimits(value)
		return err
	}
	if k := configkeys.FindDynamic(name); k != nil {
		_, err := k.ParseDynamic(value)
		return err
	}
	return nil
}

// validateProperties checks Config.Properties.
func (c *Config) validateProperties(v *violations) {
	for _, name := range slices.Sorted(maps.Keys(c.Properties)) {
		switch k := configkeys.Find(name); {
		case k == nil:
			v.addf("Properties: %.100q is no key of server.properties", name)
		case k.Use == configkeys.InField:
			v.addf("Properties: %s has a field, %s", name, k.Field)
		case k.Use == configkeys.InFile:
			v.addf("Properties: %s is read from files only: set the field, or the key in milliseconds, that it stands for", name)
		default:
			value, err := k.Parse(c.Properties[name])
			if err == nil {
				err = CheckProperty(name, value)
			}
			if err != nil {
				v.addf("Properties: %s: %w", name, err)
			}
		}
	}
}

// property returns the key's value in Properties, or else its default.
func (c *Config) property(k *configkeys.Key) string {
	value, set := c.Properties[k.Name]
	if !set {
		return k.OwnDefault()
	}
	value, _ = k.Parse(value) // Validate reports the error
	return value
}

// StateTopicMinISR returns the min.insync.replicas of a coordinator's topic, if a key of its own sets it. Otherwise the
// default of all topics applies.
func (c *Config) StateTopicMinISR(topic string) (value string, set bool) {
	switch topic {
	case topicname.Transactions:
		value, set = c.Properties["transaction.state.log.min.isr"]
	case topicname.ShareState:
		value, set = c.Properties["share.coordinator.state.topic.min.isr"]
	}
	return value, set
}

// number converts a validated integer.
func number(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

// staticValue returns the value that the broker was started with for a dynamic or topic config. The default of
// min.insync.replicas depends on replicas, the topic's replication factor.
func (c *Config) staticValue(k *configkeys.Key, replicas int) string {
	switch {
	case k.Use != configkeys.InField:
		return c.property(k)
	case k.Name == "min.insync.replicas" && c.MinInsyncReplicas == 0:
		if replicas >= 3 {
			return "2"
		}
		return "1"
	case k.Name == "log.retention.ms" && c.LogRetention < 0:
		return "-1"
	case k.Name == "log.segment.bytes" && c.LogSegmentBytes > math.MaxInt32, k.Name == maxConnectionRate && c.MaxConnectionCreationRate == 0:
		return strconv.Itoa(math.MaxInt32)
	}
	return k.Value(c)
}

// staticConfigs describes the keys of server.properties that cannot be changed at run time. A key without effect is
// listed only if Properties has it.
func (c *Config) staticConfigs() (out []backend.ConfigValue) {
	for _, k := range configkeys.Keys {
		if k.Dynamic || k.Secret() {
			continue
		}
		if value, listed := c.describedValue(k); listed {
			def, _ := defaults.Get().describedValue(k)
			if k.Name == "node.id" {
				def = k.Default
			}
			out = append(out, backend.ConfigValue{Name: k.Name, Value: value, Default: def, Type: k.Type, Doc: k.Doc, ReadOnly: true})
		}
	}
	return out
}

// OwnServer is the address at which a node's broker reaches the node's ZooKeeper server, on a private in-memory
// network.
const OwnServer = "in-memory:1"

// describedValue returns the value of a static key for DescribeConfigs, and whether DescribeConfigs lists the key.
func (c *Config) describedValue(k *configkeys.Key) (value string, listed bool) {
	switch k.Name {
	case "inter.broker.protocol.version": // consoles take it for the broker's version and enable features by it
		return k.Default, true
	case "inter.broker.listener.name":
		return c.InterBrokerListenerName, true
	case "group.consumer.max.size":
		return strconv.Itoa(c.ConsumerLimits().MembersMax), true
	case "group.consumer.min.session.timeout.ms", "group.consumer.max.session.timeout.ms":
		return describedBound(k, c.consumerSessionBounds), true
	case "group.consumer.min.heartbeat.interval.ms", "group.consumer.max.heartbeat.interval.ms":
		return describedBound(k, c.consumerHeartbeatBounds), true
	case "node.id":
		return strconv.Itoa(int(c.BrokerID)), true
	case "listeners":
		return c.listenerList(func(l *Listener) string { return l.Address }), true
	case "advertised.listeners":
		return c.listenerList(func(l *Listener) string { return cmp.Or(l.Advertised, l.Address) }), true
	case "listener.security.protocol.map":
		pairs := strings.Split(c.property(k), ",")
		for _, l := range c.Listeners { // a Config names listeners without this key, and may call one with SASL "SSL"
			i := slices.IndexFunc(pairs, func(pair string) bool {
				name, _, _ := strings.Cut(pair, ":")
				return strings.EqualFold(strings.TrimSpace(name), l.Name)
			})
			own := l.Name + ":" + l.Protocol()
			if i < 0 {
				pairs = append(pairs, own)
			} else if !strings.EqualFold(strings.TrimSpace(pairs[i]), own) {
				pairs[i] = own
			}
		}
		return strings.Join(pairs, ","), true
	case "log.dirs":
		return strings.Join(append([]string{c.DataDir}, c.ExtraDataDirs...), ","), true
	case "zookeeper.connect":
		if slices.Contains(c.Zookeeper.Servers, OwnServer) { // no client could use it
			return "", true
		}
		return strings.Join(c.Zookeeper.Servers, ",") + c.Zookeeper.Chroot, true
	case "authorizer.class.name": // tells tools whether there are ACLs
		if c.Authorizer != nil {
			value = "kafka.security.authorizer.AclAuthorizer"
		}
		return value, true
	case "sasl.enabled.mechanisms":
		mechanisms, _ := c.saslSummary()
		return strings.Join(mechanisms, ","), true
	case "connections.max.reauth.ms":
		_, session := c.saslSummary()
		return strconv.FormatInt(session.Milliseconds(), 10), true
	}

	if k.Use == configkeys.InField {
		if value = k.Value(c); value == "0" && strings.HasSuffix(k.Name, ".replication.factor") {
			value = strconv.Itoa(DefaultReplicas)
		}
		return value, true
	}
	_, given := c.Properties[k.Name]
	return c.property(k), given || (k.Use == configkeys.InProperties && k.Default != "")
}

// describedBound formats the bound that a key group.consumer.min.X or group.consumer.max.X stands for.
func describedBound(k *configkeys.Key, bounds func() (least, most int64)) string {
	n, most := bounds()
	if strings.Contains(k.Name, ".max.") {
		n = most
	}
	return strconv.FormatInt(n, 10)
}

// saslSummary returns the SASL mechanisms of all listeners, and the longest session lifetime that any listener sets.
func (c *Config) saslSummary() (mechanisms []string, session time.Duration) {
	for _, l := range c.Listeners {
		if l.SASL != nil {
			mechanisms = append(mechanisms, l.SASL.Enabled()...)
			session = max(session, l.SASL.SessionMax)
		}
	}
	slices.Sort(mechanisms)
	return slices.Compact(mechanisms), session
}

// listenerList formats the listeners as a comma-separated list of NAME://address.
func (c *Config) listenerList(address func(*Listener) string) string {
	all := make([]string, len(c.Listeners))
	for i := range c.Listeners {
		all[i] = c.Listeners[i].Name + "://" + address(&c.Listeners[i])
	}
	return strings.Join(all, ",")
}

const hostLimitsKey = "max.connections.per.ip.overrides"

// parseHostLimits parses a comma-separated list of HOST:CONNECTIONS.
func parseHostLimits(list string) (map[string]int, error) {
	limits := map[string]int{}
	for pair := range strings.FieldsFuncSeq(list, func(c rune) bool { return c == ',' }) {
		i := strings.LastIndexByte(pair, ':')
		n, err := strconv.ParseUint(strings.TrimSpace(pair[i+1:]), 10, 31)
		if i < 1 || err != nil {
			return nil, fmt.Errorf("%.100q is not HOST:CONNECTIONS", pair)
		}
		limits[strings.Trim(pair[:i], " []")] = int(n)
	}
	return limits, nil
}

// HostLimits resolves the hosts of max.connections.per.ip.overrides and returns the connection limits by IP address. It
// logs and skips a host that does not resolve.
func (c *Config) HostLimits(ctx context.Context) map[string]int {
	named, _ := parseHostLimits(c.MaxConnectionsPerIPOverrides) // Validate reports the error
	limits := map[string]int{}
	for host, n := range named {
		addrs, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
		if err != nil {
			c.Logger.Error("a host of "+hostLimitsKey+" has no address", "err", err)
		}
		for _, addr := range addrs {
			limits[addr.String()] = n
		}
	}
	return limits
}
