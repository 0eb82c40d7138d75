package brokercfg

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// Config.Properties holds the keys of server.properties that have no field of their own. This file validates and reads
// them.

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
			v.addf("Properties: %.100q is not a key of server.properties", name)
		case k.Use == configkeys.InField:
			v.addf("Properties: %s has a field, %s", name, k.Field)
		case k.Use == configkeys.InFile:
			v.addf("Properties: %s is read from files only: set the field, or the key in milliseconds, that it stands for", name)
		default:
			value, err := k.Parse(c.Properties[name])
			if err != nil {
				v.addf("Properties: %s: %w", name, err)
				continue
			}
			if err := CheckProperty(name, value); err != nil {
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

// ConfiguredFactor returns the replication factor that the broker's settings give a new topic, or 0 if they give none.
func (c *Config) ConfiguredFactor(topic string) int16 {
	switch {
	case topic == topicname.Offsets:
		return c.OffsetsTopicReplicationFactor
	case topic == topicname.Transactions:
		return c.TxnTopicReplicationFactor
	case topicname.Internal(topic):
		return cmp.Or(c.ShareTopicReplicationFactor, c.OffsetsTopicReplicationFactor)
	}
	return c.DefaultReplicationFactor
}

// number converts a validated integer.
func number(value string) int64 {
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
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
