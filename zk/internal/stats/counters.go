package stats

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// "The loop" is the server's event loop. A Summary collects a distribution of values, and durations in it are
// microseconds.

// ReadShards is the number of summaries over which connections spread their reads, to avoid contention.
const ReadShards = 8

// Counters are the counters behind Stats. They are grouped by the goroutine that writes them, which the comments
// name, so that processors do not contend for cache lines.
type Counters struct {
	Reads  [ReadShards]paddedSummary
	Writes Summary // written by the loop; includes reads that waited for a write

	createdWatches, deletedWatches           Summary // the watches that each event fired; written by the loop
	changedWatches, childrenWatches          Summary
	eventBytes                               atomic.Int64
	proposals, Commits                       atomic.Int64
	proposalLast                             atomic.Int64 // the size in bytes plus one, so that 0 means none
	proposalLeast, proposalMost              atomic.Int64
	lookingSince                             time.Duration // the uptime at which the last leader was lost
	Lookings                                 atomic.Int64
	election, leaderElection, LoadTime       Summary
	DiffsSent, SnapshotsSent, LearnerCommits atomic.Int64
	leadSince                                atomic.Int64 // the uptime at its election plus one; 0: it does not lead
	SessionsExpired                          atomic.Int64
	DigestMismatches, HistoriesSetAside      atomic.Int64
	Repairs                                  atomic.Int64
	pendingSyncs                             atomic.Int64
	EntryAge                                 EntryAges

	fsync, batchEntries Summary // written by the disk goroutine

	snapshot                                                 Summary // written by the goroutine that saves a snapshot
	snapshotErrors, lastSnapZxid                             atomic.Int64
	lastSnapAt                                               atomic.Int64 // Unix seconds
	ConnectionsRejected, ConnectionsDropped, ConnectRequests atomic.Int64 // written by connections, about once each
	SessionsRevalidated, AuthFailures, FramesTooLong         atomic.Int64
	TLSFailures                                              atomic.Int64                   // failed TLS handshakes
	learners                                                 atomic.Pointer[[]zab.ServerID] // the synchronized learners; written by the loop

	overQuota quotaRefusals // written by the loop
}

// paddedSummary keeps neighbouring shards on different cache lines.
type paddedSummary struct {
	Summary
	_ [64]byte
}

// CountProposal notes a proposal of n bytes. The loop calls it.
func (c *Counters) CountProposal(n int) {
	size := int64(n) + 1
	c.proposals.Add(1)
	c.proposalLast.Store(size)
	if size > c.proposalMost.Load() {
		c.proposalMost.Store(size)
	}
	if least := c.proposalLeast.Load(); least == 0 || size < least {
		c.proposalLeast.Store(size)
	}
}

// OnRole updates the election counters. The loop calls it.
func (c *Counters) OnRole(was, is *zab.Role, now time.Duration) {
	if is.State == zab.Looking && was.State != zab.Looking {
		c.Lookings.Add(1)
	}
	if was.Established && !is.Established {
		c.lookingSince = now
	}
	if is.Established && !was.Established {
		took := (now - c.lookingSince).Microseconds()
		c.election.Observe(took)
		if is.State == zab.Leading {
			c.leaderElection.Observe(took)
		}
	}
	if is.Established && is.State == zab.Leading {
		if c.leadSince.Load() == 0 {
			c.leadSince.Store(int64(now) + 1)
		}
	} else {
		c.leadSince.Store(0)
		c.learners.Store(nil)
		c.pendingSyncs.Store(0)
	}
}

// SetLeaderGauges records the learners that leader p has synchronized, and how many syncs wait for a quorum. The loop
// calls it.
func (c *Counters) SetLeaderGauges(p *zab.Peer, syncs int) {
	c.pendingSyncs.Store(int64(syncs))
	var buf [16]zab.ServerID
	synced := p.AppendSynced(buf[:0])
	if stored := c.learners.Load(); stored == nil || !slices.Equal(*stored, synced) {
		c.learners.Store(new(slices.Clone(synced)))
	}
}

// eventOverheadBytes is an event's length on the wire without its path.
const eventOverheadBytes = 32

// CountEvent counts the watches that an event goes to. The loop calls it.
func (c *Counters) CountEvent(typ jute.EventType, path string, watchers int) {
	if watchers == 0 {
		return
	}
	c.eventBytes.Add(int64(watchers) * int64(eventOverheadBytes+len(path)))
	switch typ {
	case jute.EventCreated:
		c.createdWatches.Observe(int64(watchers))
	case jute.EventDeleted:
		c.deletedWatches.Observe(int64(watchers))
	case jute.EventDataChanged:
		c.changedWatches.Observe(int64(watchers))
	case jute.EventChildrenChanged:
		c.childrenWatches.Observe(int64(watchers))
	}
}

// CountWrite counts a durable write. The disk's goroutine calls it.
func (c *Counters) CountWrite(w *zab.Write, took time.Duration) {
	c.fsync.Observe(took.Microseconds())
	if w.Kind == zab.WriteEntries {
		c.batchEntries.Observe(int64(len(w.Entries)))
	}
}

// CountSnapshot counts a snapshot at z. The goroutine that saved it calls this.
func (c *Counters) CountSnapshot(z zab.Zxid, took time.Duration, err error) {
	if err != nil {
		c.snapshotErrors.Add(1)
		return
	}
	c.snapshot.Observe(took.Microseconds())
	c.lastSnapZxid.Store(int64(z))
	c.lastSnapAt.Store(time.Now().Unix())
}

// EntryAges holds the age of entries at each stage of replication. An entry carries the time at which the leader
// proposed it, in ms, so clock skew affects the values on other servers. The loop writes it.
type EntryAges struct {
	Proposed  Summary // has reached a learner
	Synced    Summary // is durable on this server, whose ack may leave
	Acked     Summary // is durable on a quorum, as the leader finds out
	Committed Summary // a learner knows that it is committed
	Applied   Summary // can be read here
}

// Read returns Stats with the fields that the counters determine. now is the server's uptime.
func (c *Counters) Read(now time.Duration) Stats {
	latencies := make([]*Summary, 0, ReadShards)
	for i := range c.Reads {
		latencies = append(latencies, &c.Reads[i].Summary)
	}

	out := Stats{
		Uptime:                   now,
		Repairs:                  c.Repairs.Load(),
		ReadLatency:              Merge(latencies...),
		WriteLatency:             Merge(&c.Writes),
		ConnectionsRejected:      c.ConnectionsRejected.Load(),
		ConnectionsDropped:       c.ConnectionsDropped.Load(),
		ConnectionRequests:       c.ConnectRequests.Load(),
		SessionsRevalidated:      c.SessionsRevalidated.Load(),
		AuthFailures:             c.AuthFailures.Load(),
		TLSFailures:              c.TLSFailures.Load(),
		LargeRequestsRejected:    c.FramesTooLong.Load(),
		SessionsExpired:          c.SessionsExpired.Load(),
		EventBytes:               c.eventBytes.Load(),
		NodeCreatedWatches:       Merge(&c.createdWatches),
		NodeDeletedWatches:       Merge(&c.deletedWatches),
		NodeChangedWatches:       Merge(&c.changedWatches),
		NodeChildrenWatches:      Merge(&c.childrenWatches),
		ProposalLatency:          Merge(&c.EntryAge.Proposed),
		ProposalAckLatency:       Merge(&c.EntryAge.Synced),
		QuorumAckLatency:         Merge(&c.EntryAge.Acked),
		CommitPropagationLatency: Merge(&c.EntryAge.Committed),
		PropagationLatency:       Merge(&c.EntryAge.Applied),
		PendingSyncs:             int(c.pendingSyncs.Load()),
		Proposals:                c.proposals.Load(),
		Commits:                  c.Commits.Load(),
		LastProposalBytes:        c.proposalLast.Load() - 1,
		MinProposalBytes:         c.proposalLeast.Load() - 1,
		MaxProposalBytes:         c.proposalMost.Load() - 1,
		Lookings:                 c.Lookings.Load(),
		ElectionTime:             Merge(&c.election),
		LeaderElectionTime:       Merge(&c.leaderElection),
		LoadTime:                 Merge(&c.LoadTime),
		DiffsSent:                c.DiffsSent.Load(),
		SnapshotsSent:            c.SnapshotsSent.Load(),
		LearnerCommits:           c.LearnerCommits.Load(),
		FsyncTime:                Merge(&c.fsync),
		BatchSize:                Merge(&c.batchEntries),
		SnapshotTime:             Merge(&c.snapshot),
		SnapshotErrors:           c.snapshotErrors.Load(),
		HistoriesSetAside:        c.HistoriesSetAside.Load(),
		DigestMismatches:         c.DigestMismatches.Load(),
		LastSnapshot:             c.lastSnapZxid.Load(),
	}

	if since := c.leadSince.Load(); since > 0 {
		out.LeaderUptime = now - time.Duration(since-1)
	}
	if at := c.lastSnapAt.Load(); at > 0 {
		out.LastSnapshotAt = time.Unix(at, 0)
	}
	out.Snapshots = out.SnapshotTime.Count
	return out
}

// ResetLatencies forgets the latencies of reads and writes.
func (c *Counters) ResetLatencies() {
	for i := range c.Reads {
		c.Reads[i].reset()
	}
	c.Writes.reset()
}

// SyncedLearners returns the learners that this server has synchronized, if it leads.
func (c *Counters) SyncedLearners() []zab.ServerID {
	if ids := c.learners.Load(); ids != nil {
		return *ids
	}
	return nil
}
