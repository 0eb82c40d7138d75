package exchange

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// The znodes of a killed gateway's exclusive queues and consumers last until its session expires, and its clients are
// back sooner. So before a gateway refuses a client because of such a znode, it checks that the znode's gateway runs.

// gatewayRuns reports whether the gateway that owns a ZooKeeper session is alive. It probes that gateway until it
// responds, or is evicted from the list of gateways. If ctx ends first, it returns true.
func (p *peers) gatewayRuns(ctx context.Context, session int64) bool {
	var owner string
	p.mu.Lock()
	for id, e := range p.catalog.entries[topology.GatewaysDir] {
		if e.stat.EphemeralOwner == session {
			owner = id
		}
	}
	p.mu.Unlock()
	if owner == p.id {
		return true
	}

	_, err := p.call(ctx, owner, &request{Probe: owner})
	return !errors.Is(err, errPeerGone)
}

// reclaimQueue deletes another connection's exclusive queue if its gateway is dead. Otherwise it returns the refusal.
func (b *backend) reclaimQueue(ctx context.Context, q *queue) error {
	if e := b.catalog.entry(topology.QueuesDir, q.znode()); e.isQueue(q.def.ID) && b.peers.gatewayRuns(ctx, e.stat.EphemeralOwner) {
		return lockedByOwner(q)
	}

	return gateway.Again(ctx, func() error {
		return b.catalog.change(ctx, topology.QueuesDir, q.znode(), func(_ *znodeLock, e *entry) error {
			if !e.isQueue(q.def.ID) { // deleted or replaced meanwhile
				return nil
			}
			// Delete the queue's znode only if that of its connection still exists. If the dead session expires right
			// now, both vanish, and a new queue that takes the name must not be deleted.
			if err := b.znodes.removeQueueWhile(b.znodes.Path(topology.ConnectionsDir, q.def.Connection), q); err != nil {
				return err
			}
			return b.catalog.sync(ctx)
		})
	})
}

// reclaimConsumers removes the consumers that dead gateways have left on a queue.
func (b *backend) reclaimConsumers(ctx context.Context, q *queue) error {
	bySession := map[int64][]string{}
	b.mu.Lock()
	for name := range b.catalog.consumers[q.def.ID] {
		session := b.catalog.entries[topology.ConsumersDir][name].stat.EphemeralOwner
		bySession[session] = append(bySession[session], name)
	}
	b.mu.Unlock()

	for session, names := range bySession {
		if b.peers.gatewayRuns(ctx, session) {
			continue
		}
		for _, name := range names {
			if err := b.znodes.remove(topology.ConsumersDir, name); err != nil {
				return err
			}
		}
	}
	return b.catalog.sync(ctx)
}
