package exchange

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// The queues "a.b" and "a_b" are twins: AMQP allows both, but Kafka refuses a topic whose name differs from another's
// only in dots and underscores. The second queue can get a topic in which those characters are escaped, such as
// "a--2eb" for "a.b". But rights to a queue are ACLs on its topic, and an ACL that an operator has written for "a.b",
// or for the prefix "a.", would miss that topic. So a twin is created only on a cluster without ACLs. If ACLs are
// turned on later, the gateway warns of it.

// createUnderFreeTopic chooses a new queue's topic, and calls createShared. It refuses a twin on a cluster with ACLs.
func (c *Connection) createUnderFreeTopic(ctx context.Context, def topology.Queue) error {
	b := c.b
	def.Topic = b.queueTopic(def.VirtualHost, def.Name)
	collision := c.createShared(ctx, def)
	// Success, and any error but the refusal of the name, are final.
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

	const escapeDotsAndUnderscores = true
	def.Topic = topology.QueueTopic(b.cfg.Name, def.VirtualHost, def.Name, escapeDotsAndUnderscores)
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
