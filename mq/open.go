package mq

import (
	"context"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/client/address"
)

// Open returns a client of the bus at an address. Stop it with [Client.Shutdown].
//
//	mem:                   a new broker in this process, in memory
//	file:DIR               a broker in this process, with its data in DIR
//	kafka://a:9092,b:9092  any Kafka cluster, ours or Apache's
//
// A broker in this process opens no port, and ends with the client. DIR is created if it is missing. A directory of
// [StartCluster] or "vivarium up" opens with all its brokers. A relative DIR or FILE is resolved once, by this call.
//
// A secured cluster's address is like kafka://user:password@a:9093?tls=true. In the login, write ? as %3F and % as %25.
// No error or log line shows the password. The options are:
//
//	tls=true    use TLS, and trust the operating system's authorities
//	ca=FILE     use TLS, and trust these authorities
//	cert=FILE   use TLS, with this certificate for the client
//	key=FILE    the certificate's key, if that is in a file of its own
//	sasl=NAME   PLAIN, SCRAM-SHA-256, or the default SCRAM-SHA-512
//
// ctx bounds only the call. As [Connect] does, Open keeps trying to reach a cluster until ctx ends.
func Open(ctx context.Context, address string) (*Client, error) {
	return OpenWith(ctx, address, ClientConfig{})
}

// OpenWith is [Open] with a logger, hooks or other settings. A broker in this process uses the Logger too.
//
// Seeds must be empty. Network, TLS and SASL apply to kafka://, and other addresses log that they do not use them. A
// login or certificate files may come from the address or from cfg, but not from both.
func OpenWith(ctx context.Context, addr string, cfg ClientConfig) (*Client, error) {
	parsed, err := address.Parse(addr)
	if err != nil {
		return nil, fmt.Errorf("mq: open: %w", err)
	}
	if len(cfg.Seeds) > 0 {
		return nil, errors.New("mq: open: ClientConfig.Seeds is set, but the address says where the brokers are")
	}

	if len(parsed.Seeds) > 0 {
		return openRemote(ctx, parsed, cfg)
	}
	return openEmbedded(ctx, parsed.Dir, cfg)
}

// Embedded returns the cluster that [Open] has started for this client, for its health and metrics, the console and
// gateways. It returns nil for a kafka:// address, and for a client that Open did not make.
func (c *Client) Embedded() *Cluster {
	cluster, _ := c.embedded.(*Cluster)
	return cluster
}

func openRemote(ctx context.Context, addr address.Address, cfg ClientConfig) (_ *Client, err error) {
	cfg.Seeds = addr.Seeds

	if addr.User != "" {
		if cfg.SASL != nil {
			return nil, errors.New("mq: open: both the address and ClientConfig.SASL have a login")
		}
		cfg.SASL = &SASLLogin{Mechanism: addr.Mechanism, User: addr.User, Password: addr.Password}
	}

	if cfg.TLS != nil && (addr.CA != "" || addr.Cert != "") {
		return nil, errors.New("mq: open: the address names certificates, and ClientConfig.TLS is set too")
	}
	if cfg.TLS == nil && addr.TLS {
		cfg.TLS, err = TLSStores{TrustStore: addr.CA, KeyStore: addr.Cert, KeyFile: addr.Key}.Load()
		if err != nil {
			return nil, err
		}
	}
	return Connect(ctx, cfg)
}

// openEmbedded starts the cluster in dir, or in memory if dir is empty, and returns a client that owns it.
func openEmbedded(ctx context.Context, dir string, cfg ClientConfig) (*Client, error) {
	clusterConfig := ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir, Logger: cfg.Logger}
	clusterConfig.Broker.AutoCreateTopicsEnable = true // as on Apache Kafka, for a producer that asks
	if dir != "" {
		size, err := datadir.StoredSize(dir)
		if err != nil {
			return nil, fmt.Errorf("mq: open: %w", err)
		}
		clusterConfig.Brokers, clusterConfig.Servers = size.Brokers, size.Servers
	}
	cluster, err := StartCluster(ctx, clusterConfig)
	if err != nil {
		return nil, err
	}

	hasRemoteSettings := cfg.Network != nil || cfg.TLS != nil || cfg.SASL != nil
	cfg.Network = nil
	cfg.TLS = nil
	cfg.SASL = nil
	client, err := cluster.ConnectWith(ctx, cfg)
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	client.embedded = cluster
	if hasRemoteSettings {
		client.alerts.Warn("ClientConfig.Network, TLS and SASL are not used, since the bus is in this process")
	}
	return client, nil
}
