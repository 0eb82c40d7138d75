package exchange

import (
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// An unresponsive gateway holds up confirms and declarations, and its session may last long. So a peer evicts it by
// deleting its znode. An evicted gateway closes its connections, so its exclusive queues need no more messages.
//  1. The peer writes the suspect's znode, which makes the version odd.
//  2. A live suspect writes the znode again, which makes the version even.
//  3. The peer deletes the znode if the version stays odd for suspectTime, or if the suspect is silent on a working
//     relay for silenceMax.
//
// The "relay" carries requests between gateways, through the brokers. An entry is this gateway's cached copy of a
// znode, and entry.seen is when it was read.

const (
	// suspectTime is how long a gateway has to make the version of its znode even again, after another has made it odd.
	suspectTime = 2500 * time.Millisecond
	// silenceMax is how long a suspect that still writes its znode may stay silent on a working relay.
	silenceMax = 8 * time.Second
)

// isSuspected reports whether a gateway's znode is between steps 1 and 2.
func (e *entry) isSuspected() bool { return e.stat.Version%2 == 1 }

// bumpVersion rewrites a gateway's znode to raise its version. That is step 1, or step 2 for this gateway's own znode.
func (p *peers) bumpVersion(id string, e *entry) error {
	_, err := p.znodes.Do(p.ctx, zk.SetOp(p.znodes.Path(topology.GatewaysDir, id), e.Znode.Encode(), e.stat.Version))
	return err
}

// startEviction watches a gateway until it responds, or has lost its znode.
func (p *peers) startEviction(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.suspects[id] {
		return
	}
	p.suspects[id] = true
	p.goLocked(func() {
		if p.evict(id) {
			p.log.Warn("the "+p.protocol+" gateway considers another gateway dead, because it does not respond", "gateway", id)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.suspects, id)
	})
}

// evict takes the steps above, and reports whether it has deleted the suspect's znode.
func (p *peers) evict(id string) bool {
	const probePeriod = 250 * time.Millisecond
	client := p.znodes.Client
	path := p.znodes.Path(topology.GatewaysDir, id)
	connected := client.WhileConnected()
	connectedSince := time.Now()
	relayWorksSince := time.Now()
	for {
		e := p.catalog.entry(topology.GatewaysDir, id)
		// While this gateway cannot reach ZooKeeper, the suspect may be unable to as well. So the wait starts again.
		if connected.Err() != nil {
			connected = client.WhileConnected()
			connectedSince = time.Now()
		}
		if e == nil {
			return false
		}

		overdue := min(time.Since(connectedSince), time.Since(e.seen)) > suspectTime
		if !e.isSuspected() {
			_ = p.bumpVersion(id, e) // step 1, which fails if another gateway has written first
		} else if overdue {
			if err := client.Delete(p.ctx, path, e.stat.Version); err == nil {
				return true
			}
		}

		if retry.Sleep(p.ctx, probePeriod) != nil || p.responds(id, probePeriod) {
			return false
		}
		relayWorks := p.responds(p.id, probePeriod) // a request to this gateway itself
		if !relayWorks {
			relayWorksSince = time.Now()
		} else if time.Since(relayWorksSince) > silenceMax {
			return p.evictSilent(id)
		}
	}
}

// evictSilent gives a suspect one last request, with a longer timeout, and reports whether it has deleted the znode.
func (p *peers) evictSilent(id string) bool {
	if p.responds(id, callTimeout) {
		return false
	}
	return p.znodes.remove(topology.GatewaysDir, id) == nil
}
