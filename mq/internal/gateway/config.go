package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// The types of this file are parts of a gateway's Config, and have its field names. Their errors begin with the name
// of the gateway's package, such as "mqtt".

// Endpoint is where a gateway listens, and whom it admits.
type Endpoint struct {
	Package       string
	Address       string     // empty: no listener
	Network       mq.Network // nil: TCP
	TLS           *tls.Config
	AllowInsecure bool
	HasSecret     bool   // a shared secret secures the cluster, so local clients need a login too
	HasLogins     bool   // the gateway checks who a client is
	Logins        string // names the setting that enables logins, for error messages
}

// Check reports every violation that shows without listening.
func (e Endpoint) Check() error {
	var errs []error
	if e.Address == "" && (e.TLS != nil || e.Network != nil) {
		errs = append(errs, fmt.Errorf("%s: Config.TLS and Config.Network need an Address", e.Package))
	}
	t := e.TLS
	lacksCertificate := t != nil && len(t.Certificates) == 0 && t.GetCertificate == nil && t.GetConfigForClient == nil
	if lacksCertificate {
		errs = append(errs, fmt.Errorf("%s: Config.TLS has no certificate", e.Package))
	}
	if e.HasSecret && !e.HasLogins && !e.AllowInsecure {
		errs = append(errs, fmt.Errorf("%s: the cluster's secret does not secure a gateway, so it needs %s, or AllowInsecure", e.Package, e.Logins))
	}
	if e.Address == "" || e.Network != nil { // with a custom Network, only Listen can tell whether the address is local
		return errors.Join(errs...)
	}
	if host, _, err := net.SplitHostPort(e.Address); err != nil {
		errs = append(errs, fmt.Errorf("%s: Config.Address: %w", e.Package, err))
	} else if !e.admits(loopback.IsHost(host), e.TLS != nil) {
		errs = append(errs, e.insecure())
	}
	return errors.Join(errs...)
}

// Admits reports whether a connection may log in. One from another machine needs TLS and logins, or AllowInsecure.
func (e Endpoint) Admits(from Origin) bool { return e.admits(from.Local, from.TLS != nil) }

func (e Endpoint) admits(local, encrypted bool) bool {
	return local || e.AllowInsecure || (encrypted && e.HasLogins)
}

func (e Endpoint) insecure() error {
	return fmt.Errorf("%s: Config.Address %q is reachable from other machines, which needs TLS and %s, or AllowInsecure", e.Package, e.Address, e.Logins)
}

// Listen returns the listener of Address, or nil if there is no address.
func (e Endpoint) Listen(ctx context.Context) (net.Listener, error) {
	if e.Address == "" {
		return nil, nil
	}
	listen := new(net.ListenConfig).Listen
	if e.Network != nil {
		listen = e.Network.Listen
	}
	l, err := listen(ctx, "tcp", e.Address)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Package, err)
	}
	if !e.admits(loopback.IsLocal(l.Addr()), e.TLS != nil) {
		return nil, errors.Join(e.insecure(), l.Close())
	}
	if e.TLS != nil {
		l = tls.NewListener(l, e.TLS)
	}
	return l, nil
}

// Limit is a number in a Config.
type Limit struct {
	Name                 string
	Value                *int
	Default, Least, Most int
}

// FillLimits gives the limits that are zero their defaults, and reports those that are out of range.
func FillLimits(pkg string, limits []Limit) error {
	var errs []error
	for _, l := range limits {
		*l.Value = cmp.Or(*l.Value, l.Default)
		if *l.Value < l.Least || *l.Value > l.Most {
			errs = append(errs, fmt.Errorf("%s: Config.%s is %d, want %d to %d", pkg, l.Name, *l.Value, l.Least, l.Most))
		}
	}
	return errors.Join(errs...)
}

var validName = lazy.Regexp{Expr: `^[a-zA-Z0-9_-]{1,100}$`}

// CheckName checks the prefix of a gateway's topics, which is also the root of its znodes.
func CheckName(pkg, name string) error {
	if !validName.Get().MatchString(name) {
		return fmt.Errorf("%s: Config.Name is %q, want up to 100 letters, digits, - and _", pkg, name)
	}
	return nil
}

// Cluster names a cluster in one of three ways: by Cluster, by Node, or by Kafka.Seeds with Zookeeper.Servers.
type Cluster struct {
	Cluster   *mq.Cluster
	Node      *mq.Node
	Kafka     mq.ClientConfig
	Zookeeper zk.ClientConfig
	Logger    *slog.Logger // the gateway's, for clients that have none
}

// Check reports every violation that shows without connecting.
func (c Cluster) Check(pkg string) error {
	var errs []error
	if c.Cluster != nil && c.Node != nil {
		errs = append(errs, fmt.Errorf("%s: Config has both Cluster and Node", pkg))
	}
	if c.Cluster == nil && c.Node == nil && len(c.Kafka.Seeds) == 0 {
		errs = append(errs, fmt.Errorf("%s: Config needs Cluster, Node or Kafka.Seeds", pkg))
	}
	noOwnEnsemble := c.Node == nil && (c.Cluster == nil || len(c.Cluster.ZookeeperConfig().Servers) == 0)
	if len(c.Zookeeper.Servers) == 0 && noOwnEnsemble {
		errs = append(errs, fmt.Errorf("%s: Config needs Zookeeper.Servers, unless Node or Cluster has the ensemble", pkg))
	}
	for _, entry := range c.Zookeeper.Servers {
		if _, _, err := zk.ParseConnectString(entry); err != nil {
			errs = append(errs, fmt.Errorf("%s: Config.Zookeeper.Servers: %w", pkg, err))
		}
	}
	if c.Zookeeper.Session != nil || c.Zookeeper.ReadOnly {
		errs = append(errs, fmt.Errorf("%s: Config.Zookeeper cannot have Session or ReadOnly", pkg))
	}
	return errors.Join(errs...)
}

// HasSecret reports whether a shared secret secures the cluster.
func (c Cluster) HasSecret() bool {
	return secret.IsUsedBy(c.Kafka.TLS) || (c.Cluster != nil && c.Cluster.HasSecret()) || (c.Node != nil && c.Node.HasSecret())
}

// ACL returns the ACL of the gateway's znodes: the configured one, or else one for its own login if it has a login.
func (c Cluster) ACL(configured []zk.ACL) []zk.ACL {
	if len(configured) == 0 && (len(c.Zookeeper.Auth) > 0 || c.Zookeeper.SASL != nil) {
		return []zk.ACL{zk.AuthACL(zk.PermAll)}
	}
	return configured
}

// ConnectKafka connects to the brokers. The client id is by default made of the gateway's name.
func (c Cluster) ConnectKafka(ctx context.Context, name string) (*mq.Client, error) {
	cfg := c.Kafka
	cfg.ClientID = cmp.Or(cfg.ClientID, name+"-gateway")
	switch {
	case c.Cluster != nil:
		return c.Cluster.ConnectWith(ctx, cfg)
	case c.Node != nil:
		return c.Node.ConnectWith(ctx, cfg)
	}
	cfg.Logger = cmp.Or(cfg.Logger, c.Logger)
	return mq.Connect(ctx, cfg)
}

// ConnectZookeeper opens a session with the ensemble.
func (c Cluster) ConnectZookeeper(ctx context.Context) (*zk.Client, error) {
	cfg := c.Zookeeper
	if len(cfg.Servers) == 0 {
		var own zk.ClientConfig
		if c.Node != nil {
			own = c.Node.ZookeeperConfig()
		} else {
			own = c.Cluster.ZookeeperConfig()
		}
		cfg.Servers = own.Servers
		if cfg.Network == nil {
			cfg.Network = own.Network
		}
	}
	cfg.Logger = cmp.Or(cfg.Logger, c.Logger)
	return zk.Connect(ctx, cfg)
}
