package exchange

import (
	"context"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file finds where a letter goes. A letter is a dead letter or a due delayed message, which the gateway publishes
// for a user, its principal. A destination is "served" once an attempt has dealt with it (letter_routing.go).

// destinations returns the queues that are still to get a letter, and the exchanges that are still to delay it.
//
// It also checks the ACLs. No broker does, because the gateway writes letters under its own login (r.own). A letter may
// reach a destination in two ways:
//
//  1. Its principal may write the destination.
//  2. Another user has bound the destination, and has thereby "delegated" the right to write it. The principal then
//     needs only the right to write the exchanges that the letter has entered without such a delegation.
//
// Say Alice's letter begins at the exchange X, to which Bob has bound the queue Q. Alice needs the right to Q or to X.
func (r *letterRouter) destinations(ctx context.Context, l *letter) (queues []*queue, delaying []*topology.Exchange, _ error) {
	if err := r.catalog.ensureFresh(ctx); err != nil {
		return nil, nil, err
	}

	var entered []string // the exchanges that the letter enters by its principal's own right
	// The first exchange needs no right (Admitted) if it has delayed the message, or if a policy names it.
	if !l.Admitted {
		entered = append(entered, l.Exchange)
	}
	delegated := map[string]bool{} // the ids of the queues that others have bound
	// route calls the function for each hop: one step from an exchange to a queue or to another exchange.
	x, routed, reachedDelays := r.route(l.VirtualHost, l.Exchange, l.message, func(h topology.Hop) bool {
		byOthers := h.Delegated && h.Principal != l.Principal
		if h.Queue != nil {
			delegated[h.Queue.ID] = delegated[h.Queue.ID] || byOthers
		} else if !byOthers {
			entered = append(entered, h.Exchange.Name)
		}
		return true // follow every hop; the rights are checked below
	})
	exchangeDeleted := x == nil || (l.ExchangeID != "" && l.ExchangeID != x.ID) // another id: deleted and declared again
	if exchangeDeleted {
		return nil, nil, nil
	}

	for _, q := range routed {
		to := destination{Queue: q.def.Name}
		if slices.Contains(l.Served, to) {
			continue
		}
		// The letter has died in this queue before, and would circle forever.
		if l.message.dead && topology.Cycles(l.message.Properties.Headers, q.def.Name) {
			l.Served = append(l.Served, to)
			continue
		}
		if ok, err := r.mayWrite(ctx, l, q.resource, delegated[q.def.ID], entered); err != nil {
			return nil, nil, err
		} else if ok {
			queues = append(queues, q)
		}
	}
	for _, x := range reachedDelays {
		const isDelegated = true // for a delaying exchange, the second way is always open
		if ok, err := r.mayWrite(ctx, l, r.exchangeTopic(x.VirtualHost, x.Name), isDelegated, entered); err != nil {
			return nil, nil, err
		} else if ok && !slices.Contains(l.Served, destination{Exchange: x.Name}) {
			delaying = append(delaying, x)
		}
	}
	return queues, delaying, nil
}

// mayWrite tries the two ways for one destination, whose name in ACLs is topic. It warns if neither is allowed.
func (r *letterRouter) mayWrite(ctx context.Context, l *letter, topic string, isDelegated bool, entered []string) (bool, error) {
	cacheRefusal := isDelegated // a refusal is normal then, and must not cost a request for each letter
	ok, err := r.rights.permitsKey(ctx, r.own, rightsKey{principal: l.Principal, topic: topic}, mq.ACLWrite, cacheRefusal)
	if ok || err != nil {
		return ok, err
	}
	if isDelegated {
		if ok, err := r.mayWriteExchanges(ctx, &l.envelope, entered); ok || err != nil {
			return ok, err
		}
	}
	r.warn("does not route a dead letter or a delayed message, because its user may not write the destination",
		mq.ErrTopicAuthorizationFailed, "exchange", l.Exchange, "from", l.DiedIn, "topic", topic, "principal", l.Principal,
		"cure", "grant that user Write on the topic with an ACL")
	return false, nil
}

func (r *letterRouter) mayWriteExchanges(ctx context.Context, env *envelope, names []string) (bool, error) {
	for _, name := range names {
		if name == "" { // the default exchange needs no right, and delegates none
			continue
		}
		ok, err := r.rights.permits(ctx, r.own, env.Principal, mq.ACLWrite, r.exchangeTopic(env.VirtualHost, name))
		if !ok {
			return false, err
		}
	}
	return true, nil
}
