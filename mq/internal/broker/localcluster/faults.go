package localcluster

import (
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// These methods let tests change a stopped broker's disk or configuration, as a fault or an operator would.

// ReplaceDisk gives a stopped broker another disk in memory.
func (c *Cluster) ReplaceDisk(id int32, disk *vfs.Mem) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.brokers[id].disk = disk
}

// SetAddress gives the first listener of a stopped broker another address.
func (c *Cluster) SetAddress(id int32, address string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.brokers[id].listeners[0].Address = address
}

// BrokerConfig returns the configuration with which the cluster would start a broker. An unknown id gets an empty disk
// in memory.
func (c *Cluster) BrokerConfig(id int32) brokercfg.Config {
	c.mu.Lock()
	m := c.mu.brokers[id]
	c.mu.Unlock()

	if m == nil {
		m = &clusterBroker{id: id, disk: vfs.NewMem(), listeners: c.listeners(id)}
	}
	return c.config(m)
}

// Adopt puts a broker that the caller has started in the place of the stopped broker with that id.
func (c *Cluster) Adopt(b *broker.Broker) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.brokers[b.ID()].running = b
}
