package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/stats"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Read-only mode: a server that has lost its quorum keeps serving reads to clients that allow it
// (ClientConfig.ReadOnly). Its tree is a prefix of the history, so a client sees no zxid twice. Writes fail with code
// -119. Its sessions are not replicated and end with their connection. When the server has a leader again it closes
// them, as Apache ZooKeeper does.

// stopBarrier is the round of pings that a stopping leader waits for. Its token is 0 until then.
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

// checkReadOnly opens or closes the gate for clients that only read. It opens when there has been no leader for a tick.
func (s *loop) checkReadOnly(now time.Duration) {
	open := s.cfg.ReadOnlyMode && !s.role.Established && !s.repairing.Load() && now-s.leaderLostAt >= s.cfg.TickTime
	if open == s.front.readOnly.isOpen() {
		return
	}
	s.front.publishMu.Lock() // nobody registers meanwhile
	s.front.readOnly.set(open)
	conns := s.front.clientList()
	s.front.publishMu.Unlock()
	s.log.Info("read-only mode", "on", open)
	for _, c := range conns {
		if c.readOnly && !open {
			c.close(errReadOnlyEnds)
		}
	}
	s.publishStatus()
}

// checkServing opens the gate for clients when this server can serve all their requests.
func (s *loop) checkServing() {
	hasSecret := s.front.serving.isOpen() || s.tree.Load().Property(identity.SecretProperty) != nil // a server keeps its tree while it serves
	s.front.serving.set(s.hasLeader() && hasSecret && s.members.Relocation.Load() != membership.Confined)
}

// dropClientsIfLeaderless closes clients' connections when there has been no leader for a
// third of their timeout: another server may have one (R7).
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

// noLeaderLogTicks is how many ticks a server looks for a leader before Health says what may be wrong. The log also
// waits for retry.LastingAfter, since an election on a slow disk takes many ticks. It repeats the same message after
// noLeaderLogInterval.
const (
	noLeaderLogTicks    = 5
	noLeaderLogInterval = time.Minute
)

// publishStatus updates the status that other goroutines read.
func (s *loop) publishStatus() {
	st := &stats.ServerStatus{ID: s.cfg.ID, State: "looking", Leader: int64(s.role.Leader), Epoch: s.role.Epoch, MovedAt: int64(s.identity.MovedAt())}
	switch {
	case s.front.readOnly.isOpen():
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

// reportNoLeader reports why there is no leader, in the log and to Health.
func (s *loop) reportNoLeader(now time.Duration) {
	if s.role.Established || s.front.steppedAside.isOpen() || now-s.leaderLostAt < noLeaderLogTicks*s.cfg.TickTime {
		s.noLeaderReason.Store(nil)
		return
	}
	why := s.whyNoLeader()
	old := s.noLeaderReason.Swap(&why)
	if now-s.leaderLostAt < retry.LastingAfter {
		return
	}

	first := s.noLeaderLoggedAt <= s.leaderLostAt
	sinceLogged := now - s.noLeaderLoggedAt
	newReason := (old == nil || *old != why) && sinceLogged > noLeaderLogTicks*s.cfg.TickTime
	if first || newReason || sinceLogged > noLeaderLogInterval {
		log := s.log
		if err := s.missingPeerErrs(); err != nil {
			log = log.With("err", err)
		}
		log.Warn("no leader yet: "+why, "directory", s.cfg.DataDir,
			"cure", "start the servers that are down, give all the same list of servers, and let them reach each other's peer ports")
		s.noLeaderLoggedAt = now
	}
}

// missingPeerErrs returns why the servers that have not been heard of cannot be reached.
func (s *loop) missingPeerErrs() error {
	var errs []error
	for _, spec := range s.expectedServers() {
		id := zab.ServerID(spec.ID)
		if _, heard := s.peerInfos[id]; !heard && spec.ID != s.cfg.ID {
			errs = append(errs, s.peers.Link(id).LastErr())
		}
	}
	return errors.Join(errs...)
}

// whyNoLeader describes what is missing and, where only an operator can decide, the remedies.
func (s *loop) whyNoLeader() string {
	var why []string
	say := func(format string, args ...any) { why = append(why, fmt.Sprintf(format, args...)) }
	own := s.peers.Info()

	var missing, withoutData, otherConfig, foreign []string
	holders := 0 // peers with data that other servers may have voted on too
	for _, spec := range s.expectedServers() {
		id := zab.ServerID(spec.ID)
		if spec.ID == s.cfg.ID {
			continue
		}
		info, there := s.peerInfos[id]
		if text, is := s.peers.Foreign(id); is {
			foreign = append(foreign, text)
			continue
		}
		switch {
		case !there:
			missing = append(missing, fmt.Sprintf("%d (%s)", spec.ID, s.peers.Link(id).Describe()))
		case info != nil && info.VotersHash != own.VotersHash:
			otherConfig = append(otherConfig, fmt.Sprint(spec.ID))
		}
		switch {
		case info == nil || spec.Observer:
		case info.Has(peer.InfoEmpty) || info.Has(peer.InfoPartial):
			withoutData = append(withoutData, fmt.Sprint(spec.ID))
		case !info.HoldsAll(spec.ID):
			holders++
		}
	}

	if s.members.Relocation.Load() == membership.Confined {
		say("addresses have changed, so this server waits for a majority that was started with the same new list, or for the others to take its address")
	}
	if len(foreign) > 0 {
		say("%s: %s", strings.Join(foreign, "; "), peer.ForeignRemedy)
	}
	if len(missing) > 0 {
		say("not heard of yet: server %s, which must run and have this server in its configuration", strings.Join(missing, ", "))
	}
	if len(otherConfig) > 0 {
		say("server %s was started with other servers in its configuration than this one", strings.Join(otherConfig, ", "))
	}

	lacksData := own.Has(peer.InfoEmpty) || own.Has(peer.InfoPartial)
	switch damaged := s.underRepair(); {
	case len(damaged) > 0:
		say("server %s found damaged files, and votes again when a leader that is elected without it has given it a copy. %s", strings.Join(damaged, ", "), datadir.MajorityRemedy)
	case !lacksData && len(withoutData) > 0:
		say("server %s has no data, or not all yet, and may have had a vote in what this server holds. If its disk is lost for good, and this server has the newest of what is left, "+
			"stop this server, make what it holds the whole truth by vivarium zk -survivor (zk.Recover), and start it again", strings.Join(withoutData, ", "))
	case lacksData && !s.zab.Status().Voter && holders > 0:
		say("this server has no data, or not all yet, and may have had a vote: it gets its state from the others before it votes again; they are no majority without it")
	case own.Has(peer.InfoEmpty) && !s.zab.Status().Voter:
		say("this server has no data: either the others give it theirs, or the ensemble begins as soon as all of its servers are there and none has any. " +
			"Only if those that are missing have no data either may a majority begin without them: each of its servers then is started once with -new (Config.Bootstrap)")
	}
	if len(why) == 0 {
		return "the servers have not agreed upon one"
	}
	return strings.Join(why, "; ")
}

// expectedServers returns the servers that this one was started with, and the voters that only the history names.
func (s *loop) expectedServers() []membership.ServerSpec {
	all := membership.Membership{Servers: slices.Clone(s.cfg.Servers)}
	for _, spec := range s.members.Active.Load().Servers {
		if _, listed := all.Member(spec.ID); !listed && !spec.Observer {
			all.Servers = append(all.Servers, spec)
		}
	}
	return all.Servers
}

// underRepair lists the servers that are known to be under repair.
func (s *loop) underRepair() (ids []string) {
	for _, spec := range s.cfg.Servers {
		selfRepairing := func() bool { return spec.ID == s.cfg.ID && s.repairing.Load() }
		if info := s.peerInfos[zab.ServerID(spec.ID)]; (info != nil && info.Has(peer.InfoRepairing)) || selfRepairing() {
			ids = append(ids, fmt.Sprint(spec.ID))
		}
	}
	return ids
}
