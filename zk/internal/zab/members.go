package zab

import (
	"errors"
	"fmt"
)

// The configuration is part of the replicated history, so servers may disagree about it during a change. To keep
// quorums intersecting, a decision needs a quorum of both configurations until the new one is known to be committed.
//  1. ProposeMembership appends the new configuration, which is pending and blocks other proposals.
//  2. Quorums of both configurations commit it, and updateQuorums drops the old one.
//  3. The shell proposes one more entry (Unproven), which proves the commit to later leaders.
//
// "Configurations" in doc.go has the full argument.

// Errors of ProposeMembership.
var (
	// ErrReconfig is returned by Propose and ProposeMembership while a configuration is proposed and not yet known to
	// be committed. Retry after the next commit.
	ErrReconfig = errors.New("zab: a configuration is on its way")
	// ErrNoQuorum is returned by CheckMembership and ProposeMembership if no quorum of the new configuration is
	// synchronized with this leader.
	ErrNoQuorum = errors.New("zab: no quorum of the new configuration is synchronized")
)

// configAt is a configuration with its position in the history.
type configAt struct {
	pos uint64 // after its entry; configs[0]: at or below the window's start
	e   *electorate
}

// Memberships holds the configurations whose quorums are required. Pending is nil unless the history has a
// configuration that is not yet known to be committed.
type Memberships struct{ Active, Pending *Membership }

// Memberships returns the configurations that count.
func (p *Peer) Memberships() Memberships {
	ms := Memberships{Active: p.rules[0].m}
	if len(p.rules) > 1 {
		ms.Pending = p.rules[1].m
	}
	return ms
}

// contact returns a server's index in p.others, and adds the server if it is new. It returns -1 for an invalid id, for
// this server, and for a new server once contactsMax is reached.
func (p *Peer) contact(id ServerID) int {
	if id == p.cfg.ID || id <= 0 {
		return -1
	}
	if i := p.index(id); i >= 0 || len(p.others) >= contactsMax {
		return i
	}
	return p.newContact(id)
}

func (p *Peer) newContact(id ServerID) int {
	p.others = append(p.others, contact{id: id})
	p.ld.learners = append(p.ld.learners, learner{})
	p.ld.lastContact = append(p.ld.lastContact, 0)
	return len(p.others) - 1
}

func (p *Peer) electorate(m *Membership) *electorate {
	return newElectorate(m, func(id ServerID) int {
		if id == p.cfg.ID {
			return self
		}
		if i := p.index(id); i >= 0 {
			return i
		}
		return p.newContact(id) // members are exempt from contactsMax
	})
}

// rebase sets the configuration at the window's base to m, or to Config.Initial if m is nil.
func (p *Peer) rebase(m *Membership) {
	if m == nil {
		m = &p.cfg.Initial
	}
	p.configs = append(p.configs[:0], configAt{pos: p.win.start, e: p.electorate(m)})
	p.updateQuorums()
}

// noteConfigs records the configurations among es, which were just appended after pos.
func (p *Peer) noteConfigs(pos uint64, es []Entry) {
	if p.cfg.Membership == nil {
		return
	}
	for i := range es {
		m := p.cfg.Membership(es[i].Zxid, es[i].Data)
		if m == nil || m.Validate() != nil {
			continue
		}
		p.configs = append(p.configs, configAt{pos: pos + uint64(i) + 1, e: p.electorate(m)})
		p.updateQuorums()
	}
	if len(p.rules) > 1 {
		p.updateQuorums() // an entry after a configuration proves that it is committed
	}
}

// cut removes all entries after pos.
func (p *Peer) cut(pos uint64) {
	p.win.cut(pos)
	n := len(p.configs)
	for n > 1 && p.configs[n-1].pos > pos {
		n--
	}
	if n < len(p.configs) || len(p.configs) > 1 {
		p.configs = p.configs[:n]
		p.updateQuorums()
	}
}

// updateQuorums decides which configurations count.
// The latest counts alone if it is known to be committed: either this peer
// was told so, or an entry follows it. Otherwise the previous configuration counts too.
func (p *Peer) updateQuorums() {
	for len(p.configs) > 1 && p.configs[1].pos <= p.win.start {
		p.configs = p.configs[:copy(p.configs, p.configs[1:])]
	}
	n := len(p.configs)
	last := p.configs[n-1]
	p.rules, p.pending = p.rules[:0], 0
	unproven := p.committed < last.pos && p.win.end() == last.pos && p.proven != last.e.m.Version
	if n > 1 && unproven {
		p.rules = append(p.rules, p.configs[n-2].e)
		p.pending = last.pos
	}
	p.rules = append(p.rules, last.e)
	p.alone = p.quorate(func(at int) bool { return at == self })
	p.leaver = len(p.rules) == 1 && !last.e.votes
	p.reconfigured = p.reconfigured || p.reportedTo != p.Memberships()
}

// noteConfigCommitted records another server's report that the configuration of this version is committed. It returns
// true if that configuration was pending here. The only proof may be on a server that no longer has a vote.
func (p *Peer) noteConfigCommitted(version Zxid) bool {
	if p.pending == 0 || version != p.rules[1].m.Version {
		return false
	}
	p.proven = version
	p.updateQuorums()
	return true
}

// quorate reports whether the servers that satisfy has form a quorum of every configuration that counts.
func (p *Peer) quorate(has func(at int) bool) bool {
	for _, e := range p.rules {
		if !e.quorum(has) {
			return false
		}
	}
	return true
}

// quorumValue returns the greatest value that a quorum of every configuration that counts has reached.
func (p *Peer) quorumValue(value func(at int) uint64) uint64 {
	v := p.rules[0].quorumValue(value)
	if len(p.rules) > 1 {
		v = min(v, p.rules[1].quorumValue(value))
	}
	return v
}

// ownVoteCounts reports whether this peer's vote counts, as far as it knows.
func (p *Peer) ownVoteCounts() bool {
	if !p.mayVote() {
		return false
	}
	for _, e := range p.rules {
		if e.votes {
			return true
		}
	}
	return false
}

// isVoterAt reports whether contact i is a voter in the active or the pending configuration.
func (p *Peer) isVoterAt(i int) bool {
	for _, e := range p.rules {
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
	return p.quorate(func(at int) bool {
		if at == self {
			return has(p.cfg.ID)
		}
		return has(p.others[at].id)
	})
}

// Votes reports whether another server is a voter in the active or the pending configuration.
func (p *Peer) Votes(id ServerID) bool {
	i := p.index(id)
	return i >= 0 && p.isVoterAt(i)
}

// CheckMembership returns nil if this peer could propose m now. Otherwise it returns ErrNotLeader, ErrReconfig,
// ErrNoQuorum, or an error that wraps ErrConfig.
func (p *Peer) CheckMembership(m *Membership) error {
	switch {
	case p.state != Leading || !p.established:
		return ErrNotLeader
	case p.pending != 0 || p.ld.draining:
		return ErrReconfig
	}
	if err := m.Validate(); err != nil {
		return err
	}
	e := p.electorate(m)
	if !e.quorum(func(at int) bool { return at == self || p.ld.learners[at].phase == learnerSynced }) {
		return ErrNoQuorum
	}
	return nil
}

// ProposeMembership proposes an entry that Config.Membership recognizes as a configuration. Committing it takes quorums
// of both the old and the new configuration, and nothing else can be proposed until then. A leader without a vote in
// the new one then accepts one more proposal, delivers it and steps down; see Unproven. The errors are those of
// CheckMembership and Propose.
func (p *Peer) ProposeMembership(data []byte) (Zxid, error) {
	z := MakeZxid(p.ld.epoch, p.ld.counter+1)
	m := p.cfg.Membership(z, data)
	if m == nil {
		return 0, fmt.Errorf("%w: the data is none", ErrConfig)
	}
	if err := p.CheckMembership(m); err != nil {
		return 0, err
	}
	z, err := p.Propose(data)
	if err == nil {
		p.configs = append(p.configs, configAt{pos: p.win.end(), e: p.electorate(m)})
		p.updateQuorums()
	}
	return z, err
}

// Unproven reports whether an established leader's history ends in a committed configuration. The shell should then
// propose an entry, even an empty one. That entry proves the commit to later leaders, so that they need no quorum of
// the old configuration. The client that asked for the change should get its response once that entry is committed.
func (p *Peer) Unproven() bool {
	if p.state != Leading || !p.established || p.pending != 0 {
		return false
	}
	v := p.rules[0].m.Version
	return v != 0 && v == p.win.last()
}
