package mqtest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

// gatewayCounts are how many gateways of each protocol have been started.
type gatewayCounts struct{ mqtt, amqp, stomp atomic.Int32 }

// MQTT starts a gateway that ends with the test, and waits until it serves:
//
//	gateway := mqtest.Start(t, mqtest.RealPorts()).MQTT()
//	broker := "tcp://" + gateway.Addr()
//
// Without RealPorts, clients dial the address through Cluster.Network.DialContext. It takes one configuration at most,
// in which the cluster and the address may be left out. Each call adds a gateway: the Nth listens on the host mqtt-N of
// Network, and reaches brokers and servers as clients do. To kill the gateway, call Gateway.Close.
func (c *Cluster) MQTT(config ...mqtt.Config) *mqtt.Gateway {
	c.t.Helper()
	cfg := atMostOne(c, "MQTT", config)
	address := fmt.Sprintf("mqtt-%d:1883", c.gateways.mqtt.Add(1))
	cfg.Cluster = cmp.Or(cfg.Cluster, c.Cluster)
	cfg.Address = cmp.Or(cfg.Address, address)
	cfg.Logger = cmp.Or(cfg.Logger, c.log)
	if cfg.Network == nil {
		cfg.Network = c.Network
	}
	return startGateway(c, mqtt.Start, cfg)
}

// AMQPURL starts a gateway as AMQP does, and returns what a client of RabbitMQ takes:
//
//	conn, err := amqp091.Dial(mqtest.Start(t, mqtest.RealPorts()).AMQPURL())
//
// Without RealPorts, as inside a synctest bubble, the client needs Dial too:
//
//	conn, err := amqp091.DialConfig(c.AMQPURL(), amqp091.Config{Dial: c.Dial})
//
// The URL has the user guest and the virtual host "/". Its scheme is amqps if the configuration has TLS.
func (c *Cluster) AMQPURL(config ...amqp.Config) string {
	c.t.Helper()
	if len(config) == 0 && c.gateways.amqp.Load() > 0 {
		c.t.Logf("mqtest: AMQPURL starts a further gateway, with the default configuration; to use an earlier one, keep its URL")
	}

	scheme := "amqp"
	if atMostOne(c, "AMQPURL", config).TLS != nil {
		scheme = "amqps"
	}
	g := c.AMQP(config...)
	c.owner.OnClose(func() { _ = g.Close() }) // the test has no other way to close it
	return scheme + "://guest:guest@" + g.Addr() + "/%2F"
}

// AMQP starts a gateway for AMQP 0-9-1, as [Cluster.MQTT] does for MQTT. The Nth listens on the host amqp-N.
func (c *Cluster) AMQP(config ...amqp.Config) *amqp.Gateway {
	c.t.Helper()
	cfg := atMostOne(c, "AMQP", config)
	address := fmt.Sprintf("amqp-%d:5672", c.gateways.amqp.Add(1))
	cfg.Cluster = cmp.Or(cfg.Cluster, c.Cluster)
	cfg.Address = cmp.Or(cfg.Address, address)
	cfg.Logger = cmp.Or(cfg.Logger, c.log)
	if cfg.Network == nil {
		cfg.Network = c.Network
	}
	return startGateway(c, amqp.Start, cfg)
}

// STOMP starts a gateway for STOMP, as [Cluster.MQTT] does for MQTT. It shares the exchanges and queues of AMQP. The
// Nth listens on the host stomp-N.
func (c *Cluster) STOMP(config ...stomp.Config) *stomp.Gateway {
	c.t.Helper()
	cfg := atMostOne(c, "STOMP", config)
	address := fmt.Sprintf("stomp-%d:61613", c.gateways.stomp.Add(1))
	cfg.Cluster = cmp.Or(cfg.Cluster, c.Cluster)
	cfg.Address = cmp.Or(cfg.Address, address)
	cfg.Logger = cmp.Or(cfg.Logger, c.log)
	if cfg.Network == nil {
		cfg.Network = c.Network
	}
	return startGateway(c, stomp.Start, cfg)
}

// Dial is Network.DialContext for a client whose dialer takes no context. Any goroutine may call it.
func (c *Cluster) Dial(network, address string) (net.Conn, error) {
	ctx, cancel := c.context()
	defer cancel()
	return c.Network.DialContext(ctx, network, address)
}

// atMostOne returns the optional configuration of a method.
func atMostOne[Config any](c *Cluster, method string, config []Config) (cfg Config) {
	c.t.Helper()
	if len(config) == 1 {
		cfg = config[0]
	} else if len(config) > 1 {
		c.t.Fatalf("mqtest: %s takes one configuration, not %d", method, len(config))
	}
	return cfg
}

// gateway is the Gateway of any protocol.
type gateway interface {
	Health() error
	Close() error
}

// startGateway starts a gateway that ends with the test, and waits until it serves.
func startGateway[Config any, G gateway](c *Cluster, start func(context.Context, Config) (G, error), cfg Config) G {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	g, err := start(ctx, cfg)
	if err != nil {
		c.t.Fatalf("mqtest: %v", err)
	}
	c.t.Cleanup(func() { _ = g.Close() }) // its brokers may be gone
	for err := g.Health(); err != nil; err = g.Health() {
		if retry.Sleep(ctx, 2*time.Millisecond) != nil {
			c.t.Fatalf("mqtest: waited %v for the gateway: %v", c.patience(), err)
		}
	}
	return g
}
