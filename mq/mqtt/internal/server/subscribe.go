package server

import (
	"context"
	"math"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// A new subscription gets the retained messages, and every publication from its SUBACK on. The client must end up with
// each topic's latest state, although older messages may still be on their way to it.
//
// Invariant: the client gets its older messages, the backlog, before the subscription's retained messages.
//  1. subscribe asks the brokers where the logs end. The new subscriptions begin there.
//  2. It pauses the client's deliveries, and adds each permitted filter to the session and the feed.
//  3. It waits until the gateway's copy of the retained messages is current.
//  4. It queues the SUBACK, which is sent once the session is saved, and resumes the deliveries.
//
// The feed (feed.go) reads the logs of publications, and offers each record to the matching clients. A shared
// subscription ($share/…) gets its messages from a queue instead; all others are "plain".

// storedFilterBytesMax bounds the subscriptions of a stored session, because the whole session must fit one znode.
const storedFilterBytesMax = 512 << 10

// storedSubscriptionBytesMax bounds those subscriptions together with their start offsets, which are stored until the
// session has passed them.
const storedSubscriptionBytesMax = 768 << 10

// subscribe handles a SUBSCRIBE. It returns an error only if the connection must end.
func (c *conn) subscribe(p *packet.Subscribe) error {
	if err := c.awaitWritten(); err != nil { // the subscriptions begin after the client's own publications
		return err
	}

	// 1. Find where the subscriptions begin: at the logs' ends, or at the feed's position if that is further.
	ends, endEpochs := c.b.feed.ends.findWithEpochs()
	from, epochs := c.b.feed.subscriptionStart(ends) // leader epochs stand in for the ends that are unknown
	if c.hasPassed(from) {
		from = nil // no older record can reach the client, so there is no start to keep
	}
	fromEpochs := c.b.feed.startEpochs(from, ends, endEpochs)

	// 2. Pause, and add the filters. The backlog ends at the lower of those two offsets.
	backlogEnd := c.pauseDeliveries(ends)
	ack := &packet.Suback{ID: p.ID, Codes: make([]packet.ReasonCode, len(p.Subscriptions))}
	var mayGetRetained []*session.Subscription
	for i, asked := range p.Subscriptions {
		sub := c.subscriptionOf(asked, p.Properties.SubscriptionIDs)
		var err error
		switch group, plain := filter.SplitShared(sub.Filter); {
		case !c.may(Subscribe, plain):
			err = refusal(packet.NotAuthorized, "the client may not subscribe to %.200q", plain)
		case group != "":
			err = c.subscribeShared(sub)
		default:
			sub.From = from
			sub.FromEpochs = fromEpochs
			sub.Epochs = epochs
			sub.Backlog = backlogEnd
			err = c.addSubscription(sub, asked.RetainHandling)
		}
		if err != nil {
			refused := refusalOf(err)
			if refused == nil {
				return c.failure(err)
			}
			c.b.log.Info("the MQTT gateway refuses a subscription", "client", c.info.ID, "reason", err)
			ack.Codes[i] = refused.Code
			continue
		}

		ack.Codes[i] = packet.ReasonCode(sub.QoS) // the code of a success is the granted QoS
		if !isShared(sub.Filter) {
			mayGetRetained = append(mayGetRetained, sub)
		}
	}

	// 3. Retained messages have a log of their own. sub.Retained is the range of it that the client has yet to get.
	retainedEnd := c.b.retained.sync(c.ctx) // what is retained after this offset arrives as a publication
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sub := range mayGetRetained {
		sub.Retained.To = min(sub.Retained.To, retainedEnd)
	}

	// 4. Resume, unless the gateway is shutting down, and acknowledge.
	c.mu.session.Paused = c.mu.draining
	c.mu.session.ReplySaved(ack)
	c.wakeSharesLocked()
	c.flushLocked()
	return nil
}

// subscriptionOf converts one filter of a SUBSCRIBE. ids has the packet's subscription identifier, if there is one.
func (c *conn) subscriptionOf(asked packet.Subscription, ids []uint32) *session.Subscription {
	sub := &session.Subscription{
		Filter:            asked.Filter,
		QoS:               asked.QoS,
		NoLocal:           asked.NoLocal || c.bridge, // a bridge is another broker, which wants no echoes
		RetainAsPublished: asked.RetainAsPublished || c.bridge,
	}
	if len(ids) > 0 {
		sub.ID = ids[0]
	}
	return sub
}

// pauseDeliveries stops sending messages to the client. It returns the offsets at which the client's backlog ends, or
// nil if the client can have none.
func (c *conn) pauseDeliveries(ends session.Offsets) session.Offsets {
	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()

	s := c.mu.session
	s.Paused = true
	if s.SubscriptionCount() == 0 && s.QueuedBytes() == 0 {
		return nil
	}
	c.position.backlogEnd = f.backlogEndLocked(ends)
	s.Offered = f.offeredLocked(c) // tells the session how much of that backlog the feed has offered
	return c.position.backlogEnd
}

func (c *conn) plainSubscriptions() []*session.Subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.session.PlainSubscriptions()
}

// hasPassed reports whether the client is beyond all records below offsets: it has nothing queued, and is served by the
// feed's tail, the reader for clients that have caught up, which has reached those offsets.
func (c *conn) hasPassed(offsets session.Offsets) bool {
	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	atTail := c.position.reader == &f.mu.tail && len(c.position.held) == 0
	return atTail && c.mu.session.QueuedBytes() == 0 && f.mu.tail.next.Reaches(offsets)
}

// grantSubscription checks the limits for a filter that is new to the session, and counts its memory.
func (c *conn) grantSubscription(sub *session.Subscription) error {
	c.mu.Lock()
	known := c.mu.session.Subscription(sub.Filter) != nil
	count := c.mu.session.SubscriptionCount()
	bytes := c.mu.session.FilterBytes()
	startBytes := c.mu.session.StartBytes()
	c.mu.Unlock()
	if known {
		return nil
	}

	if count >= c.b.cfg.SubscriptionsMax {
		c.b.g.limits.Reached("SubscriptionsMax", c.b.cfg.SubscriptionsMax, c.info.User, "client", c.info.ID)
		return refusal(packet.QuotaExceeded, "the session has %d subscriptions, which is SubscriptionsMax", count)
	}
	if c.durable || isShared(sub.Filter) { // the subscription will be stored
		bytes += session.StoredSize(sub.Filter)
		if bytes > storedFilterBytesMax || bytes+startBytes+sub.StartSize() > storedSubscriptionBytesMax {
			c.b.g.limits.Reached("StoredFilterBytes", storedFilterBytesMax, c.info.User, "client", c.info.ID, "cure", "wildcards, or a clean session")
			return refusal(packet.QuotaExceeded, "the filters of a stored session take %d bytes at most", storedFilterBytesMax)
		}
		if err := c.checkStoredBytes(); err != nil {
			return err
		}
	}
	return overBudget(c.account.Grant(subscriptionBytes(sub)))
}

// addSubscription adds a subscription to the session and the feed, or replaces one without a gap.
func (c *conn) addSubscription(sub *session.Subscription, handling packet.RetainHandling) error {
	if err := c.grantSubscription(sub); err != nil {
		return err
	}

	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.mu.session.Subscription(sub.Filter)
	if old != nil {
		sub.From = old.From
		sub.FromEpochs = old.FromEpochs
		sub.Epochs = old.Epochs
		sub.Retained = old.Retained
	}
	if handling == packet.SendRetained || (handling == packet.SendRetainedIfNew && old == nil) {
		sub.Retained = session.Span{To: math.MaxInt64} // subscribe lowers the bound once it knows the end
	}
	c.mu.session.Subscribe(sub)
	f.subscribeLocked(c, sub)
	return nil
}

// subscribeShared adds a shared subscription. It saves the session before it creates the membership's znode, so that a
// sweeper can find that znode after a crash.
func (c *conn) subscribeShared(sub *session.Subscription) error {
	sub.QoS = min(sub.QoS, 1) // a queue delivers at least once
	if err := c.addSubscription(sub, packet.SendNoRetained); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.ctx, stepTimeout)
	defer cancel()
	if err := c.save(ctx); err != nil {
		return err
	}
	id, err := c.b.joinShare(ctx, c.lock, sub.Filter)
	if err != nil {
		if refusalOf(err) != nil {
			c.removeSubscription(sub.Filter)
		}
		return err
	}
	c.attach(id, sub)
	return nil
}

// attach starts the delivery of a shared subscription to the client. id is the result of joinShare.
func (c *conn) attach(id string, sub *session.Subscription) {
	s := c.b.attach(id, c, sub)
	c.mu.Lock()
	old := c.mu.shares[sub.Filter]
	if c.mu.shares == nil {
		c.mu.shares = map[string]*share{}
	}
	c.mu.shares[sub.Filter] = s
	c.mu.Unlock()
	if old != nil && old != s { // an operator has deleted the old shared subscription's znode
		old.detach(c)
	}
}

// removeSubscription removes a subscription from the session and the feed, and reports whether it existed.
func (c *conn) removeSubscription(topicFilter string) bool {
	f := c.b.feed
	f.mu.Lock()
	c.mu.Lock()
	f.unsubscribeLocked(c, topicFilter)
	sub := c.mu.session.Subscription(topicFilter)
	existed := c.mu.session.Unsubscribe(topicFilter)
	s := c.mu.shares[topicFilter]
	delete(c.mu.shares, topicFilter)
	c.mu.Unlock()
	f.mu.Unlock()
	if s != nil {
		s.detach(c)
	}
	if existed {
		c.account.Release(subscriptionBytes(sub))
	}
	return existed
}

func (c *conn) unsubscribe(p *packet.Unsubscribe) error {
	ctx, cancel := context.WithTimeout(c.ctx, stepTimeout)
	defer cancel()
	ack := &packet.Unsuback{ID: p.ID, Codes: make([]packet.ReasonCode, len(p.Filters))}
	for i, topicFilter := range p.Filters {
		c.mu.Lock()
		member := isShared(topicFilter) && c.mu.session.Subscription(topicFilter) != nil
		c.mu.Unlock()
		if member {
			if err := c.b.leaveShare(ctx, c.lock, topicFilter); err != nil {
				return c.failure(err)
			}
		}
		existed := c.removeSubscription(topicFilter)
		if !existed {
			ack.Codes[i] = packet.NoSubscriptionExisted
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.session.ReplySaved(ack)
	c.flushLocked()
	return nil
}
