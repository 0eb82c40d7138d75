package mq

import (
	"slices"
	"time"
)

// followerLease is how long a consumer stays with a follower that has no records for it before it asks the leader again: the follower may
// be cut off without knowing. For as long it stays with the leader after a follower has failed.
const followerLease = 30 * time.Second

// readReplica is the follower in the consumer's rack to which a partition's leader has referred it (KIP-392). The zero value is none.
type readReplica struct {
	chosen bool
	broker int32
	until  time.Time // of the lease; if none is chosen, the consumer wants none before
}

// source is the broker that the partition is fetched from.
func (pp *consumerPartition) source() int32 {
	if pp.replica.chosen {
		return pp.replica.broker
	}
	return pp.leader
}

// referLocked has the partition fetched from a follower. It returns false if the client does not know that broker.
func (c *Consumer) referLocked(pp *consumerPartition, follower int32) bool {
	if _, known := c.c.cluster.View().Brokers[follower]; !known {
		c.backOffLocked(pp)
		return false
	}
	pp.replica = readReplica{true, follower, time.Now().Add(followerLease)}
	c.startFetcherLocked(follower)
	c.hurryLocked(pp)
	return true
}

// leaveFollowerLocked has the partition fetched from its leader again, if a follower serves it.
func (c *Consumer) leaveFollowerLocked(pp *consumerPartition, failed bool) {
	if !pp.replica.chosen {
		return
	}
	if pp.replica = (readReplica{}); failed {
		pp.replica.until = time.Now().Add(followerLease)
	}
	c.hurryLocked(pp)
}

// renewLocked prolongs the lease of a follower that has answered with records, and ends one that is over.
func (c *Consumer) renewLocked(pp *consumerPartition, records bool) {
	switch {
	case !pp.replica.chosen:
	case records:
		pp.replica.until = time.Now().Add(followerLease)
	case time.Now().After(pp.replica.until):
		c.leaveFollowerLocked(pp, false)
	}
}

// rackLocked is the rack that a fetch names: none while the leader would refer a partition to a follower that has just failed.
func (c *Consumer) rackLocked(items []fetchItem, now time.Time) string {
	if c.cfg.Rack == "" || slices.ContainsFunc(items, func(it fetchItem) bool { return it.pp.replica.chosen }) {
		return c.cfg.Rack
	}
	if slices.ContainsFunc(items, func(it fetchItem) bool { return now.Before(it.pp.replica.until) }) {
		return ""
	}
	return c.cfg.Rack
}
