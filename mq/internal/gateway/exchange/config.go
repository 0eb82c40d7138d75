package exchange

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/definitions"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// Config has the settings that the gateways for AMQP and STOMP share. amqp.Config documents them, and a stomp.Config
// converts to this type.
type Config struct {
	Cluster          *mq.Cluster
	Node             *mq.Node
	Kafka, Users     mq.ClientConfig
	Zookeeper        zk.ClientConfig
	ACL              []zk.ACL
	Name             string
	VirtualHosts     []string
	Definitions      []byte
	SkipDefinedUsers bool

	Address       string
	Network       mq.Network
	TLS           *tls.Config
	AllowInsecure bool

	ConnectionsMax, MessageBytesMax    int
	QueuesMax, BindingsMax             int
	MemoryBytesMax, UserMemoryBytesMax int

	Logger *slog.Logger
}

// Settings is a Config that has been checked, with its defaults filled in.
type Settings struct {
	Config
	protocol    string // "AMQP" or "STOMP"
	gatewayName string // in the znodes of the gateway's connections
	hasSecret   bool   // a shared secret secures the cluster
	defined     *definitions.File
	growth      budgetGrowth // how far the default memory budget may grow; zero if MemoryBytesMax was set
}

// Check returns the settings of a gateway for a protocol. It reports every violation that shows without listening or
// connecting, except a missing cluster, which CheckCluster reports.
func (c Config) Check(protocol string) (Settings, error) {
	cfg := Settings{Config: c, protocol: protocol, hasSecret: c.cluster().HasSecret()}
	cfg.Name = cmp.Or(c.Name, "amqp")
	cfg.ACL = c.cluster().ACL(c.ACL)
	cfg.Logger = loglimit.OrDefault(c.Logger)

	pkg := cfg.packageName()
	errs := []error{cfg.endpoint().Check(), gateway.CheckName(pkg, cfg.Name), gateway.FillLimits(pkg, []gateway.Limit{
		{Name: "ConnectionsMax", Value: &cfg.ConnectionsMax, Default: min(10_000, descriptors.Limit()/2), Least: 1, Most: 1 << 30},
		{Name: "MessageBytesMax", Value: &cfg.MessageBytesMax, Default: messageBytesMax, Least: 1, Most: messageBytesMax},
		{Name: "QueuesMax", Value: &cfg.QueuesMax, Default: 20_000, Least: 1, Most: 1 << 30},
		{Name: "BindingsMax", Value: &cfg.BindingsMax, Default: 100_000, Least: 1, Most: 1 << 30},
		{Name: "MemoryBytesMax", Value: &cfg.MemoryBytesMax, Default: 512 << 20, Least: 4 << 10, Most: 1<<31 - 1},
	})}
	if c.MemoryBytesMax == 0 {
		cfg.growth = cfg.defaultGrowth()
	}
	if cfg.UserMemoryBytesMax != 0 {
		share := gateway.Limit{Name: "UserMemoryBytesMax", Value: &cfg.UserMemoryBytesMax, Least: 1 << 20, Most: cfg.MemoryBytesMax}
		errs = append(errs, gateway.FillLimits(pkg, []gateway.Limit{share}))
	}

	for _, vhost := range cfg.VirtualHosts {
		if vhost == "" || topology.CheckName(vhost) != nil {
			errs = append(errs, fmt.Errorf("%s: Config.VirtualHosts has %.60q, want 1 to %d bytes of UTF-8", pkg, vhost, amqpfield.ShortMax))
		}
	}

	if err := cfg.parseDefinitions(); err != nil {
		errs = append(errs, fmt.Errorf("%s: Config.Definitions: %w", pkg, err))
	}
	return cfg, errors.Join(errs...)
}

// CheckCluster returns an error unless the settings name a cluster.
func (cfg *Settings) CheckCluster() error { return cfg.cluster().Check(cfg.packageName()) }

func (c *Config) cluster() gateway.Cluster {
	return gateway.Cluster{Cluster: c.Cluster, Node: c.Node, Kafka: c.Kafka, Zookeeper: c.Zookeeper, Logger: c.Logger}
}

// packageName returns the name of the gateway's package, with which its errors begin.
func (cfg *Settings) packageName() string { return strings.ToLower(cfg.protocol) }

// endpoint returns where the gateway listens, and whom it admits. It assumes that the brokers check passwords, which
// the gateway learns only when it has connected.
func (cfg *Settings) endpoint() gateway.Endpoint {
	return gateway.Endpoint{
		Package: cfg.packageName(), Address: cfg.Address, Network: cfg.Network, TLS: cfg.TLS, AllowInsecure: cfg.AllowInsecure,
		HasSecret: cfg.hasSecret, HasLogins: true, Logins: "brokers with logins",
	}
}
