package server

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/diskhealth"
	"github.com/vivarium-go/vivarium/zk/internal/report"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// ResetStats sets latencies and the counts of packets to zero, as the four-letter word srst does.
func (s *Server) ResetStats() {
	s.stats.ResetLatencies()
	s.front.openConns.resetTotals()
}

// Stats returns the server's counters. It takes time in proportion to the number of connections, watches and quotas,
// and is not an atomic snapshot.
func (s *Server) Stats() stats.Stats {
	return s.ReportState(report.WithStats | report.WithQuotas | report.WithDisk).Stats
}

// ReportState implements report.Server.
func (s *Server) ReportState(parts report.Parts) *report.State {
	out := &report.State{Status: s.Status(), Stopped: s.Err() != nil, Membership: s.members.Active.Load(), Tree: s.tree.Load()}
	if parts&report.WithStats != 0 {
		out.Stats = s.quickStats()
	}
	if parts&report.WithQuotas != 0 {
		out.Stats.Quotas = s.stats.QuotaStats(out.Tree)
	}
	if parts&report.WithDisk != 0 {
		out.Stats.DiskFreeBytes = s.disk.space.Free(s.cfg.FS, s.cfg.DataDir, s.cfg.DataLogDir)
		out.DiskProblem = s.diskProblem()
		out.SteppedAside = s.front.steppedAside.isSet()
	}
	if parts&report.WithPeers != 0 {
		out.LearnerQueues = s.learnerQueues()
		out.ClockAhead, _ = s.wallClock.Offsets()
	}
	if parts&report.WithAddrs != 0 {
		out.Addrs = s.Addrs()
	}
	if parts&report.WithConnections != 0 {
		out.Connections = s.front.openConns.infos()
	}
	if parts&report.WithWatches != 0 {
		out.WatchedPaths, out.WatchingSessions = s.front.watching()
	}
	if parts&report.WithExpiries != 0 {
		out.Expiries = s.sessionExpiries()
	}
	if parts&report.WithDigests != 0 {
		out.Digests = s.treeDigests()
	}
	return out
}

// quickStats returns Stats without Quotas, of which there may be thousands, and without asking for the free space.
func (s *Server) quickStats() stats.Stats {
	out := s.stats.Read(time.Since(s.started))
	out.Status = s.Status()

	totals := s.front.openConns.totals()
	out.PacketsReceived = totals.received
	out.PacketsSent = totals.sent
	out.BytesReceived = totals.bytesReceived
	out.BytesSent = totals.bytesSent
	out.Connections = s.front.connections.Count()
	out.Outstanding = s.front.outstanding.InUse()
	out.UnreadBytes = s.front.outputBudget.Bytes()
	out.LocalSessions = int64(s.front.localSessions.len())

	out.Disk, _ = s.disk.condition.State()
	if out.Disk == diskhealth.OK && s.disk.reserves.Exhausted() {
		out.Disk = diskhealth.Full
	}
	out.Repairing = s.repairing.Load()

	s.front.openConns.fillResponses(&out)
	s.fillState(&out)
	return out
}

// fillState sets the gauges of the tree, the watches, the learners and the open files.
func (s *Server) fillState(out *stats.Stats) {
	t := s.tree.Load().Stats()
	out.Znodes = t.Znodes
	out.Ephemerals = t.Ephemerals
	out.Sessions = t.Sessions
	out.DataBytes = t.DataBytes

	s.front.publishMu.RLock()
	s.front.watchesMu.Lock()
	w := s.front.watches.Stats()
	s.front.watchesMu.Unlock()
	s.front.publishMu.RUnlock()
	out.Watches = w.Data + w.Child
	out.WatchedPaths = w.Paths
	out.WatchingConnections = w.Watchers
	out.WatchBytes = int64(w.Bytes)

	learners := s.stats.SyncedLearners()
	out.Learners = len(learners)
	members := s.members.Active.Load().Servers
	for _, m := range members {
		synced := slices.Contains(learners, zab.ServerID(m.ID))
		switch {
		case !m.Observer:
			out.QuorumSize++
			if synced {
				out.SyncedFollowers++
			}
		case synced:
			out.SyncedObservers++
		}
	}
	out.FilesOpen, out.FilesMax = report.OpenFiles()
}

// commandTimeout is how long a monitoring command waits for the loop.
const commandTimeout = 2 * time.Second

// sessionExpiries reads the leader's session table. It returns nil if this server does not lead.
func (s *Server) sessionExpiries() report.Expiries {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all report.Expiries
	ran := s.onLoop(ctx, func(s *loop) {
		if s.lead == nil {
			return
		}
		all = make(report.Expiries)
		for _, e := range s.lead.sessions.Sessions() {
			at := s.started.Add(time.Duration(e.Deadline) * time.Millisecond).Round(time.Millisecond)
			all[at] = append(all[at], e.ID)
		}
	})
	if !ran {
		return nil
	}
	return all
}

// treeDigests asks the loop for the newest digests, oldest first.
func (s *Server) treeDigests() []report.TreeDigest {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all []report.TreeDigest
	ran := s.onLoop(ctx, func(s *loop) {
		for z, sum := range s.digests.All {
			all = append(all, report.TreeDigest{Zxid: int64(z), Digest: sum})
		}
	})
	if !ran {
		return nil
	}
	slices.SortFunc(all, func(a, b report.TreeDigest) int { return cmp.Compare(a.Zxid, b.Zxid) })
	return all[max(0, len(all)-digestsReported):]
}

// digestsReported is the number of digests that the monitoring command "hash" reports.
const digestsReported = 128

// learnerQueues returns the unsent bytes of each synchronized learner.
func (s *Server) learnerQueues() map[int64]int {
	queues := make(map[int64]int)
	for _, id := range s.stats.SyncedLearners() {
		queues[int64(id)] = s.peers.Link(id).QueuedBytes()
	}
	return queues
}

// ResetConnectionStats implements report.Server.
func (s *Server) ResetConnectionStats() { s.front.openConns.resetEach() }

// NoteRefusedLogin implements report.Server.
func (s *Server) NoteRefusedLogin(remote string, why error) {
	s.stats.AuthFailures.Add(1)
	s.log.Warn("login refused", "remote", remote, "err", why)
}

// Reports returns the server's AdminServer and metrics.
func (s *Server) Reports() *report.Reporter { return s.front.reports }
