package server

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Every server follows the ensemble's configuration, and keeps links to the servers in it. Up to three configurations
// name addresses: the active one, a pending one that is proposed but not committed, and a newer one that a peer has
// reported to a server without a leader. reconfig.go has the leader's side.

// onMemberships records the active and pending configurations, and connects to all their members.
func (s *loop) onMemberships(ms *zab.Memberships) {
	if active, flawed := s.parseMembership(ms.Active); active != nil {
		s.members.Active.Store(active)
		s.pendingConfig = nil
		s.configFlawed = flawed
		s.log.Info("configuration", "version", fmt.Sprintf("%x", active.Version), "servers", len(active.Servers))
		if s.cfg.OnMembership != nil {
			s.cfg.OnMembership(membership.Membership{Servers: slices.Clone(active.Servers), Version: active.Version})
		}
	}
	if pending, _ := s.parseMembership(ms.Pending); pending != nil {
		s.pendingConfig = pending
	}

	s.updateRelocation() // compares the configuration with the addresses that the server was started with
	s.connectMembers()
	s.publishStatus()
	s.announceInfo()
}

// parseMembership returns a configuration of the protocol with its addresses, or nil if z is nil or malformed. flawed
// reports that Apache's parser would refuse the stored text, or that a client address in it leads nowhere. A leader
// then proposes a corrected text.
func (s *loop) parseMembership(z *zab.Membership) (_ *membership.Membership, flawed bool) {
	if z == nil {
		return nil, false
	}
	if z.Version == 0 { // the history has no configuration yet
		return new(*s.members.Initial.Load()), false
	}
	m, err := membership.ParseMembership(z.Spec)
	if err != nil {
		s.log.Error("configuration not understood", "err", err)
		return nil, false
	}
	flawed = m.LacksElectionPorts() || slices.ContainsFunc(m.Servers, membership.HasWildcardClient)
	m.ResolveWildcards(s.members.Initial.Load())
	return &m, flawed
}

// updateAddressSources records the servers' addresses. The newest configuration decides, committed or not, unless the
// server is confined: started at a new address, it may dial only the addresses that it was given.
func (s *loop) updateAddressSources() []*membership.Membership {
	newestFirst := []*membership.Membership{s.members.Active.Load()}
	for _, m := range []*membership.Membership{s.pendingConfig, s.reportedConfig} {
		if m != nil && m.Version > newestFirst[0].Version {
			newestFirst = slices.Insert(newestFirst, 0, m)
		}
	}
	if s.members.Relocation.Load() == membership.Confined {
		newestFirst = []*membership.Membership{s.members.AddressBook.Load()}
	}
	s.members.AddressSources.Store(&newestFirst)
	return newestFirst
}

// connectMembers opens links to all servers whose addresses are known.
func (s *loop) connectMembers() {
	newestFirst := s.updateAddressSources()
	if s.members.Relocation.Load() == membership.Confined {
		s.peers.DisconnectExcept(newestFirst[0])
	}
	for _, m := range newestFirst {
		for _, spec := range m.Servers {
			newest, _ := s.members.Member(spec.ID) // spec itself may have an outdated address
			const isMember = true
			s.peers.Connect(newest, isMember)
		}
	}
	s.Listeners.FollowMembership()
}

// sendMembers sends the current addresses to a looking server that has an older configuration. That server may not know
// where the leader is now.
func (s *loop) sendMembers(m *zab.Message) {
	if m.Type != zab.MsgNotification || m.State != zab.Looking {
		return
	}
	if active := s.members.Active.Load(); int64(m.Commit) < active.Version { // in a notification, Commit is the configuration's version
		s.peers.SendWork(m.From, &peer.Work{Kind: peer.WorkMembers, Data: []byte(active.String())})
	}
}

// onMembers takes newer server addresses from a voter. It uses them only for dialing, since the history (the
// replicated log) alone decides who is a member. A server with an established leader ignores them.
func (s *loop) onMembers(from zab.ServerID, w *peer.Work) {
	if !s.cfg.ReconfigEnabled || s.role.Established || !s.zab.Votes(from) {
		return
	}
	m, err := membership.ParseMembership(string(w.Data))
	alreadyTold := s.reportedConfig != nil && m.Version <= s.reportedConfig.Version
	if err != nil || m.Version <= s.members.Active.Load().Version || alreadyTold {
		return
	}
	m.ResolveWildcards(s.members.Initial.Load())
	s.reportedConfig = &m
	s.connectMembers()
}

// warnOfIgnoredConfig warns if the server was reconfigured earlier but now has reconfiguration disabled, and so follows
// its file again. If the other servers do not, the ensemble splits in two.
func (s *loop) warnOfIgnoredConfig(rec *zab.Recovered) {
	n, _ := s.tree.Load().Lookup(tree.ConfigPath)
	var stored *zab.Membership
	if n.Exists() {
		stored = membership.FromZnode(n.Data())
	}
	for _, e := range rec.Entries {
		if m := membership.FromEntry(e.Zxid, e.Data); m != nil {
			stored = m
		}
	}
	if stored == nil {
		return
	}
	file := membership.Membership{Servers: slices.SortedFunc(slices.Values(s.cfg.Servers), func(a, b membership.ServerSpec) int { return cmp.Compare(a.ID, b.ID) })}
	if !slices.Equal(stored.Members, file.Zab().Members) {
		s.log.Warn("INCONSISTENT: the stored configuration lists other servers than this server was started with, and is ignored without ReconfigEnabled (reconfigEnabled): "+
			"servers that use the stored configuration would form another ensemble", "started with", file.String(), "history", stored.Spec)
	}
}

// initialMembership returns the configuration at the start of the history. A server that joined later has no vote in
// it, and gets one by a reconfiguration.
func (s *loop) initialMembership(rec *zab.Recovered) membership.Membership {
	// A server may vote if its disk has the voter mark, which says that it has lost nothing that it acknowledged.
	// A founder of a new ensemble (Bootstrap) and a server that joins a single one (Newcomer) had nothing to lose,
	// unless they have set damaged files aside (Repairing).
	needsNoMark := (rec.Bootstrap || rec.Newcomer) && !rec.Repairing
	lacksVote := !rec.HasVoterMark && !needsNoMark

	m := membership.Membership{}
	for _, spec := range s.cfg.Servers {
		if spec.ID == s.cfg.ID && s.cfg.ReconfigEnabled && lacksVote {
			spec.Observer = true
		}
		m.Servers = append(m.Servers, spec)
	}
	m.AssignElectionPorts()
	return m
}
