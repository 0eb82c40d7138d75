package zab

import (
	"errors"
	"fmt"
)

// The configuration is part of the replicated history, so servers may disagree about it during a change. To keep
// quorums intersecting, a decision needs a quorum of both configurations until the new one is known to be committed.
//  1. ProposeMembership appends the new configuration, which is pending and blocks other proposals.
//  2. Quorums of both configurations commit it, and updateQuorums drops the old one.
//  3. The caller proposes one more entry (see Unproven). Since step 1 blocks proposals until the commit, any server
//     that has an entry after a configuration knows that the configuration is committed.
//
// Peer.configs lists the history's configurations, oldest first, each as an electorate: its voters and its quorum rule.
// From these, updateQuorums picks Peer.electorates, the ones that count now. If entry 7 replaces A by B:
//
//	the history ends at   told that 7 is committed   electorates   pendingConfigPos
//	7                     no                         A, B          7
//	7                     yes                        B             0
//	8                     either                     B             0
//
// "Configurations" in doc.go has the full argument.

// Errors of ProposeMembership.
var (
	// ErrReconfig is returned by Propose and ProposeMembership while a configuration is proposed and not yet known to
	// be committed. Retry after the next commit.
	ErrReconfig = errors.New("zab: a reconfiguration is in progress")
	// ErrNoQuorum is returned by CheckMembership and ProposeMembership if no quorum of the new configuration is
	// synchronized with this leader.
	ErrNoQuorum = errors.New("zab: no quorum of the new configuration is synchronized")
)

// configAt is a configuration with its position in the history. Peer.configs[0] is the one in force at the start of the
// window, which is the part of the history in memory.
type configAt struct {
	pos        uint64 // of its entry; positions count the history's entries
	electorate *electorate
}

// Memberships holds the configurations whose quorums are required. Pending is nil unless the history has a
// configuration that is not yet known to be committed.
type Memberships struct{ Active, Pending *Membership }

// Memberships returns the configurations that count.
func (p *Peer) Memberships() Memberships {
	ms := Memberships{Active: p.electorates[0].membership}
	if len(p.electorates) > 1 {
		ms.Pending = p.electorates[1].membership
	}
	return ms
}

// electorateOf returns the electorate of m. It names each voter by an index (at): the constant self, or a place in
// Peer.others, the list of contacts. A voter that is not yet a contact becomes one.
func (p *Peer) electorateOf(m *Membership) *electorate {
	return newElectorate(m, func(id ServerID) int {
		if id == p.cfg.ID {
			return self
		}
		if i := p.contactIndex(id); i >= 0 {
			return i
		}
		return p.newContact(id) // members are exempt from contactsMax
	})
}

// resetConfigs sets the configuration at the window's start to m, or to Config.Initial if m is nil.
func (p *Peer) resetConfigs(m *Membership) {
	if m == nil {
		m = &p.cfg.Initial
	}
	p.configs = append(p.configs[:0], configAt{pos: p.window.start, electorate: p.electorateOf(m)})
	p.updateQuorums()
}

// noteConfigs records the configurations among es, which were just appended after pos.
func (p *Peer) noteConfigs(pos uint64, es []Entry) {
	if p.cfg.Membership == nil {
		return
	}
	for i := range es {
		m := p.cfg.Membership(es[i].Zxid, es[i].Data) // the caller's decoder; nil for an ordinary entry
		if m == nil || m.Validate() != nil {
			continue
		}
		p.configs = append(p.configs, configAt{pos: pos + uint64(i) + 1, electorate: p.electorateOf(m)})
		p.updateQuorums()
	}
	if len(p.electorates) > 1 {
		p.updateQuorums() // an ordinary entry in es may now follow the pending configuration
	}
}

// truncateAfter removes all entries after pos.
func (p *Peer) truncateAfter(pos uint64) {
	p.window.truncateAfter(pos)
	if len(p.configs) <= 1 {
		return
	}
	n := len(p.configs)
	for n > 1 && p.configs[n-1].pos > pos {
		n--
	}
	p.configs = p.configs[:n]
	p.updateQuorums() // even if all configurations stay, the entry that proved the last one's commit may be gone
}

// updateQuorums decides which configurations count. The latest counts alone if it is known to be committed: either this
// peer was told so, or an entry follows it. Otherwise the previous configuration counts too.
func (p *Peer) updateQuorums() {
	// Of the configurations before the window, only the latest matters.
	for len(p.configs) > 1 && p.configs[1].pos <= p.window.start {
		p.configs = p.configs[:copy(p.configs, p.configs[1:])]
	}

	n := len(p.configs)
	last := p.configs[n-1]
	p.electorates = p.electorates[:0]
	p.pendingConfigPos = 0
	isLastEntry := p.window.end() == last.pos
	toldOfCommit := p.committedPos >= last.pos || p.provenConfigVersion == last.electorate.membership.Version
	unproven := isLastEntry && !toldOfCommit // to this server; the method Unproven is about later leaders
	if n > 1 && unproven {
		p.electorates = append(p.electorates, p.configs[n-2].electorate)
		p.pendingConfigPos = last.pos
	}
	p.electorates = append(p.electorates, last.electorate)
	p.isQuorumAlone = p.isQuorum(func(at int) bool { return at == self })
	p.removedFromVoters = len(p.electorates) == 1 && !last.electorate.includesSelf
	p.membershipsChanged = p.membershipsChanged || p.reportedMemberships != p.Memberships()
}

// noteConfigCommitted records another server's report that the configuration of this version is committed. Such a
// report is needed because the entry of step 3 may be only on a server that has lost its vote. It returns true if that
// configuration was pending here.
func (p *Peer) noteConfigCommitted(version Zxid) bool {
	if p.pendingConfigPos == 0 || version != p.electorates[1].membership.Version {
		return false
	}
	p.provenConfigVersion = version
	p.updateQuorums()
	return true
}

// isQuorum reports whether the servers that satisfy has form a quorum of every configuration that counts.
func (p *Peer) isQuorum(has func(at int) bool) bool {
	for _, e := range p.electorates {
		if !e.quorum(has) {
			return false
		}
	}
	return true
}

// quorumValue returns the greatest value that a quorum of every configuration that counts has reached.
func (p *Peer) quorumValue(value func(at int) uint64) uint64 {
	v := p.electorates[0].quorumValue(value)
	if len(p.electorates) > 1 {
		v = min(v, p.electorates[1].quorumValue(value))
	}
	return v
}

// isVotingMember reports whether this server may vote, and is a voter in the active or the pending configuration.
func (p *Peer) isVotingMember() bool {
	if !p.mayVote() {
		return false
	}
	for _, e := range p.electorates {
		if e.includesSelf {
			return true
		}
	}
	return false
}

// isVoterAt reports whether contact i is a voter in the active or the pending configuration.
func (p *Peer) isVoterAt(i int) bool {
	for _, e := range p.electorates {
		for _, v := range e.voters {
			if v.at == i {
				return true
			}
		}
	}
	return false
}

// Quorum reports whether the servers that satisfy has form a quorum of every configuration that counts.
func (p *Peer) Quorum(has func(id ServerID) bool) bool {
	return p.isQuorum(func(at int) bool {
		if at == self {
			return has(p.cfg.ID)
		}
		return has(p.others[at].id)
	})
}

// Votes reports whether another server is a voter in the active or the pending configuration.
func (p *Peer) Votes(id ServerID) bool {
	i := p.contactIndex(id)
	return i >= 0 && p.isVoterAt(i)
}

// CheckMembership returns nil if this peer could propose m now. Otherwise it returns ErrNotLeader, ErrReconfig,
// ErrNoQuorum, or an error that wraps ErrConfig.
func (p *Peer) CheckMembership(m *Membership) error {
	switch {
	case p.state != Leading || !p.established:
		return ErrNotLeader
	case p.pendingConfigPos != 0 || p.leading.steppingDown:
		return ErrReconfig
	}
	if err := m.Validate(); err != nil {
		return err
	}
	e := p.electorateOf(m)
	if !e.quorum(func(at int) bool { return at == self || p.leading.learners[at].phase == learnerSynced }) {
		return ErrNoQuorum
	}
	return nil
}

// ProposeMembership proposes an entry that Config.Membership recognizes as a configuration. Committing it takes quorums
// of both the old and the new configuration, and nothing else can be proposed until then. A leader without a vote in
// the new one then accepts one more proposal, delivers it and steps down; see Unproven. The errors are those of
// CheckMembership and Propose.
func (p *Peer) ProposeMembership(data []byte) (Zxid, error) {
	m := p.cfg.Membership(p.NextZxid(), data)
	if m == nil {
		return 0, fmt.Errorf("%w: the proposal's data is not a membership", ErrConfig)
	}
	if err := p.CheckMembership(m); err != nil {
		return 0, err
	}
	z, err := p.Propose(data)
	if err != nil {
		return 0, err
	}
	p.configs = append(p.configs, configAt{pos: p.window.end(), electorate: p.electorateOf(m)})
	p.updateQuorums()
	return z, nil
}

// Unproven reports whether an established leader's history ends in a committed configuration. This leader knows of the
// commit, but a later one could not tell, and would need a quorum of the old configuration too. So the caller should
// propose an entry, even an empty one, and respond to the client that asked for the change once that is committed.
func (p *Peer) Unproven() bool {
	if p.state != Leading || !p.established || p.pendingConfigPos != 0 {
		return false
	}
	v := p.electorates[0].membership.Version // the zxid of its entry; 0 for Config.Initial, which has none
	return v != 0 && v == p.window.lastZxid()
}
