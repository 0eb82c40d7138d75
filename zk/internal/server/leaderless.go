package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// An ensemble without a leader usually needs an operator. This file explains what is missing, in the log and in Health,
// from what the peers have announced about their data and their configuration (peer.Info).
//
// Times are durations since the server's start.

// noLeaderLogTicks is how many ticks a server looks for a leader before Health says what may be wrong. The log also
// waits for retry.LastingAfter, since an election on a slow disk takes many ticks. It repeats the same message after
// noLeaderLogInterval.
const (
	noLeaderLogTicks    = 5
	noLeaderLogInterval = time.Minute
)

// A newly started server delays an election for voters that it has not heard from, since they may have the best log. A
// node's server waits as long as its broker does by default: if it decided sooner, a late node would be refused for its
// diverged history, and its broker could not bring the best logs either.
const (
	startWait     = 3 * time.Second
	nodeStartWait = 10 * time.Second
)

// voterWait returns how long this server waits for missing voters at its start.
func (s *loop) voterWait() time.Duration {
	if s.cfg.InNode {
		return nodeStartWait
	}
	return startWait
}

// logAwaitedVoters logs that an election waits for voters.
func (s *loop) logAwaitedVoters() {
	awaited := s.zab.Awaited()
	if len(awaited) > 0 && len(s.awaited) == 0 {
		s.log.Info("this server has just started, and waits for all voters before it helps to elect a leader", "missing", awaited, "at most", s.voterWait())
	}
	s.awaited = awaited
}

// synchronizationLogDelay is how long the log waits for a leader to synchronize a quorum. Healthy servers
// need about twenty syncs in a row for that at their first start.
const synchronizationLogDelay = 3 * retry.LastingAfter

// reportNoLeader reports why there is no leader, in the log and to Health.
func (s *loop) reportNoLeader(now time.Duration) {
	firstTick := s.lookingSince == 0 // until now the server has been opening its directory
	if firstTick || s.role.State != zab.Looking {
		s.lookingSince = now // stops advancing when an election begins
	}

	// A server that has stepped aside refuses clients because of its disk, which is reported elsewhere.
	if s.hasLeader() || s.front.steppedAside.isSet() || now-s.leaderLostAt < noLeaderLogTicks*s.cfg.TickTime {
		s.noLeaderReason.Store(nil)
		return
	}
	why := s.whyNoLeader()
	old := s.noLeaderReason.Swap(&why)
	reasonChanged := old == nil || *old != why
	if !s.noLeaderLogDue(now, reasonChanged) {
		return
	}

	log := s.log
	if err := s.missingPeerErrs(); err != nil {
		log = log.With("err", err)
	}
	log.Warn("no leader yet: "+why, "directory", s.cfg.DataDir, "cure", "see "+servercfg.NoLeaderPage)
	s.noLeaderLoggedAt = now
}

// noLeaderLogDue reports whether the lack of a leader has lasted long enough to be logged, or to be logged again.
func (s *loop) noLeaderLogDue(now time.Duration, reasonChanged bool) bool {
	longElection := now-max(s.leaderLostAt, s.lookingSince) >= retry.LastingAfter
	longOutage := now-s.leaderLostAt >= synchronizationLogDelay
	if !longElection && !longOutage {
		return false
	}

	firstOfOutage := s.noLeaderLoggedAt <= s.leaderLostAt
	sinceLogged := now - s.noLeaderLoggedAt
	newReasonDue := reasonChanged && sinceLogged > noLeaderLogTicks*s.cfg.TickTime
	return firstOfOutage || newReasonDue || sinceLogged > noLeaderLogInterval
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

// peerFindings groups the other servers by what may keep them from electing a leader. The lists hold text for people.
type peerFindings struct {
	foreign        []string // belong to another ensemble
	refusing       []string // run, but do not accept this server, or are not accepted by it
	missing        []string // are not connected
	notDialing     []string // accept this server's connection, but open none to it
	unreachable    []string // have a connection to this server, which cannot open one to them
	otherConfig    []string // were started with other voters
	withoutData    []string // are voters with no history, or an incomplete one
	withSharedData int      // how many voters have data for which they may not have been the only voter
}

func (s *loop) classifyPeers() (found peerFindings) {
	for _, spec := range s.expectedServers() {
		if spec.ID == s.cfg.ID {
			continue
		}
		id := zab.ServerID(spec.ID)
		if foreign := s.peers.Foreign(id); foreign != nil {
			found.foreign = append(found.foreign, foreign.Reason)
			continue
		}

		link := s.peers.Link(id)
		info := s.peerInfos[id]
		switch refusal := link.Refusal(); {
		case refusal != nil:
			found.refusing = append(found.refusing, fmt.Sprintf("server %d (%s) runs, but %v", spec.ID, link.Describe(), refusal))
		case !link.IsConnected() && !s.peers.Hears(id):
			found.missing = append(found.missing, fmt.Sprintf("%d (%s)", spec.ID, link.Describe()))
		case !s.peers.Hears(id):
			found.notDialing = append(found.notDialing, fmt.Sprint(spec.ID))
		case !link.IsConnected():
			found.unreachable = append(found.unreachable, fmt.Sprintf("%d (%s)", spec.ID, link.Describe()))
		case info != nil && info.VotersHash != s.peers.Info().VotersHash:
			found.otherConfig = append(found.otherConfig, fmt.Sprint(spec.ID))
		}
		if info == nil || spec.Observer {
			continue
		}
		switch {
		case info.Has(peer.InfoEmpty) || info.Has(peer.InfoPartial):
			found.withoutData = append(found.withoutData, fmt.Sprint(spec.ID))
		case !info.HoldsAll(spec.ID): // it may lack writes that other voters have acknowledged
			found.withSharedData++
		}
	}
	return found
}

// whyNoLeader describes what is missing. It names a remedy that gives up data only if no wait can help.
func (s *loop) whyNoLeader() string {
	if s.role.Established { // a quorum has synchronized with the leader
		return fmt.Sprintf("server %d is elected but commits nothing, so a disk of its quorum may hang", s.role.Leader)
	}

	var why []string
	say := func(format string, args ...any) { why = append(why, fmt.Sprintf(format, args...)) }
	peers := s.classifyPeers()

	if s.members.Relocation.Load() == membership.Confined {
		say("addresses have changed, so this server waits for a majority that was started with the same new list, or for the others to take its address")
	}
	if len(peers.foreign) > 0 {
		say("%s: %s", strings.Join(peers.foreign, "; "), peer.ForeignRemedy)
	}
	why = append(why, peers.refusing...)
	if len(peers.notDialing) > 0 {
		say("server %s runs, but does not reach this server at %s: check that name, the address that this server listens at, and the firewall",
			strings.Join(peers.notDialing, ", "), s.members.OwnPeerAddress(s.cfg.ID))
	}
	if len(peers.unreachable) > 0 {
		say("server %s runs, but this server cannot reach it there", strings.Join(peers.unreachable, ", "))
	}
	if len(peers.missing) > 0 {
		say("not heard of yet: server %s, which must run and have this server in its configuration", strings.Join(peers.missing, ", "))
	}
	if len(peers.otherConfig) > 0 {
		say("server %s was started with other servers in its configuration than this one", strings.Join(peers.otherConfig, ", "))
	}

	if lack := s.describeLackOfData(&peers); lack != "" {
		why = append(why, lack)
	}
	if len(why) == 0 {
		return "the servers have not agreed on a leader"
	}
	return strings.Join(why, "; ")
}

// describeLackOfData says which servers must not vote, or returns "". A voter that has lost its data may have
// acknowledged writes that it no longer has, so it gets a copy before it votes again.
func (s *loop) describeLackOfData(peers *peerFindings) string {
	own := s.peers.Info()
	lacksData := own.Has(peer.InfoEmpty | peer.InfoPartial)
	withoutData := strings.Join(peers.withoutData, ", ")
	switch damaged := s.underRepair(); {
	case len(damaged) > 0:
		text := "server " + strings.Join(damaged, ", ") + " found damaged files, and votes again when a leader that is elected without it has given it a copy"
		if s.hasLostMajority() {
			text += ". " + datadir.MajorityRemedy
		}
		return text
	case !lacksData && s.hasLostMajority():
		command := "vivarium zk -survivor"
		if s.cfg.InNode {
			command = "vivarium node … -survivor"
		}
		return fmt.Sprintf("server %s has lost its data, and the rest are not a majority. If those disks are gone for good, %s (zk.Recover) "+
			"continues without the writes that only those disks had", withoutData, command)
	case !lacksData && withoutData != "":
		return fmt.Sprintf("server %s has no data or incomplete data, and gets a copy when the other servers are up", withoutData)
	case lacksData && !s.zab.Status().Voter && peers.withSharedData > 0:
		return "this server has no data or incomplete data, and may have voted before: it copies its state from the other servers before it votes again; " +
			"they are not a majority without it"
	case own.Has(peer.InfoEmpty) && !s.zab.Status().Voter:
		return "this server has no data: it copies the other servers' data, or, if all servers are up and none has data, a new ensemble begins"
	}
	return ""
}

// hasLostMajority reports whether so many of the history's voters have lost their data that the rest can elect nobody.
func (s *loop) hasLostMajority() bool {
	voters := s.voters
	if !s.votersKnown { // the list was damaged, or an earlier release has kept none
		for _, spec := range s.expectedServers() {
			if !spec.Observer {
				voters = append(voters, zab.ServerID(spec.ID))
			}
		}
	}
	lost := 0
	for _, id := range voters {
		info := s.peerInfos[id]
		if int64(id) == s.cfg.ID {
			info = s.peers.Info()
		}
		if info != nil && info.Has(peer.InfoEmpty|peer.InfoPartial) {
			lost++
		}
	}
	return lost > 0 && 2*lost >= len(voters)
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
		info := s.peerInfos[zab.ServerID(spec.ID)]
		peerRepairing := info != nil && info.Has(peer.InfoRepairing)
		selfRepairing := spec.ID == s.cfg.ID && s.repairing.Load()
		if peerRepairing || selfRepairing {
			ids = append(ids, fmt.Sprint(spec.ID))
		}
	}
	return ids
}
