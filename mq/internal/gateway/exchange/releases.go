package exchange

import (
	"context"
	"maps"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// During a rolling upgrade, gateways of two releases share the znodes that define exchanges and queues. An older
// gateway would not honour a newer feature in them, such as a policy. So each gateway registers the highest format that
// it reads (Reads) in an ephemeral znode, and newer features stay off until all have this release's format.
//
// The catalog is this gateway's copy of the znodes. Callers sync it first, so that it lists every gateway.

// allUpgraded reports whether every running gateway reads this release's format. A killed gateway stays registered
// until its session expires, so an older one counts only if gatewayRuns finds it alive.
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

// checkFormat returns an error if z, which is about to be written, uses a feature that a running gateway lacks.
func (p *peers) checkFormat(ctx context.Context, z topology.Znode) error {
	if feature := z.LaterFeature(); feature != "" && !p.allUpgraded(ctx) {
		return Refuse(PreconditionFailed, "%s cannot be used while a gateway of an earlier release runs", feature)
	}
	return nil
}

// chooseLevels sets def.Levels for a new queue that has more than 8 priorities. Each level of priority is a topic, and
// earlier releases know only 8. The queue keeps that default unless all gateways and brokers are upgraded, and the user
// may create the further topics.
func (c *Connection) chooseLevels(ctx context.Context, def *topology.Queue) error {
	b := c.b
	options, _ := def.Options(nil) // its declaration has checked them
	levels := options.NewLevels()
	if levels == nil || !b.peers.allUpgraded(ctx) {
		return nil
	}

	topic := b.queueTopic(def.VirtualHost, def.Name)
	// The lock limit itself is of no interest here. Only upgraded brokers describe its newer setting, which is how the
	// gateway recognizes them. With older brokers err is nil.
	limit, err := b.topics.describeLockLimit(ctx, topic)
	if !limit.brokersUpgraded {
		return err
	}

	// An operator may have granted the rights for just 8 topics by name, so check the highest level's topic.
	err = c.need(ctx, mq.ACLCreate, "queue", def.Name, topology.LevelTopic(topic, len(levels)-1))
	if err != nil && AsError(err).Code == AccessRefused {
		b.warn("gives a queue only 8 levels of priority", err)
		return nil
	}
	def.Levels = levels
	return err
}
