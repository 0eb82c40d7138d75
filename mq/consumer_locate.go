package mq

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// locate resolves OffsetEarliest and OffsetLatest for the broker's partitions, and after a leader change checks that
// the new leader has the records fetched so far. It returns false if there was nothing to do.
func (f *consumerFetcher) locate() bool {
	c := f.c
	var search, validate []fetchItem
	epochs := make(map[*consumerPartition]int32)
	now := time.Now()
	c.mu.Lock()
	for _, pp := range c.mu.partitions {
		if pp.leader != f.broker || pp.held || pp.stuck || pp.revoked.Load() || now.Before(pp.notBefore) {
			continue
		}
		switch {
		case pp.next == OffsetEarliest || pp.next == OffsetLatest:
			search = append(search, fetchItem{pp, pp.version, pp.next})
		case pp.validate && pp.next >= 0 && pp.nextEpoch >= 0:
			validate = append(validate, fetchItem{pp, pp.version, pp.next})
			epochs[pp] = pp.nextEpoch
		case pp.validate:
			pp.validate = false
		}
	}
	c.mu.Unlock()
	if len(search)+len(validate) == 0 {
		return false
	}
	var err error
	if len(search) > 0 {
		err = f.search(search)
	}
	if err == nil && len(validate) > 0 {
		err = f.validate(validate, epochs)
	}
	if err != nil {
		c.mu.Lock()
		for _, it := range slices.Concat(search, validate) {
			c.retryLocked(it.pp, err)
		}
		c.mu.Unlock()
		c.c.cluster.RefreshSoon()
	}
	return true
}

// search asks for the earliest or latest offsets.
func (f *consumerFetcher) search(items []fetchItem) error {
	c := f.c
	req := kmsg.NewPtrListOffsetsRequest()
	req.IsolationLevel = int8(c.cfg.Isolation)
	for _, it := range items {
		i := slices.IndexFunc(req.Topics, func(t kmsg.ListOffsetsRequestTopic) bool { return t.Topic == it.pp.tp.Topic })
		if i < 0 {
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: it.pp.tp.Topic})
			i = len(req.Topics) - 1
		}
		rp := kmsg.NewListOffsetsRequestTopicPartition()
		rp.Partition, rp.Timestamp = it.pp.tp.Partition, it.offset // the protocol also uses -1 and -2
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}
	resp, err := f.request(req, 0)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, part := range t.Partitions {
			if pp := f.partitionOfLocked(items, t.Topic, part.Partition, part.ErrorCode); pp != nil {
				c.beginLocked(pp, CommittedOffset{Offset: part.Offset, LeaderEpoch: part.LeaderEpoch})
			}
		}
	}
	return nil
}

// validate asks where the leader's log ends for the epoch of the last record before the position (KIP-320).
func (f *consumerFetcher) validate(items []fetchItem, epochs map[*consumerPartition]int32) error {
	c := f.c
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for _, it := range items {
		i := slices.IndexFunc(req.Topics, func(t kmsg.OffsetForLeaderEpochRequestTopic) bool { return t.Topic == it.pp.tp.Topic })
		if i < 0 {
			req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: it.pp.tp.Topic})
			i = len(req.Topics) - 1
		}
		rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		rp.Partition, rp.LeaderEpoch = it.pp.tp.Partition, epochs[it.pp]
		rp.CurrentLeaderEpoch = -1
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, rp)
	}
	resp, err := f.request(req, 0)
	if err != nil && !errors.Is(err, ErrVersion) {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil { // the broker is too old for this request
		for _, it := range items {
			it.pp.validate = false
		}
		return nil
	}
	for _, t := range resp.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, part := range t.Partitions {
			if pp := f.partitionOfLocked(items, t.Topic, part.Partition, part.ErrorCode); pp != nil {
				pp.validate = false
				if part.EndOffset >= 0 { // else the leader has no epochs that old: there is nothing to compare
					c.truncatedLocked(pp, part.EndOffset)
				}
			}
		}
	}
	return nil
}

// partitionOfLocked is currentLocked that also handles the partition's error code, and returns nil after an error.
func (f *consumerFetcher) partitionOfLocked(items []fetchItem, topic string, partition int32, code int16) *consumerPartition {
	pp := f.currentLocked(items, topic, partition)
	if pp == nil {
		return nil
	}
	if err := Error(code); err != 0 {
		f.c.retryLocked(pp, err)
		if !err.Retriable() {
			f.c.reportLocked(&OpError{Op: "find an offset of", Subject: pp.tp.String(), Err: err})
		}
		f.c.c.cluster.RefreshSoon()
		return nil
	}
	pp.failures = 0
	return pp
}

// followerLease is how long a consumer stays with a follower that returns no records, and may be cut off without
// knowing, before it asks the leader again. It is also how long the consumer stays with the leader after a follower has
// failed.
const followerLease = 30 * time.Second

// readReplica is the follower in the consumer's rack that the leader has chosen (KIP-392). The zero value is none.
type readReplica struct {
	chosen bool
	broker int32
	until  time.Time // the lease's end; if none is chosen, when the consumer may use one again
}

// source returns the broker that the partition is fetched from.
func (pp *consumerPartition) source() int32 {
	if pp.replica.chosen {
		return pp.replica.broker
	}
	return pp.leader
}

// referLocked switches the partition to a follower. It returns false if the client does not know that broker.
func (c *Consumer) referLocked(pp *consumerPartition, follower int32) bool {
	if _, known := c.c.cluster.View().Brokers[follower]; !known {
		c.backOffLocked(pp)
		return false
	}
	pp.replica = readReplica{true, follower, time.Now().Add(followerLease)}
	c.startFetcherLocked(follower)
	c.refetchLocked(pp)
	return true
}

// leaveFollowerLocked switches the partition back to its leader, if a follower serves it.
func (c *Consumer) leaveFollowerLocked(pp *consumerPartition, failed bool) {
	if !pp.replica.chosen {
		return
	}
	if pp.replica = (readReplica{}); failed {
		pp.replica.until = time.Now().Add(followerLease)
	}
	c.refetchLocked(pp)
}

// renewLocked extends the lease of a follower that returned records, and ends a lease that has expired.
func (c *Consumer) renewLocked(pp *consumerPartition, records bool) {
	switch {
	case !pp.replica.chosen:
	case records:
		pp.replica.until = time.Now().Add(followerLease)
	case time.Now().After(pp.replica.until):
		c.leaveFollowerLocked(pp, false)
	}
}

// rackLocked returns the rack for a fetch, or none while the leader would choose a follower that has just failed.
func (c *Consumer) rackLocked(items []fetchItem, now time.Time) string {
	if c.cfg.Rack == "" || slices.ContainsFunc(items, func(it fetchItem) bool { return it.pp.replica.chosen }) {
		return c.cfg.Rack
	}
	if slices.ContainsFunc(items, func(it fetchItem) bool { return now.Before(it.pp.replica.until) }) {
		return ""
	}
	return c.cfg.Rack
}
