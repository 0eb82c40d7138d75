package replicahost

import (
	"sync/atomic"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Traffic counts records, bytes and requests. Its fields are documented at mq.Traffic.
type Traffic struct {
	RecordsIn, BytesIn, BytesOut            int64
	BytesScanned                            int64
	ReplicationBytesIn, ReplicationBytesOut int64
	Produces, FailedProduces                int64
	Fetches, FailedFetches                  int64
}

// trafficCounters count one replica's traffic, once for each batch. Replicas share no counter, so they do not contend.
type trafficCounters struct {
	recordsIn, bytesIn, bytesOut  atomic.Int64
	bytesScanned                  atomic.Int64
	replicationIn, replicationOut atomic.Int64
	produces, failedProduces      atomic.Int64
	fetches, failedFetches        atomic.Int64
}

func (t *Traffic) add(c *trafficCounters) {
	t.RecordsIn += c.recordsIn.Load()
	t.BytesIn += c.bytesIn.Load()
	t.BytesOut += c.bytesOut.Load()
	t.BytesScanned += c.bytesScanned.Load()
	t.ReplicationBytesIn += c.replicationIn.Load()
	t.ReplicationBytesOut += c.replicationOut.Load()
	t.Produces += c.produces.Load()
	t.FailedProduces += c.failedProduces.Load()
	t.Fetches += c.fetches.Load()
	t.FailedFetches += c.failedFetches.Load()
}

// countsAsFailure reports whether a code counts as a failed request. Sending a client to another broker or offset does
// not.
func countsAsFailure(code kerr.Code) bool {
	switch code {
	case kerr.None, kerr.NotLeaderOrFollower, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch, kerr.OffsetOutOfRange:
		return false
	}
	return true
}

// produced counts an append.
func (c *trafficCounters) produced(code kerr.Code) {
	c.produces.Add(1)
	if countsAsFailure(code) {
		c.failedProduces.Add(1)
	}
}

// Fetched implements backend.Partition.
func (p *Replica) Fetched(bytes int, code kerr.Code) {
	p.traffic.fetches.Add(1)
	if bytes > 0 {
		p.traffic.bytesOut.Add(int64(bytes))
	}
	if countsAsFailure(code) {
		p.traffic.failedFetches.Add(1)
	}
}

// Scanned implements backend.Partition.
func (p *Replica) Scanned(bytes int) { p.traffic.bytesScanned.Add(int64(bytes)) }
