package exchange

import (
	"context"
	"maps"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// allUpgraded reports whether every running gateway reads this release's format. The caller has synced.
func (p *peers) allUpgraded(ctx context.Context) bool {
	p.mu.Lock()
	gateways := maps.Clone(p.catalog.entries[topology.GatewaysDir])
	p.mu.Unlock()

	for _, e := range gateways {
		if e.Reads < topology.Format && p.gatewayRuns(ctx, e.stat.EphemeralOwner) {
			return false
		}
	}
	return true
}

// checkFormat refuses a znode that a running gateway could not read. The caller has synced.
func (p *peers) checkFormat(ctx context.Context, z topology.Znode) error {
	if feature := z.LaterFeature(); feature != "" && !p.allUpgraded(ctx) {
		return Refuse(PreconditionFailed, "%s cannot be used while a gateway of an earlier release runs", feature)
	}
	return nil
}

// chooseLevels gives a new shared queue more than the default levels of priority, if it needs them and all gateways
// and brokers know them.
func (c *Connection) chooseLevels(ctx context.Context, def *topology.Queue) error {
	b := c.b
	options, _ := def.Options(nil) // its declaration has checked them
	levels := options.NewLevels()
	if levels == nil || !b.peers.allUpgraded(ctx) {
		return nil
	}

	topic := b.queueTopic(def.VirtualHost, def.Name)
	limit, err := b.topics.describeLockLimit(ctx, topic)
	if !limit.brokersUpgraded {
		return err
	}

	// ACLs that name each topic may date from a release with fewer levels.
	err = c.need(ctx, mq.ACLCreate, "queue", def.Name, topology.LevelTopic(topic, len(levels)-1))
	if err != nil && AsError(err).Code == AccessRefused {
		b.warn("gives a queue only 8 levels of priority", err)
		return nil
	}
	def.Levels = levels
	return err
}
