package server

import (
	"cmp"
	"context"
	"log/slog"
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
	out := s.quickStats()
	out.Quotas = s.stats.QuotaStats(s.tree.Load())
	out.DiskFreeBytes = s.disk.space.Free(s.cfg.FS, s.cfg.DataDir, s.cfg.DataLogDir)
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

// sessionExpiries reads the leader's session table. It returns false if this server does not lead.
func (s *Server) sessionExpiries() (report.Expiries, bool) {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all report.Expiries
	asked := s.onLoop(ctx, func(s *loop) {
		if s.lead == nil {
			return
		}
		all = make(report.Expiries)
		for _, e := range s.lead.sessions.Sessions() {
			at := s.started.Add(time.Duration(e.Deadline) * time.Millisecond).Round(time.Millisecond)
			all[at] = append(all[at], e.ID)
		}
	})
	if !asked {
		return nil, false
	}
	return all, all != nil
}

// treeDigests asks the loop for the newest digests, oldest first.
func (s *Server) treeDigests() []report.TreeDigest {
	ctx, cancel := context.WithTimeout(s.ctx, commandTimeout)
	defer cancel()
	var all []report.TreeDigest
	asked := s.onLoop(ctx, func(s *loop) {
		for z, sum := range s.digests.All {
			all = append(all, report.TreeDigest{Zxid: int64(z), Digest: sum})
		}
	})
	if !asked {
		return nil
	}
	slices.SortFunc(all, func(a, b report.TreeDigest) int { return cmp.Compare(a.Zxid, b.Zxid) })
	return all[max(0, len(all)-digestsReported):]
}

// digestsReported is the number of digests that the monitoring command "hash" reports.
const digestsReported = 128

// reportSource gives the reports access to the server's parts.
func (s *Server) reportSource() report.Source {
	return report.Source{
		Config: &s.cfg, Log: s.log, Clock: s.wallClock,

		Status: s.Status, Err: s.Err, DiskProblem: s.diskProblem, SteppedAside: s.front.steppedAside.isOpen,
		Stats: s.Stats, QuickStats: s.quickStats, ResetStats: s.ResetStats,

		Membership: s.members.Active.Load, SyncedLearners: s.stats.SyncedLearners,
		QueuedBytes: func(id zab.ServerID) int { return s.peers.Link(id).QueuedBytes() },

		Addrs: s.Listeners.Addrs, Connections: s.front.openConns.infos, ResetConnections: s.front.openConns.resetEach, Watches: s.front.watching,
		LoginRefused: func(remote string, why error) {
			s.stats.AuthFailures.Add(1)
			s.log.Log(s.ctx, s.front.anonymousLevel(slog.LevelWarn), "login refused", "remote", remote, "err", why)
		},

		Tree: s.tree.Load, Expiries: s.sessionExpiries, Digests: s.treeDigests, WriteSnapshot: s.WriteSnapshot,
	}
}

// Reports returns the server's AdminServer and metrics.
func (s *Server) Reports() *report.Reporter { return s.front.reports }
