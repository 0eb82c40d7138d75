package mqtest

import (
	"cmp"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// MQTT starts a gateway that ends with the test, and waits until it serves:
//
//	gateway := mqtest.Start(t, mqtest.RealPorts()).MQTT()
//	broker := "tcp://" + gateway.Addr()
//
// Without RealPorts, clients dial the address through Cluster.Network.DialContext. It takes one configuration at most,
// in which the cluster and the address may be left out. Each call adds a gateway: the Nth listens on the host mqtt-N of
// Network, and reaches brokers and servers as clients do. Gateway.Close is its kill.
func (c *Cluster) MQTT(config ...mqtt.Config) *mqtt.Gateway {
	c.t.Helper()
	var cfg mqtt.Config
	if len(config) == 1 {
		cfg = config[0]
	} else if len(config) > 1 {
		c.t.Fatalf("mqtest: MQTT takes one configuration, not %d", len(config))
	}
	host := "mqtt-" + strconv.Itoa(int(c.gateways.Add(1)))
	cfg.Cluster, cfg.Address, cfg.Logger = cmp.Or(cfg.Cluster, c.Cluster), cmp.Or(cfg.Address, host+":1883"), cmp.Or(cfg.Logger, c.log)
	if cfg.Network == nil {
		cfg.Network = c.Network
	}
	ctx, cancel := c.context()
	defer cancel()
	gateway, err := mqtt.Start(ctx, cfg)
	if err != nil {
		c.t.Fatalf("mqtest: %v", err)
	}
	c.t.Cleanup(func() { _ = gateway.Close() }) // its brokers may be gone
	for err := gateway.Health(); err != nil; err = gateway.Health() {
		if retry.Sleep(ctx, 2*time.Millisecond) != nil {
			c.t.Fatalf("mqtest: waited %v for the gateway: %v", c.patience(), err)
		}
	}
	return gateway
}
