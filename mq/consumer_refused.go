package mq

import (
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// refusalInterval is how often a consumer yields a refusal that lasts. It keeps trying: a permission may be given any time.
const refusalInterval = time.Second

// refusedLocked has a refusal yielded, unless one has just been.
func (c *Consumer) refusedLocked(err error) {
	if now := time.Now(); now.Sub(c.mu.refused) >= refusalInterval {
		c.mu.refused = now
		c.reportLocked(err)
	}
}

// noteHiddenLocked tells of topics that the consumer may not describe, which would otherwise seem to have no records.
func (c *Consumer) noteHiddenLocked(v *transport.View) {
	note := func(topic string) {
		if tv := v.Topics[topic]; tv != nil && Error(tv.ErrorCode) == ErrTopicAuthorizationFailed {
			c.refusedLocked(&OpError{Op: "consume", Subject: topic, Err: ErrTopicAuthorizationFailed})
		}
	}
	for _, topic := range c.cfg.Topics {
		note(topic)
	}
	for tp := range c.cfg.Partitions {
		note(tp.Topic)
	}
}
