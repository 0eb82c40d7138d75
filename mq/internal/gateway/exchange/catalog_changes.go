package exchange

import (
	"cmp"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// Virtual hosts, exchanges, queues, bindings, consumers and gateways are stored as znodes, and the catalog is this
// gateway's copy of them. This file keeps the running objects in step with that copy.

// znodeChangedLocked passes a change of the catalog, which any gateway may have made, to the queues and the parts that
// depend on the znode. before is empty for a new znode, and e is nil for a deleted znode.
func (b *backend) znodeChangedLocked(n znodeName, before topology.Znode, e *entry) {
	b.sweeper.markMaybeDanglingLocked(n, before) // the background cleanup checks for bindings whose queue or exchange is gone
	b.sweeper.sweepSoon()

	after := e.contents()
	switch n.dir {
	case topology.HostsDir:
		if host := cmp.Or(after.Host, before.Host); host != nil {
			b.hostChangedLocked(host.Name, after.Host)
		}
	case topology.ExchangesDir:
		if after.Exchange != nil && after.Exchange.Type == topology.Delayed {
			b.delays.reader.startLocked()
		}
	case topology.QueuesDir:
		b.sweeper.watchQueueLocked(n.name) // for example for its expiry
		b.queueChangedLocked(before.Queue, after.Queue)
	case topology.ConsumersDir:
		if changed := cmp.Or(after.Consumer, before.Consumer); changed != nil {
			b.consumersChangedLocked(changed.QueueID)
		}
	case topology.GatewaysDir:
		b.peers.gatewayChangedLocked(n.name, e)
		if e == nil {
			b.forwarder.forgetLocked(n.name)
		}
	}
}

// hostChangedLocked gives the queues of a virtual host their new options. host is nil if its znode is deleted.
func (b *backend) hostChangedLocked(name string, host *topology.Host) {
	for _, q := range b.catalog.queues {
		if q.def.VirtualHost != name || strings.HasPrefix(q.def.Name, replyTo) { // direct reply-to queues get no policies
			continue
		}
		q.applyPolicies(host)
		q.used = time.Now()   // the queue's expiry counts from now
		q.readLettersLocked() // a policy may have given the queue a dead-letter exchange
		b.sweeper.watchQueueLocked(q.znode())
	}
}

// queueChangedLocked ends a queue that is no longer Ready, and adds a queue that has become Ready.
func (b *backend) queueChangedLocked(before, after *topology.Queue) {
	if before != nil {
		queueEnded := after == nil || after.ID != before.ID || after.State != topology.Ready
		if q := b.catalog.queues[before.ID]; q != nil && queueEnded {
			q.endLocked()
		}
	}
	if after == nil {
		return
	}

	q := b.catalog.queues[after.ID]
	if q == nil {
		q = b.newQueue(after, b.catalog.table.Hosts[after.VirtualHost])
		if !q.exclusive() && after.State == topology.Ready {
			b.rights.warnOfTwinLocked(after) // warns if its usual topic name was taken, so that ACLs on that name miss it
		}
	}

	if after.State == topology.Ready {
		b.catalog.queues[after.ID] = q
		// Closing is set while a deletion with if-empty counts the messages. Publishers' confirms are withheld
		// meanwhile, and go out here once it is cleared.
		q.closing = after.Closing
		q.reportWithheldLocked()
	}
	q.readLettersLocked() // starts to read dead letters, if q can have any; a q that is not Ready was built only for this
}

// consumersChangedLocked resumes a queue with x-single-active-consumer, whose active consumer may now be a local one.
func (b *backend) consumersChangedLocked(queueID string) {
	if q := b.catalog.queues[queueID]; q != nil && q.options().SingleActive {
		for _, s := range q.sources {
			s.dispatchLocked()
		}
	}
}
