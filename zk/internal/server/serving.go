package server

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// This file follows the server's role, and decides from it which clients are served. A role is Established once a
// quorum, and this server, are synchronized with the leader.
//
//   - With an established role, checkServing sets front.serving, for which new connections wait.
//   - Without one, dropClientsIfLeaderless soon sends the clients to other servers. If read-only mode is configured,
//     checkReadOnly sets front.readOnly, which admits the clients that allow it (ClientConfig.ReadOnly).
//   - A leader that stops first lets its followers receive the last commits (awaitCommitsReceived).

// onRole handles a change of this server's role.
func (s *loop) onRole(r *zab.Role) {
	if r.Established && s.refuseFirstRoleIfForked() {
		return
	}
	was := s.role
	s.role = *r
	s.hasHadRole = s.hasHadRole || r.Established
	s.log.Info("role", "state", r.State.String(), "leader", r.Leader, "epoch", r.Epoch, "established", r.Established)
	if r.State == zab.Failed {
		switch divergence := s.recoverableDivergence(r.Err); {
		case divergence != nil:
			s.diverged = divergence // startOverIfDiverged gives up the history that differs from the leader's
		case s.isRepairable(r.Err):
			s.damageToRepair = r.Err // repairIfDue replaces the damaged files
		default:
			s.fail(datadir.ExplainDamage(&s.cfg, r.Err))
			return
		}
	}

	s.stats.OnRole(&was, r, time.Since(s.started))
	if was.Established {
		s.leaderLostAt = time.Since(s.started)
	}
	// Drop what belonged to the former role. becomeLeader and openFence set up the new one.
	s.lead = nil
	s.fence = fence{}    // the exchange with a leader that must precede any request to it
	s.historyReads = nil // the log may lose what was read
	if r.State != zab.Leading {
		s.digests.DropWanted() // forgets the learners that wait for a snapshot
	}
	if r.Established && r.State == zab.Leading {
		s.becomeLeader()
	}
	if r.Established && r.State == zab.Following {
		s.openFence() // asks the leader to drop this server's earlier requests that are still in flight
	}
	s.publishStatus()
	s.checkReadOnly(time.Since(s.started))
}

// checkReadOnly turns read-only mode on when there has been no leader for a tick, and off again.
//
// In that mode the server serves reads from its tree, which is a prefix of the history, and writes fail with
// NotReadOnly. Its sessions are not replicated and end with their connection. When the server has a leader again it
// closes them, as Apache ZooKeeper does.
func (s *loop) checkReadOnly(now time.Duration) {
	leaderless := !s.role.Established && now-s.leaderLostAt >= s.cfg.TickTime
	on := s.cfg.ReadOnlyMode && leaderless && !s.repairing.Load()
	if on == s.front.readOnly.isSet() {
		return
	}
	s.front.publishMu.Lock() // no connection registers between the change and the listing
	s.front.readOnly.set(on)
	conns := s.front.sessionConnsLocked()
	s.front.publishMu.Unlock()
	s.log.Info("read-only mode", "on", on)
	for _, c := range conns {
		if c.readOnly && !on {
			c.close(errReadOnlyEnds)
		}
	}
	s.publishStatus()
}

// checkServing lets clients in when this server can serve all their requests.
func (s *loop) checkServing() {
	// Session passwords are derived from a secret that the first leader writes into the tree. A server that serves
	// already has it, which saves the lookup.
	hasSecret := s.front.serving.isSet() || s.tree.Load().Property(identity.SecretProperty) != nil
	// A Confined server was started at new addresses (Config.Relocate), and may serve no client yet.
	s.front.serving.set(s.hasLeader() && hasSecret && s.members.Relocation.Load() != membership.Confined)
}

// dropClientsIfLeaderless closes clients' connections when there has been no leader for a third of their timeout:
// another server may have one (zk/DESIGN.md, "Elections").
func (s *loop) dropClientsIfLeaderless(now time.Duration) {
	if s.role.Established {
		return
	}
	conns := s.front.sessionConns()
	for _, c := range conns {
		if !c.readOnly && now-s.leaderLostAt > c.timeout/3 {
			c.close(errNoLeader)
		}
	}
}

// publishStatus updates the status that other goroutines read.
func (s *loop) publishStatus() {
	st := &stats.ServerStatus{ID: s.cfg.ID, State: "looking", Leader: int64(s.role.Leader), Epoch: s.role.Epoch, MovedAt: int64(s.identity.MovedAt())}
	switch {
	case s.front.readOnly.isSet():
		st.State = stats.ReadOnlyState
	case s.role.State == zab.Leading && s.cfg.IsStandalone():
		st.State = "standalone"
	case s.role.State == zab.Leading:
		st.State = "leader"
	case s.role.State == zab.Following:
		st.State = "follower"
		if m, ok := s.members.Active.Load().Member(s.cfg.ID); !ok || m.Observer {
			st.State = "observer"
		}
	}
	s.status.Store(st)
	s.checkServing()
}

// stopBarrier is the round of pings that a stopping leader waits for. Messages keep their order, so a follower that
// responds has received the earlier commits. token identifies the round, and is 0 until the leader begins to stop.
type stopBarrier struct {
	token  uint64
	passed chan struct{}
}

// awaitCommitsReceived has a leader wait, for a tick at most, until a quorum has received its commits. A follower that
// notices the closed connection first would ignore the last commit, and serve reads without that write.
func (s *Server) awaitCommitsReceived(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.TickTime)
	defer cancel()
	passed := make(chan struct{})
	s.onLoop(ctx, func(s *loop) {
		// Barrier starts the round of pings. It fails only if this server does not lead, and then nothing is awaited.
		if s.lead == nil || s.zab.Barrier(s.lead.barrierToken+1) != nil {
			close(passed)
			return
		}
		s.lead.barrierToken++
		s.lead.stopBarrier = stopBarrier{token: s.lead.barrierToken, passed: passed}
	})

	select {
	case <-passed:
	case <-ctx.Done():
	}
}
