package brokercfg

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"reflect"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/znodeacl"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Config is mq.Config, where every field is documented. Package mq copies it field by field.
type Config struct {
	BrokerID int32
	Rack     string

	Listeners                []Listener
	Network                  Network
	InterBrokerListenerName  string
	AllowInsecureNonLoopback bool

	InterBrokerTLS            *tls.Config
	InterBrokerSASL           *sasl.Login
	Authorizer                *acl.Authorizer
	MaxConnectionCreationRate int
	QuotaWindow               time.Duration

	DataDir       string
	ExtraDataDirs []string
	FS            vfs.FS

	Zookeeper               zk.ClientConfig
	ZookeeperSessionTimeout time.Duration
	ZookeeperSetACL         bool
	Znodes                  *znodeacl.Policy // carries out ZookeeperSetACL; a node sets its own
	SkipsACLs               bool             // the node's server checks none

	NumPartitions               int32
	DefaultReplicationFactor    int16
	MinInsyncReplicas           int32
	AutoCreateTopicsEnable      bool
	UncleanLeaderElectionEnable bool

	ReplicaLagTimeMax            time.Duration
	ReplicaFetchWaitMax          time.Duration
	ReplicaFetchBytesMax         int32
	ReplicaFetchResponseBytesMax int32

	MessageBytesMax           int32
	LogSegmentBytes           int64
	LogRetention              time.Duration
	LogRetentionBytes         int64
	LogRetentionCheckInterval time.Duration
	LogFlushIntervalMessages  int64

	SocketRequestBytesMax int32
	FetchBytesMax         int32
	ClusterPartitionsMax  int
	MaxConnections        int
	ConnectionsIdleMax    time.Duration
	MaxInFlightRequests   int
	QueuedRequestBytesMax int64

	GroupInitialRebalanceDelay     time.Duration
	GroupMinSessionTimeout         time.Duration
	GroupMaxSessionTimeout         time.Duration
	GroupMaxSize                   int
	GroupsMax                      int
	TransactionalIDsMax            int
	GroupConsumerSessionTimeout    time.Duration
	GroupConsumerHeartbeatInterval time.Duration
	OffsetsTopicNumPartitions      int32
	OffsetsTopicReplicationFactor  int16
	OffsetMetadataBytesMax         int
	OffsetsRetention               time.Duration
	TxnTopicNumPartitions          int32
	TxnTopicReplicationFactor      int16
	TxnTimeoutMax                  time.Duration
	TxnIDExpiration                time.Duration

	Properties map[string]string
	Omitted    []string
	Settings

	Seed   uint64
	Logger *slog.Logger
}

// Settings are the typed values of Config.Properties, with defaults for the keys that are missing there. WithDefaults
// sets them. The table of package kafkacfg names the key of each field.
type Settings struct {
	AutoLeaderRebalanceEnable         bool
	BrokerIDGenerationEnable          bool
	ControlledShutdownEnable          bool
	ControlledShutdownLinger          time.Duration
	DeleteTopicEnable                 bool
	FastFailoverEnable                bool
	GroupRebalanceProtocols           string
	LeaderImbalanceCheckInterval      time.Duration
	LeaderImbalancePercentage         int
	LogCleanerEnable                  bool
	LogPackMinReplicas                int64
	LogPackPartitionBytes             int64
	LogSetAsideBytes                  int64
	LogSetAsideRetention              time.Duration
	MaxConnectionsPerIP               int
	MaxConnectionsPerIPOverrides      string
	ProducerIDExpirationCheckInterval time.Duration
	ProducerIDExpiration              time.Duration
	ReplicaComparisonTimeout          time.Duration
	ReservedBrokerIDMax               int64
	ShareGroupMaxSize                 int
	ShareSessionsMax                  int
	ShareTopicNumPartitions           int32
	ShareTopicReplicationFactor       int16
	ZookeeperConnectionTimeout        time.Duration
}

// AnyID as BrokerID leaves the id to the data directory, or else to the cluster.
const AnyID = -1

// Listener is mq.Listener.
type Listener struct {
	Name       string
	Network    Network
	Address    string
	Advertised string

	TLS                   *tls.Config
	SASL                  *sasl.Config
	PrincipalMappingRules string
}

// Network is mq.Network.
type Network interface {
	Listen(ctx context.Context, network, address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// TCPNetwork is the Network that a zero configuration means.
type TCPNetwork struct {
	net.Dialer
	net.ListenConfig
}

// DefaultReplicas is the replication factor where none is configured, if the cluster has that many brokers.
const DefaultReplicas = 3

// defaults is the configuration of a broker that sets nothing.
var defaults = Config{}.WithDefaults()

// WithDefaults returns the configuration with every zero field replaced by what it means.
func (c Config) WithDefaults() Config {
	if len(c.Listeners) == 0 {
		c.Listeners = []Listener{{}}
	}
	c.Listeners = append([]Listener(nil), c.Listeners...)
	if c.Network == nil {
		c.Network = &TCPNetwork{}
	}
	for i := range c.Listeners {
		l := &c.Listeners[i]
		l.Name = cmp.Or(l.Name, l.Protocol())
		l.Address = cmp.Or(l.Address, "127.0.0.1:0")
		if l.Network == nil {
			l.Network = c.Network
		}
	}
	c.InterBrokerListenerName = cmp.Or(c.InterBrokerListenerName, c.Listeners[0].Name)
	if c.ZookeeperSetACL && c.Znodes == nil {
		c.Znodes = znodeacl.New(c.chroot())
	}
	c.QuotaWindow = cmp.Or(c.QuotaWindow, defaultQuotaWindow)
	for _, k := range kafkacfg.Keys {
		if k.Use == kafkacfg.InField {
			k.SetDefault(&c)
		} else if k.Field != "" {
			k.Set(&c.Settings, c.property(k))
		}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// violations collects what is wrong with a configuration.
type violations struct{ errs []error }

// addf records one violation.
func (v *violations) addf(format string, args ...any) {
	v.errs = append(v.errs, fmt.Errorf(format, args...))
}

// notNegative records a violation if an integer or a duration is negative.
func (v *violations) notNegative(name string, value reflect.Value) {
	if value.Int() < 0 {
		v.addf("%s is %v, want 0 (its default) or more", name, value)
	}
}

// Validate reports every violation in the configuration, joined into one error; nil if Start would accept it.
func (c Config) Validate() error {
	if err := errors.Join(c.Violations()...); err != nil {
		return fmt.Errorf("mq: invalid configuration of broker %d: %w", c.BrokerID, err)
	}
	return nil
}

// Violations returns what Validate joins.
func (c Config) Violations() []error {
	var v violations
	if c.BrokerID < AnyID {
		v.addf("BrokerID is %d, want 0 or more, or -1 for any", c.BrokerID)
	}
	for field, value := range reflect.ValueOf(c).Fields() {
		switch field.Name {
		case "BrokerID", "LogRetention", "LogRetentionBytes": // a negative value has a meaning
		case "MaxConnectionCreationRate", "QuotaWindow": // reported by validateSecurity
		default:
			if value.CanInt() {
				v.notNegative(field.Name, value)
			}
		}
	}
	if len(c.Zookeeper.Servers) == 0 {
		v.addf("Zookeeper.Servers is empty, want the address of at least one ZooKeeper server")
	}
	d := c.WithDefaults()
	if d.GroupMinSessionTimeout > d.GroupMaxSessionTimeout {
		v.addf("GroupMinSessionTimeout %v exceeds GroupMaxSessionTimeout %v", d.GroupMinSessionTimeout, d.GroupMaxSessionTimeout)
	}
	if d.GroupConsumerHeartbeatInterval >= d.GroupConsumerSessionTimeout {
		v.addf("GroupConsumerHeartbeatInterval %v is not below GroupConsumerSessionTimeout %v", d.GroupConsumerHeartbeatInterval, d.GroupConsumerSessionTimeout)
	}
	d.validateListeners(&v)
	d.validateDirs(&v)
	d.validateSecurity(&v)
	d.validateProperties(&v)
	return v.errs
}

// validateListeners checks names and addresses; defaults are filled in.
func (c Config) validateListeners(v *violations) {
	names := make(map[string]bool, len(c.Listeners))
	for i, l := range c.Listeners {
		if names[l.Name] {
			v.addf("Listeners[%d]: name %q is used twice", i, l.Name)
		}
		names[l.Name] = true
		host, err := checkHostPort(l.Address)
		if err != nil {
			v.addf("Listeners[%d].Address: %w", i, err)
		}
		if l.Advertised != "" {
			if _, err := checkHostPort(l.Advertised); err != nil {
				v.addf("Listeners[%d].Advertised: %w", i, err)
			}
		}
		_, overTCP := l.Network.(*TCPNetwork)
		if err == nil && overTCP && !IsLoopback(host) && !c.secures(&l) && !c.AllowInsecureNonLoopback {
			v.addf("Listeners[%d].Address %q is reachable from other machines without TLS or authentication; set AllowInsecureNonLoopback to permit it", i, l.Address)
		}
	}
	if !names[c.InterBrokerListenerName] {
		v.addf("InterBrokerListenerName %q names no listener", c.InterBrokerListenerName)
	}
}

// checkHostPort returns the host of a host:port whose port is a number.
func checkHostPort(addr string) (string, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return "", fmt.Errorf("address %q: port %q is not a number below 65536", addr, port)
	}
	return host, nil
}

// IsLoopback reports whether host is this machine only. An empty host listens everywhere and is not.
func IsLoopback(host string) bool {
	if host == "localhost" {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback()
}

// Storage returns the broker's disk and its directories there.
func (c *Config) Storage() (vfs.FS, []string) {
	dirs := append([]string{cmp.Or(c.DataDir, "broker")}, c.ExtraDataDirs...)
	switch {
	case c.FS != nil:
		return c.FS, dirs
	case c.DataDir == "":
		return vfs.NewMem(), dirs
	}
	return vfs.OS, dirs
}

func (c *Config) validateDirs(v *violations) {
	if len(c.ExtraDataDirs) > 0 && c.DataDir == "" && c.FS == nil {
		v.addf("ExtraDataDirs is set without DataDir, which means memory")
	}
	seen := map[string]bool{filepath.Clean(c.DataDir): c.DataDir != ""}
	for i, dir := range c.ExtraDataDirs {
		if dir == "" {
			v.addf("ExtraDataDirs[%d] is empty, want a directory", i)
		} else if seen[filepath.Clean(dir)] {
			v.addf("ExtraDataDirs names %s, which is a data directory already", dir)
		}
		seen[filepath.Clean(dir)] = true
	}
}
