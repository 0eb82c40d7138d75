package mqtt

import (
	"context"
	"math"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

// storedFilterBytesMax bounds the subscriptions of a stored session, which must fit a znode with the rest.
const storedFilterBytesMax = 384 << 10

// subscribe holds the client's messages back until it has replied, so that retained messages come before newer ones.
func (c *conn) subscribe(p *packet.Subscribe) error {
	if err := c.awaitWritten(); err != nil { // the subscriptions begin after the client's own publications
		return err
	}
	from, epochs := c.b.feed.start()
	c.mu.Lock()
	c.mu.s.Held = true
	c.mu.Unlock()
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
			sub.From, sub.Epochs = from, epochs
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

// addSubscription adds a subscription to the session and the feed, or replaces one without a gap.
func (c *conn) addSubscription(sub *session.Subscription, handling packet.RetainHandling) error {
	f := c.b.feed
	f.mu.Lock()
	defer f.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	bytesMax := storedFilterBytesMax
	if !c.durable && !isShared(sub.Filter) {
		bytesMax = max(bytesMax, 128*c.b.cfg.SubscriptionsMax)
	}
	if !c.mu.s.Fits(sub.Filter, c.b.cfg.SubscriptionsMax, bytesMax) {
		return refusal(packet.QuotaExceeded, "the session's filters are too long, or reach SubscriptionsMax")
	}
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
	existed, s := c.mu.s.Unsubscribe(topicFilter), c.mu.shares[topicFilter]
	delete(c.mu.shares, topicFilter)
	c.mu.Unlock()
	f.mu.Unlock()
	if s != nil {
		s.detach(c)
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
