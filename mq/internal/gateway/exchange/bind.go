package exchange

import (
	"cmp"
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// A binding routes messages from a source exchange to a queue or another exchange. Each binding is a znode, and each
// gateway routes by its "catalog", a copy of the znodes. So a change writes the znode, and then waits in peers.announce
// until every gateway's routing has it. A binding's owner (Principal) is the user with whose rights the gateway writes
// the routed copies.

// resolveBinding looks up both ends of a binding, and checks the user's rights to them. mode is that of the binding's
// znode, which is ephemeral if the destination is an exclusive queue.
func (ch *Channel) resolveBinding(ctx context.Context, spec BindingSpec) (_ *topology.Binding, source *topology.Exchange, mode zk.CreateMode, err error) {
	c, vhost := ch.c, ch.c.info.VirtualHost
	binding := &topology.Binding{
		VirtualHost: vhost, Source: oneLine(spec.Source), Destination: oneLine(spec.Destination), ToExchange: spec.ToExchange,
		Key: spec.Key, Arguments: topology.Arguments{Table: spec.Arguments}, Principal: c.principal,
	}

	if !spec.ToExchange {
		if binding.Destination, err = ch.queueName(spec.Destination); err != nil {
			return nil, nil, 0, err
		}
		if spec.Destination == "" && spec.Key == "" { // AMQP then takes the queue's name as the key
			binding.Key = binding.Destination
		}
	}

	if binding.Source == "" || binding.Destination == "" {
		return nil, nil, 0, errDefaultExchange
	}
	if err := cmp.Or(c.checkStorable(binding.Key, spec.Arguments), c.needExchange(ctx, mq.ACLRead, binding.Source)); err != nil {
		return nil, nil, 0, err
	}
	if source = c.b.catalog.exchange(vhost, binding.Source); source == nil {
		return nil, nil, 0, notFound("exchange", binding.Source, vhost)
	}

	binding.SourceID = source.ID
	if spec.ToExchange {
		x := c.b.catalog.exchange(vhost, binding.Destination)
		if err := c.needExchange(ctx, mq.ACLWrite, binding.Destination); err != nil {
			return nil, nil, 0, err
		}
		if x == nil {
			return nil, nil, 0, notFound("exchange", binding.Destination, vhost)
		}
		binding.DestinationID = x.ID
		return binding, source, zk.Persistent, nil
	}

	q, err := ch.useQueue(ctx, binding.Destination, mq.ACLWrite)
	if err != nil {
		return nil, nil, 0, err
	}

	binding.DestinationID = q.def.ID
	mode = zk.Persistent
	if q.exclusive() {
		mode = zk.Ephemeral
	}
	return binding, source, mode, nil
}

// Bind adds a binding. If the binding exists, the user becomes its owner. When Bind returns, every gateway routes by
// the binding.
func (ch *Channel) Bind(ctx context.Context, spec BindingSpec) error {
	b := ch.c.b
	return ch.c.do(ctx, func(ctx context.Context) error {
		binding, source, mode, err := ch.resolveBinding(ctx, spec)
		if err != nil {
			return err
		}
		if invalid := source.CheckBinding(spec.Arguments); invalid != nil {
			return invalidArgument(invalid, "a binding of "+describe("exchange", source.Name, source.VirtualHost))
		}
		if err := ch.c.storeBinding(ctx, binding, source, mode); err != nil {
			return err
		}
		return b.peers.announce(ctx)
	})
}

// storeBinding creates a binding's znode, or changes the owner in an existing znode.
func (c *Connection) storeBinding(ctx context.Context, binding *topology.Binding, source *topology.Exchange, mode zk.CreateMode) error {
	b := c.b
	z := topology.Znode{Binding: binding}
	former := b.catalog.entry(topology.BindingsDir, binding.Znode())
	if former == nil {
		if err := c.checkSpace(topology.BindingsDir, z); err != nil {
			return err
		}
	}

	write := func() error {
		changesOwner := former != nil && former.Binding != nil && former.Binding.Principal != binding.Principal
		if changesOwner {
			if err := b.znodes.update(topology.BindingsDir, binding.Znode(), z); !errors.Is(err, zk.ErrNoNode) {
				return err
			}
		}
		return b.znodes.create(topology.BindingsDir, binding.Znode(), z, mode)
	}
	if !source.AutoDelete {
		return write()
	}

	// The lock keeps other gateways from deleting the exchange as unused meanwhile. Once the exchange is marked as
	// Bound, it is deleted with its last binding.
	key := topology.Key(source.VirtualHost, source.Name)
	return b.catalog.change(ctx, topology.ExchangesDir, key, func(_ *znodeLock, e *entry) error {
		if e == nil || e.Exchange == nil || e.Exchange.ID != source.ID {
			return notFound("exchange", source.Name, source.VirtualHost)
		}
		x := *e.Exchange
		if err := write(); err != nil || x.Bound {
			return err
		}
		x.Bound = true
		return b.znodes.update(topology.ExchangesDir, key, topology.Znode{Exchange: &x})
	})
}

// Unbind removes a binding if it exists. When it returns, no gateway routes by it.
func (ch *Channel) Unbind(ctx context.Context, spec BindingSpec) error {
	b := ch.c.b
	return ch.c.do(ctx, func(ctx context.Context) error {
		// An empty name without a previously declared queue is a NotFound that must not count as success below.
		if _, err := ch.queueName(spec.Destination); err != nil && !spec.ToExchange {
			return err
		}
		binding, _, _, err := ch.resolveBinding(ctx, spec)
		if isNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := b.znodes.remove(topology.BindingsDir, binding.Znode()); err != nil {
			return err
		}
		if err := b.peers.announce(ctx); err != nil {
			return err
		}
		return b.autoDelete(ctx, binding.VirtualHost, binding.Source)
	})
}

// unbindAll removes the bindings of a queue or an exchange that is deleted.
func (b *backend) unbindAll(ctx context.Context, id string) error {
	b.mu.Lock()
	bindings := b.catalog.table.Bindings(id)
	b.mu.Unlock()
	for _, binding := range bindings {
		if err := b.znodes.remove(topology.BindingsDir, binding.Znode()); err != nil {
			return err
		}
		if err := b.autoDelete(ctx, binding.VirtualHost, binding.Source); err != nil {
			return err
		}
	}
	return nil
}

// removeDangling removes all bindings of the deleted queue or exchange that a binding refers to.
func (b *backend) removeDangling(ctx context.Context, binding *topology.Binding) error {
	if err := b.catalog.sync(ctx); err != nil {
		return err
	}
	b.mu.Lock()
	id := b.catalog.deletedEndLocked(binding)
	b.mu.Unlock()
	return b.unbindAll(ctx, id)
}
