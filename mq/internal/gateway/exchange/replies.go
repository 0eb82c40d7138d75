package exchange

import (
	"context"
	"crypto/rand"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// replyTo is the pseudo-queue of RabbitMQ's direct reply-to, by which a client gets replies without declaring a queue.
// A channel that consumes replyTo gets an exclusive queue without a znode. That queue's name, the reply address, is
// replyTo.GATEWAY.RANDOM, so any gateway can tell where to forward a reply.
const replyTo = "amq.rabbitmq.reply-to"

// openReplies creates the channel's queue for direct replies.
func (ch *Channel) openReplies(ctx context.Context, noAck bool) (*queue, error) {
	c, b := ch.c, ch.c.b
	if !noAck {
		return nil, Refuse(PreconditionFailed, "reply consumer cannot acknowledge")
	}
	if err := c.needQueueName(ctx, mq.ACLRead, replyTo); err != nil {
		return nil, err
	}
	q := b.replyQueue(c.info.VirtualHost, replyTo+"."+b.id+"."+rand.Text())
	b.mu.Lock()
	defer b.mu.Unlock()
	if ch.replies != nil {
		return nil, Refuse(PreconditionFailed, "reply consumer already set")
	}
	ch.replies = q
	b.catalog.queues[q.def.ID] = q
	q.ownLocked(c)
	return q, nil
}

// replyQueue returns a queue that stands for the address of direct replies, or nil if name is no such address.
func (b *backend) replyQueue(vhost, name string) *queue {
	address, isReply := strings.CutPrefix(name, replyTo+".")
	gateway, _, ok := strings.Cut(address, ".")
	if !isReply || !ok {
		return nil
	}
	q := b.newQueue(&topology.Queue{ID: topology.Key(vhost, name), VirtualHost: vhost, Name: name, Gateway: gateway}, nil)
	q.resource = b.queueTopic(vhost, replyTo)
	return q
}

// declareReplies serves the declaration of a reply address, by which a responder checks that the requester still
// consumes it. It creates nothing.
func (c *Connection) declareReplies(ctx context.Context, name string) (QueueStatus, error) {
	status := QueueStatus{Name: name, Consumers: 1}
	if err := c.needQueueName(ctx, mq.ACLDescribe, replyTo); err != nil || name == replyTo {
		return status, err
	}
	if q := c.b.replyQueue(c.info.VirtualHost, name); q != nil && c.b.peers.hasQueue(ctx, q) {
		return status, nil
	}
	return status, notFound("queue", name, c.info.VirtualHost)
}
