package brokercfg

import (
	"cmp"
	"math"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
)

// heartbeatIntervalMin is the shortest heartbeat interval that a group may set by default, in milliseconds.
const heartbeatIntervalMin = 10

// ConsumerLimits returns the limits of groups of the consumer protocol (KIP-848). The caller adds the functions that
// look up single groups.
func (c *Config) ConsumerLimits() consumergroup.Config {
	limits := consumergroup.Config{
		MembersMax:           cmp.Or(c.ConsumerGroupMaxSize, c.GroupMaxSize),
		SessionTimeout:       c.GroupConsumerSessionTimeout.Milliseconds(),
		HeartbeatInterval:    c.GroupConsumerHeartbeatInterval.Milliseconds(),
		HeartbeatIntervalMin: c.ConsumerHeartbeatIntervalMin.Milliseconds(),
	}
	limits.SessionTimeoutMin, limits.SessionTimeoutMax = c.consumerSessionBounds()
	return limits
}

// consumerSessionBounds returns the range of session timeouts in the consumer protocol, in milliseconds. The bounds of
// classic groups stand in for those that are not set; Kafka's defaults, 45 s to 60 s, would rule out quick failover.
func (c *Config) consumerSessionBounds() (least, most int64) {
	return boundsOr(c.ConsumerSessionTimeoutMin, c.ConsumerSessionTimeoutMax, c.GroupMinSessionTimeout.Milliseconds(), c.GroupMaxSessionTimeout.Milliseconds())
}

// consumerHeartbeatBounds is like consumerSessionBounds for heartbeat intervals.
func (c *Config) consumerHeartbeatBounds() (least, most int64) {
	return boundsOr(c.ConsumerHeartbeatIntervalMin, c.ConsumerHeartbeatIntervalMax, heartbeatIntervalMin, c.GroupMaxSessionTimeout.Milliseconds())
}

// boundsOr returns two bounds in milliseconds. A bound of 0 takes its default, but never one that empties the range.
func boundsOr(least, most time.Duration, defaultLeast, defaultMost int64) (int64, int64) {
	low := least.Milliseconds()
	high := most.Milliseconds()
	if low == 0 {
		low = min(defaultLeast, cmp.Or(high, math.MaxInt64))
	}
	if high == 0 {
		high = max(defaultMost, least.Milliseconds())
	}
	return low, high
}

// validateConsumerBounds checks that the broker's own values lie within the bounds that are set. c must have its
// defaults.
func (c *Config) validateConsumerBounds(v *violations) {
	check := func(field, key string, value, least, most time.Duration) {
		if value < least {
			v.addf("%s %v is below group.consumer.min.%s %v", field, value, key, least)
		}
		if most > 0 && value > most {
			v.addf("%s %v exceeds group.consumer.max.%s %v", field, value, key, most)
		}
	}
	check("GroupConsumerSessionTimeout", "session.timeout.ms", c.GroupConsumerSessionTimeout, c.ConsumerSessionTimeoutMin, c.ConsumerSessionTimeoutMax)
	check("GroupConsumerHeartbeatInterval", "heartbeat.interval.ms", c.GroupConsumerHeartbeatInterval, c.ConsumerHeartbeatIntervalMin, c.ConsumerHeartbeatIntervalMax)
}
