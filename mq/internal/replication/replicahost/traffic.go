package replicahost

import (
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Traffic is mq.Traffic.
type Traffic struct {
	RecordsIn, BytesIn, BytesOut            int64
	ReplicationBytesIn, ReplicationBytesOut int64
	Produces, FailedProduces                int64
	Fetches, FailedFetches                  int64
}

// trafficCounters count one replica's traffic, once for each batch. Replicas share no counter, so they do not contend.
type trafficCounters struct {
	recordsIn, bytesIn, bytesOut  atomic.Int64
	replicationIn, replicationOut atomic.Int64
	produces, failedProduces      atomic.Int64
	fetches, failedFetches        atomic.Int64
}

func (t *Traffic) add(c *trafficCounters) {
	t.RecordsIn += c.recordsIn.Load()
	t.BytesIn += c.bytesIn.Load()
	t.BytesOut += c.bytesOut.Load()
	t.ReplicationBytesIn += c.replicationIn.Load()
	t.ReplicationBytesOut += c.replicationOut.Load()
	t.Produces += c.produces.Load()
	t.FailedProduces += c.failedProduces.Load()
	t.Fetches += c.fetches.Load()
	t.FailedFetches += c.failedFetches.Load()
}

// failure reports whether a code counts as a failed request. Sending a client to another broker or offset does not.
func failure(code kerr.Code) bool {
	switch code {
	case kerr.None, kerr.NotLeaderOrFollower, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch, kerr.OffsetOutOfRange:
		return false
	}
	return true
}

// produced counts an append.
func (c *trafficCounters) produced(code kerr.Code) {
	c.produces.Add(1)
	if failure(code) {
		c.failedProduces.Add(1)
	}
}

// Fetched implements api.Partition.
func (p *Replica) Fetched(bytes int, code kerr.Code) {
	p.traffic.fetches.Add(1)
	if bytes > 0 {
		p.traffic.bytesOut.Add(int64(bytes))
	}
	if failure(code) {
		p.traffic.failedFetches.Add(1)
	}
}

// keepTrafficLocked keeps the counts of a replica that is about to be released, so that no total decreases.
func (h *Host) keepTrafficLocked(p *Replica) {
	if t := h.mu.topics[p.topic]; t != nil && h.mu.byID[p.key] == p {
		t.released.add(&p.traffic)
		h.mu.released.add(&p.traffic)
	}
}

// Traffic returns the totals of the counters, for the broker and by topic.
func (h *Host) Traffic() (Traffic, map[string]Traffic) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	all, topics := h.mu.released, make(map[string]Traffic, len(h.mu.topics))
	for name, t := range h.mu.topics {
		sum := t.released
		for p := range t.replicas {
			sum.add(&p.traffic)
			all.add(&p.traffic)
		}
		topics[name] = sum
	}
	return all, topics
}
