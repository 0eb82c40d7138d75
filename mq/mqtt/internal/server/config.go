package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/zk"
)

// Config describes a Gateway. mqtt.Config documents the fields and their defaults.
type Config struct {
	Cluster  gateway.Cluster
	Endpoint gateway.Endpoint
	ACL      []zk.ACL
	Name     string
	Routes   []Route
	Logger   *slog.Logger

	Authenticate func(ctx context.Context, login *Login) error
	Authorize    func(client *ClientInfo, action Action, topic string) bool

	PacketBytesMax         int
	ConnectionsMax         int
	SessionsMax            int
	SessionExpiryMax       time.Duration
	KeepAliveMax           time.Duration
	SubscriptionsMax       int
	SharedSubscriptionsMax int
	InFlightMax            int
	RetainedBytesMax       int
	MemoryBytesMax         int
	UserMemoryBytesMax     int
}

// Package mqtt declares the following four types too, so that its documentation shows them, and converts their values.

// Route sends the publications whose MQTT topic matches Filter to the Kafka topic Topic.
type Route struct{ Filter, Topic string }

// Login is what a client presents when it connects.
type Login struct {
	ClientID string // the gateway's choice if the client has none
	User     string
	Password []byte
	TLS      *tls.ConnectionState // nil without TLS
	Address  string               // the client's
}

// ClientInfo describes a connected client. Its JSON is the data of the client's znode.
type ClientInfo struct {
	ID      string    `json:"id"`
	User    string    `json:"user"`
	Address string    `json:"address"`
	Version int       `json:"version"` // the protocol level: 3 for MQTT 3.1, 4 for 3.1.1, and 5
	Gateway string    `json:"gateway"` // its host's name, and its address if it has one
	Since   time.Time `json:"since"`
}

// Action is what Config.Authorize decides on.
type Action int

// The actions have the same values as in package mqtt.
const (
	Publish Action = iota + 1
	Subscribe
)

var validTopic = lazy.Regexp{Expr: `^[a-zA-Z0-9._-]{1,249}$`}

// Validate reports every violation that shows without listening or connecting. It does not require a cluster.
func (c Config) Validate() error {
	_, err := c.withDefaults()
	return err
}

// withDefaults returns the Config with defaults in place of zero fields, and the errors that Validate reports.
// MemoryBytesMax stays zero, since memoryParts derives its default.
func (c Config) withDefaults() (Config, error) {
	c.Endpoint.HasSecret = c.Cluster.HasSecret()
	errs := []error{c.Endpoint.Check(), gateway.FillLimits("mqtt", []gateway.Limit{
		{Name: "PacketBytesMax", Value: &c.PacketBytesMax, Default: packetBytesDefault, Least: 1024, Most: 8_000_000},
		{Name: "ConnectionsMax", Value: &c.ConnectionsMax, Default: min(100_000, descriptors.Limit()/2), Least: 1, Most: math.MaxInt32},
		{Name: "SessionsMax", Value: &c.SessionsMax, Default: 100_000, Least: 1, Most: math.MaxInt32},
		{Name: "SubscriptionsMax", Value: &c.SubscriptionsMax, Default: 100_000, Least: 1, Most: 1 << 23},
		{Name: "SharedSubscriptionsMax", Value: &c.SharedSubscriptionsMax, Default: 100, Least: 1, Most: math.MaxInt32},
		{Name: "InFlightMax", Value: &c.InFlightMax, Default: 100, Least: 1, Most: 1000},
		{Name: "RetainedBytesMax", Value: &c.RetainedBytesMax, Default: c.retainedBytesDefault(), Least: 1, Most: math.MaxInt / 4},
	})}
	errs = append(errs, c.checkMemory())

	c.SessionExpiryMax = cmp.Or(c.SessionExpiryMax, 30*24*time.Hour)
	if c.SessionExpiryMax < time.Second {
		errs = append(errs, fmt.Errorf("mqtt: Config.SessionExpiryMax is %v, want a second or more", c.SessionExpiryMax))
	}
	if c.KeepAliveMax != 0 && (c.KeepAliveMax < time.Second || c.KeepAliveMax > math.MaxUint16*time.Second) {
		errs = append(errs, fmt.Errorf("mqtt: Config.KeepAliveMax is %v, want 1 to 65,535 seconds", c.KeepAliveMax))
	}

	c.Name = cmp.Or(c.Name, "mqtt")
	errs = append(errs, gateway.CheckName("mqtt", c.Name))
	for i, route := range c.Routes {
		if err := c.checkRoute(route); err != nil {
			errs = append(errs, fmt.Errorf("mqtt: Config.Routes[%d]: %w", i, err))
		}
	}

	c.ACL = c.Cluster.ACL(c.ACL)
	c.Logger = loglimit.OrDefault(c.Logger)
	c.Cluster.Logger = c.Logger
	return c, errors.Join(errs...)
}

func (c *Config) retainedBytesDefault() int {
	const bytes = 256 << 20
	if c.MemoryBytesMax <= 0 {
		return bytes
	}
	return min(bytes, c.MemoryBytesMax/8)
}

// checkMemory checks that the gateway's memory, and each user's share of it, can hold the largest packet. packetsMin is
// the smallest budget that can, as a multiple of PacketBytesMax. connectionBytes is what a plain connection takes.
func (c *Config) checkMemory() error {
	parts := c.memoryParts()
	if least := c.RetainedBytesMax + max(2*packetsMin*c.PacketBytesMax, 1<<20); parts.total < least {
		return fmt.Errorf("mqtt: Config.MemoryBytesMax is %d, want at least %d times PacketBytesMax (%d) and 1 MiB beyond RetainedBytesMax (%d)",
			c.MemoryBytesMax, 2*packetsMin, c.PacketBytesMax, c.RetainedBytesMax)
	}

	least := max(packetsMin*c.PacketBytesMax, 4*connectionBytes)
	perUser := c.UserMemoryBytesMax
	if perUser != 0 && (perUser < least || perUser > parts.total) {
		return fmt.Errorf("mqtt: Config.UserMemoryBytesMax is %d, want %d (%d times PacketBytesMax, and a few connections) to %d (MemoryBytesMax)", perUser, least, packetsMin, parts.total)
	}
	return nil
}

func (c *Config) checkRoute(route Route) error {
	if err := filter.Check(route.Filter); err != nil {
		return fmt.Errorf("filter %q: %w", route.Filter, err)
	}
	switch group, _ := filter.SplitShared(route.Filter); {
	case group != "":
		return fmt.Errorf("filter %q is a shared subscription", route.Filter)
	case !validTopic.Get().MatchString(route.Topic) || route.Topic == "." || route.Topic == "..":
		return fmt.Errorf("%q is not the name of a Kafka topic", route.Topic)
	case route.Topic == c.retainedTopic():
		return fmt.Errorf("topic %s holds the retained messages", route.Topic)
	}
	return nil
}

func (c *Config) retainedTopic() string { return c.Name + ".retained" }

// topics returns the Kafka topics of publications. The first is for publications that match no route.
func (c *Config) topics() []string {
	topics := []string{c.Name + ".messages"}
	for _, route := range c.Routes {
		if !slices.Contains(topics, route.Topic) {
			topics = append(topics, route.Topic)
		}
	}
	return topics
}

// limitExpiry lowers a session expiry interval to the configured limit.
func (c *Config) limitExpiry(seconds uint32) uint32 {
	return uint32(min(int64(seconds), int64(c.SessionExpiryMax/time.Second)))
}
