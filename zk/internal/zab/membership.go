package zab

import (
	"fmt"
)

// MembersMax and VotersMax bound a configuration.
const (
	MembersMax = 254
	VotersMax  = 31
)

// contactsMax bounds the servers that a peer ever hears of.
const contactsMax = 4 * MembersMax

// weightMax keeps sums of weights far from overflow.
const weightMax = 1 << 32

// Member is one server of a configuration.
type Member struct {
	ID       ServerID
	Observer bool  // applies the history, but its votes and ACKs do not count
	Group    int64 // 0: none. Either all participants have one or none has
	Weight   int64 // in its group; meaningless without one, where every participant has one vote
}

// Membership is a configuration of the ensemble. It must not be modified once a peer has it.
//
// Without groups a quorum is more than half of the participants. With groups it needs a majority of the weight in a
// majority of the groups; groups without weight are ignored. A participant of weight 0 never leads.
type Membership struct {
	Version Zxid // of the entry that made it; 0: the one that an ensemble begins with
	Members []Member
	Spec    string // addresses and the like, which only the caller interprets
}

// Validate returns the first reason why m is invalid, or nil.
func (m *Membership) Validate() error {
	if len(m.Members) > MembersMax {
		return fmt.Errorf("%w: %d members, more than %d", ErrConfig, len(m.Members), MembersMax)
	}

	seen := make(map[ServerID]bool, len(m.Members))
	voters, grouped := 0, 0
	for _, s := range m.Members {
		switch {
		case s.ID <= 0:
			return fmt.Errorf("%w: member %d is not positive", ErrConfig, s.ID)
		case seen[s.ID]:
			return fmt.Errorf("%w: member %d is listed twice", ErrConfig, s.ID)
		case s.Weight < 0 || s.Weight > weightMax:
			return fmt.Errorf("%w: weight %d of member %d is not between 0 and %d", ErrConfig, s.Weight, s.ID, int64(weightMax))
		}
		seen[s.ID] = true
		if s.Observer {
			continue
		}
		if s.Group != 0 {
			grouped++
		}
		voters++
	}

	switch {
	case voters > VotersMax:
		return fmt.Errorf("%w: %d voters, more than %d", ErrConfig, voters, VotersMax)
	case grouped != 0 && grouped != voters:
		return fmt.Errorf("%w: %d of %d participants are in a group", ErrConfig, grouped, voters)
	case len(newElectorate(m, func(ServerID) int { return 0 }).voters) == 0: // only the count matters, so any index will do
		return fmt.Errorf("%w: no participant has a vote", ErrConfig)
	}
	return nil
}

// self stands for the peer itself where an index into Peer.others is expected.
const self = -1

// voter is a participant with a nonzero weight.
type voter struct {
	at     int // index into Peer.others, or self
	group  int // 0, 1, …
	weight int64
}

// electorate decides which sets of servers are quorums of one configuration.
type electorate struct {
	membership   *Membership
	voters       []voter
	need         int      // the groups that a quorum needs, or the voters if there are no groups
	groupWeights []int64  // each group's total weight; nil without groups
	includesSelf bool     // the peer itself is a voter
	ranks        []ranked // scratch space of quorumValue
}

// newElectorate returns the electorate of m. index maps a member's id to its value of voter.at.
func newElectorate(m *Membership, index func(id ServerID) int) *electorate {
	e := &electorate{membership: m}
	groups := make(map[int64]int)
	for _, s := range m.Members {
		if s.Observer || (s.Group != 0 && s.Weight == 0) {
			continue
		}
		v := voter{at: index(s.ID), weight: 1}
		if s.Group != 0 {
			g, ok := groups[s.Group]
			if !ok {
				g = len(e.groupWeights)
				groups[s.Group] = g
				e.groupWeights = append(e.groupWeights, 0)
			}
			v.group = g
			v.weight = s.Weight
			e.groupWeights[g] += s.Weight
		}
		e.voters = append(e.voters, v)
		e.includesSelf = e.includesSelf || v.at == self
	}

	e.need = len(e.voters)/2 + 1
	if e.groupWeights != nil {
		e.need = len(e.groupWeights)/2 + 1
	}
	return e
}

// quorum reports whether the voters that satisfy has form a quorum.
func (e *electorate) quorum(has func(at int) bool) bool {
	n := 0
	if e.groupWeights == nil {
		for i := range e.voters {
			if has(e.voters[i].at) {
				n++
			}
		}
		return n >= e.need
	}

	var weights [VotersMax]int64
	for i := range e.voters {
		if v := &e.voters[i]; has(v.at) {
			weights[v.group] += v.weight
		}
	}

	for g, total := range e.groupWeights {
		if 2*weights[g] > total {
			n++
		}
	}
	return n >= e.need
}

// ranked is a voter's value.
type ranked struct {
	value uint64
	voter *voter
}

// quorumValue returns the greatest value that a quorum has reached. It sorts the voters by descending value, and takes
// them in that order until they are a quorum. It is not safe for concurrent use.
func (e *electorate) quorumValue(value func(at int) uint64) uint64 {
	r := e.ranks[:0]
	for i := range e.voters {
		v := ranked{value(e.voters[i].at), &e.voters[i]}
		r = append(r, v)
		j := len(r) - 1
		for ; j > 0 && r[j-1].value < v.value; j-- {
			r[j] = r[j-1]
		}
		r[j] = v
	}
	e.ranks = r

	if e.groupWeights == nil {
		return r[e.need-1].value
	}
	var weights [VotersMax]int64
	groupsWon := 0
	for _, v := range r {
		g := v.voter.group
		before := weights[g]
		weights[g] += v.voter.weight
		completesMajority := 2*before <= e.groupWeights[g] && 2*weights[g] > e.groupWeights[g]
		if completesMajority {
			groupsWon++
		}
		if groupsWon >= e.need {
			return v.value
		}
	}
	return 0 // not reached, since all voters together are a quorum
}
