package exchange

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// Two queues are twins if their names differ only in dots and underscores. Brokers refuse the second one's topic. That
// queue can get a topic in which both characters are escaped, but no ACL on its name or a prefix would cover that.

// createUnderFreeTopic chooses a new queue's topic, and calls createShared. It refuses a twin on a cluster with ACLs.
func (c *Connection) createUnderFreeTopic(ctx context.Context, def topology.Queue) error {
	b := c.b
	def.Topic = b.queueTopic(def.VirtualHost, def.Name)
	collision := c.createShared(ctx, def)
	if !errors.Is(collision, mq.ErrInvalidTopicException) {
		return collision
	}

	hasACLs, err := b.rights.hasACLs(ctx)
	if err != nil {
		return err
	}
	if hasACLs {
		return Refuse(PreconditionFailed, "on a cluster with ACLs, names must differ in more than dots and underscores: %v", collision)
	}

	def.Topic = topology.QueueTopic(b.cfg.Name, def.VirtualHost, def.Name, true)
	return c.createShared(ctx, def)
}

// warnOfTwinLocked warns if a shared queue has an escaped topic although the cluster has ACLs.
func (r *rightsCache) warnOfTwinLocked(def *topology.Queue) {
	usual := r.queueTopic(def.VirtualHost, def.Name)
	if def.Topic == usual {
		return
	}
	r.goLocked(func() {
		if hasACLs, err := r.hasACLs(r.ctx); hasACLs && err == nil {
			r.log.Warn("the "+r.protocol+" gateway has a queue that the ACLs on its usual topic do not cover, because that name collides with another",
				"vhost", def.VirtualHost, "queue", def.Name, "topic", def.Topic, "usual", usual)
		}
	})
}
