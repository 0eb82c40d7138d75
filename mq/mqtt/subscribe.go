package mqtt

import (
	"context"
	"math"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// storedFilterBytesMax bounds the subscriptions of a stored session, which must fit a znode with the rest.
const storedFilterBytesMax = 512 << 10

// storedSubscriptionBytesMax bounds those subscriptions together with their start offsets, which are stored until the
// session has passed them.
const storedSubscriptionBytesMax = 768 << 10

// subscribe holds the client's messages back until it has replied, so that retained messages come before newer ones.
func (c *conn) subscribe(p *packet.Subscribe) error {
	if err := c.awaitWritten(); err != nil { // the subscriptions begin after the client's own publications
		return err
	}
	found := c.b.feed.ends.find()
	from, epochs := c.b.feed.start(found)
	if c.hasPassed(from) {
		from = nil
	}
	older := c.holdMessages(found)

	ack := &packet.Suback{ID: p.ID, Codes: make([]packet.ReasonCode, len(p.Subscriptions))}
	var owed []*session.Subscription
	for i, asked := range p.Subscriptions {
		sub := &session.Subscription{Filter: asked.Filter, QoS: asked.QoS, NoLocal: asked.NoLocal, RetainAsPublished: asked.RetainAsPublished}
		if c.bridge {
			sub.NoLocal, sub.RetainAsPublished = true, true
		}
		if ids := p.Properties.SubscriptionIDs; len(ids) > 0 {
			sub.ID = ids[0]
		}
		var err error
		switch group, plain := filter.SplitShared(sub.Filter); {
		case !c.may(Subscribe, plain):
			err = refusal(packet.NotAuthorized, "the client may not subscribe to %.200q", plain)
		case group != "":
			err = c.subscribeShared(sub)
		default:
			sub.From, sub.Epochs, sub.Backlog = from, epochs, older
			if err = c.addSubscription(sub, asked.RetainHandling); err == nil {
				owed = append(owed, sub)
			}
		}
		ack.Codes[i] = packet.ReasonCode(sub.QoS)
		if err != nil {
			refused := refusalOf(err)
			if refused == nil {
				return c.failure(err)
			}
			c.b.log.Info("the MQTT gateway refuses a subscription", "client", c.info.ID, "reason", err)
			ack.Codes[i] = refused.Code
		}
	}
	end := c.b.retained.sync(c.ctx) // later ones reach the subscriptions as publications
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sub := range owed {
		sub.Owed.To = min(sub.Owed.To, end)
	}
	c.mu.s.Held = false
	c.mu.s.ReplySaved(ack)
	c.wakeSharesLocked()
	c.flushLocked()
	return nil
}

// holdMessages holds the client's messages back, and returns the Backlog of its new subscriptions. found has the logs'
// ends.
func (c *conn) holdMessages(found session.Offsets) session.Offsets {
	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()

	s := c.mu.s
	s.Held = true
	if s.SubscriptionCount() == 0 && s.QueuedBytes() == 0 {
		return nil
	}
	c.place.backlog, s.Offered = f.backlogLocked(found), f.offeredLocked(c)
	return c.place.backlog
}

func (c *conn) plainSubscriptions() []*session.Subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.s.PlainSubscriptions()
}

// hasPassed reports whether the client can never be offered a record below some offsets.
func (c *conn) hasPassed(offsets session.Offsets) bool {
	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.place.reader == &f.mu.tail && c.mu.s.QueuedBytes() == 0 && f.mu.tail.next.Reaches(offsets)
}

// grantSubscription checks the limits for a filter that is new to the session, and counts its memory.
func (c *conn) grantSubscription(sub *session.Subscription) error {
	c.mu.Lock()
	known, count := c.mu.s.Subscription(sub.Filter) != nil, c.mu.s.SubscriptionCount()
	bytes, startBytes := c.mu.s.FilterBytes(), c.mu.s.StartBytes()
	c.mu.Unlock()
	if known {
		return nil
	}

	if count >= c.b.cfg.SubscriptionsMax {
		c.b.g.limits.Reached("SubscriptionsMax", c.b.cfg.SubscriptionsMax, c.info.User, "client", c.info.ID)
		return refusal(packet.QuotaExceeded, "the session has %d subscriptions, which is SubscriptionsMax", count)
	}
	if c.durable || isShared(sub.Filter) {
		bytes += session.StoredSize(sub.Filter)
		if bytes > storedFilterBytesMax || bytes+startBytes+sub.From.StoredSize() > storedSubscriptionBytesMax {
			c.b.g.limits.Reached("StoredFilterBytes", storedFilterBytesMax, c.info.User, "client", c.info.ID, "remedy", "wildcards, or a clean session")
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
	old := c.mu.s.Subscription(sub.Filter)
	if old != nil {
		sub.From, sub.Epochs, sub.Owed = old.From, old.Epochs, old.Owed
	}
	if handling == packet.SendRetained || (handling == packet.SendRetainedIfNew && old == nil) {
		sub.Owed = session.Span{To: math.MaxInt64}
	}
	c.mu.s.Subscribe(sub)
	f.subscribeLocked(c, sub)
	return nil
}

// subscribeShared saves the session before the membership, so that whoever ends the session finds the membership.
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
	if err == nil {
		c.attach(id, sub)
	} else if refusalOf(err) != nil {
		c.removeSubscription(sub.Filter)
	}
	return err
}

func (c *conn) attach(id string, sub *session.Subscription) {
	s := c.b.attach(id, c, sub)
	c.mu.Lock()
	old := c.mu.shares[sub.Filter]
	if c.mu.shares == nil {
		c.mu.shares = map[string]*share{}
	}
	c.mu.shares[sub.Filter] = s
	c.mu.Unlock()
	if old != nil && old != s { // a person has deleted its znode
		old.detach(c)
	}
}

// removeSubscription reports whether the session had the subscription.
func (c *conn) removeSubscription(topicFilter string) bool {
	f := c.b.feed
	f.mu.Lock()
	c.mu.Lock()
	f.unsubscribeLocked(c, topicFilter)
	sub := c.mu.s.Subscription(topicFilter)
	existed, s := c.mu.s.Unsubscribe(topicFilter), c.mu.shares[topicFilter]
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
		member := isShared(topicFilter) && c.mu.s.Subscription(topicFilter) != nil
		c.mu.Unlock()
		if member {
			if err := c.b.leaveShare(ctx, c.lock, topicFilter); err != nil {
				return c.failure(err)
			}
		}
		if !c.removeSubscription(topicFilter) {
			ack.Codes[i] = packet.NoSubscriptionExisted
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.s.ReplySaved(ack)
	c.flushLocked()
	return nil
}
