package exchange

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// This file creates the topics and the share group of a shared queue, and repairs them if somebody has deleted them.
//
// A shared queue is one that is not exclusive to a connection, and keeps its messages in topics. These have the setting
// deleteFinished, with which a topic keeps exactly the unacknowledged messages. q.b is the gateway's backend, and the
// sweeper is its periodic cleanup.

// provision creates what the brokers lack of a shared queue. The caller holds the lock of its znode.
func (q *queue) provision(ctx context.Context) error {
	for _, topic := range q.topics() {
		if err := q.provisionTopic(ctx, topic); err != nil {
			return err
		}
	}
	return q.declareGroup(ctx)
}

// furtherSettings returns what the queue's topics need besides the topicSettings.
func (q *queue) furtherSettings() []mq.ConfigChange {
	if q.options().TTLMillis == topology.None {
		return nil
	}
	// A sender's clock must not decide when its records expire.
	return []mq.ConfigChange{{Name: "message.timestamp.type", Value: "LogAppendTime"}}
}

// declareGroup declares the queue's share group. If the queue has a dead-letter exchange, the brokers write its dead
// letters to a common topic, from which the gateways route them.
func (q *queue) declareGroup(ctx context.Context) error {
	b := q.b
	cfg := q.config()
	if q.options().DeadLetterExchange != nil {
		cfg.DeadLetters = b.brokerLetters.topic
		if err := b.brokerLetters.ensureTopic(ctx); err != nil {
			return err
		}
	}
	return withQueue(b.own, cfg, func(stored *mq.Queue) error { return stored.Declare(ctx) })
}

// markBrokenLocked marks a shared queue as broken, so that the sweeper provisions it again.
func (q *queue) markBrokenLocked() {
	q.broken = true
	q.b.sweeper.watchQueueLocked(q.znode())
	q.b.sweeper.sweepSoon()
}

// repair provisions a broken queue. Unless the brokers have refused, a failure leaves the queue broken, so that the
// sweeper tries again. The caller holds the lock of the queue's znode.
func (q *queue) repair(ctx context.Context) error {
	q.b.mu.Lock()
	q.broken = false // first, so that damage during the repair is not forgotten
	q.b.mu.Unlock()

	err := q.provision(ctx)
	if err != nil && isTransient(err) {
		q.b.mu.Lock()
		defer q.b.mu.Unlock()
		q.markBrokenLocked()
	}
	return err
}

// topicCheckDelay is how long topics gather for one request of checkAll.
const topicCheckDelay = 200 * time.Millisecond

// topicChecker finds the queues whose topics have lost their settings. If somebody deletes a queue's topic, a receiver
// may create it again with the brokers' default retention. So a publication that lands at offset 0 asks for a check.
type topicChecker struct {
	*session
	topics  *topicAdmin
	catalog *catalog

	unchecked map[string]*queue // by topic; nil unless checkAll is about to run
}

// checkSoonLocked schedules the check of one of a queue's topics.
func (c *topicChecker) checkSoonLocked(q *queue, topic string) {
	if c.unchecked == nil {
		c.unchecked = map[string]*queue{}
		c.goLocked(c.checkAll)
	}
	c.unchecked[topic] = q
}

func (c *topicChecker) checkAll() {
	_ = retry.Sleep(c.ctx, topicCheckDelay) // if the backend has ended, the request fails
	c.mu.Lock()
	unchecked := c.unchecked
	c.unchecked = nil
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(c.ctx, stepTimeout)
	defer cancel()
	// One request rules out the topics that still have their setting. The rest are checked one by one.
	for _, topic := range c.topics.intact(ctx, slices.Collect(maps.Keys(unchecked))) {
		delete(unchecked, topic)
	}
	for topic, q := range unchecked {
		if c.catalog.queue(q.def.VirtualHost, q.def.Name) != q { // the queue was deleted or replaced meanwhile
			continue
		}
		if on, err := c.topics.settingIsOn(ctx, topic, deleteFinished); !on && err == nil {
			c.mu.Lock()
			q.markBrokenLocked()
			c.mu.Unlock()
		}
	}
}
