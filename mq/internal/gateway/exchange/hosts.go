package exchange

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// A virtual host is stored in a znode with its policies, which give queues options such as a time to live. Some options
// need settings at the Kafka brokers, so a change of policies also updates the host's shared (not exclusive) queues.
//
// The catalog is this gateway's copy of the znodes. catalog.change locks a znode, and calls a function with its current
// entry, or with nil if it does not exist.

// AddVirtualHost stores a virtual host unless it exists. When it returns, all gateways serve it.
func (br *Broker) AddVirtualHost(ctx context.Context, name string) error {
	if name == "" || topology.CheckName(name) != nil {
		return fmt.Errorf("the virtual host is %.60q, want 1 to %d bytes of UTF-8", name, amqpfield.ShortMax)
	}
	if br.ctx.Err() != nil {
		return mq.ErrClosed
	}

	b, err := br.backends.Await(ctx)
	if err != nil {
		return err
	}
	return b.updateHost(ctx, &topology.Host{Name: name})
}

// HasVirtualHost reports whether a virtual host is configured or stored.
func (c *Connection) HasVirtualHost(name string) bool {
	return slices.Contains(c.b.cfg.VirtualHosts, name) || c.b.catalog.host(name) != nil
}

// updateHost stores a virtual host, or merges settings into the stored one.
func (b *backend) updateHost(ctx context.Context, update *topology.Host) error {
	key := topology.Key(update.Name, "")
	return b.catalog.change(ctx, topology.HostsDir, key, func(_ *znodeLock, e *entry) error {
		before := b.catalog.host(update.Name)
		after := topology.Znode{Host: before.Updated(update)}
		if e != nil && bytes.Equal(e.Encode(), after.Encode()) {
			return nil
		}

		// The brokers get the queues' new settings before any gateway applies the policies.
		prepared := map[string]bool{}
		err := b.prepareForPolicies(ctx, before, after.Host, prepared)
		switch {
		case err != nil:
			return err
		case e == nil:
			err = b.znodes.create(topology.HostsDir, key, after, zk.Persistent)
		default:
			err = b.znodes.update(topology.HostsDir, key, after)
		}
		if err != nil {
			return err
		}

		if err := b.peers.announce(ctx); err != nil { // waits until every gateway has the change
			return err
		}
		return b.prepareForPolicies(ctx, before, after.Host, prepared) // for the queues that were declared meanwhile
	})
}

// prepareForPolicies calls prepareForOptions for each shared queue of a virtual host. It skips the queues whose ids are
// in prepared, and adds the other ids to prepared.
func (b *backend) prepareForPolicies(ctx context.Context, before, after *topology.Host, prepared map[string]bool) error {
	b.mu.Lock()
	shared := slices.Collect(maps.Values(b.catalog.byTopic))
	b.mu.Unlock()

	for _, def := range shared {
		if def.VirtualHost != after.Name || prepared[def.ID] {
			continue
		}
		prepared[def.ID] = true
		if _, invalid := def.Options(after); invalid != nil {
			b.warn("cannot apply all of a policy to a queue", invalid, "vhost", def.VirtualHost, "queue", def.Name)
		}
		former, _ := def.Options(before)
		if err := b.newQueue(def, after).prepareForOptions(ctx, &former); err != nil && !isNotFound(err) {
			return err
		}
	}
	return nil
}

// prepareForOptions prepares a queue that gains a dead-letter exchange or a time to live, or whose x-expires changes.
// It restarts the x-expires period, and configures the brokers to keep dead letters and to timestamp records as needed.
func (q *queue) prepareForOptions(ctx context.Context, former *topology.Options) error {
	gainsLetters := former.DeadLetterExchange == nil && q.options().DeadLetterExchange != nil
	gainsTTL := former.TTLMillis == topology.None && q.options().TTLMillis != topology.None
	if !gainsLetters && !gainsTTL && former.ExpiresMillis == q.options().ExpiresMillis {
		return nil
	}

	return q.b.catalog.changeQueue(ctx, q, func(_ *znodeLock, e *entry) error {
		// Writing the znode restarts the x-expires period.
		def := *e.Queue
		def.Consumed = def.Consumed || q.consumers() > 0
		if err := q.b.znodes.setState(def, topology.Ready); err != nil {
			return err
		}

		err := q.provision(ctx)              // creates what the brokers lack
		if errors.Is(err, errForeignTopic) { // the other queues get their policies all the same
			q.b.warn("cannot apply all of a policy to a queue", err, "vhost", def.VirtualHost, "queue", def.Name)
			return nil
		}
		return err
	})
}
