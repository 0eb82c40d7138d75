package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/zk/internal/identity"
	"github.com/vivarium-go/vivarium/zk/internal/peer"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// A history forks when a copy of a quorum's directories goes on beside the original, as after a roll-back to snapshots
// of the volumes. The two sides must then refuse each other before either changes anything (R31):
//
//  1. Each leader commits a mark (ensureMark). The latest marks are the history's identity.Lineage.
//  2. Servers exchange their lineages in the handshake, and package peer refuses one that has forked.
//  3. A node that cannot begin to serve beside the refused servers ends its start (refuseStartIfForked).

// forkNotice is how long a server keeps listening after it has found that it must not start. That is long enough for
// all its peers to dial it and learn of the fork. An election that comes first ends the start at once.
const forkNotice = startWait / 2

// forkState is the loop's state for forks.
type forkState struct {
	lineage     identity.Lineage
	hasHadRole  bool          // the server has been synchronized with a leader since its start
	forkFoundAt time.Duration // the uptime since which a fork has forbidden the start; 0: none does
}

// ensureMark proposes this leader's mark, once the marks of all earlier leaders are applied.
func (s *loop) ensureMark() {
	if s.lead == nil || s.lead.markProposed || s.applied < s.lead.inheritedZxid {
		return
	}
	s.lead.markProposed = true
	if s.lead.inheritedZxid == 0 && s.role.Epoch == 1 {
		return // no history precedes this one
	}
	value := s.lineage.WithMark(identity.Mark{Epoch: s.role.Epoch, After: s.lead.inheritedZxid, Nonce: s.rand.Uint64()})
	s.proposeInternal(&tree.Txn{Kind: tree.KindSetProperty, Features: tree.FeatureInternal, Name: identity.MarksProperty, Value: value})
}

// noteMarks adopts the marks of the applied entry z, unless the start has already found that entry in the log.
func (s *loop) noteMarks(z zab.Zxid, value []byte) {
	if z > s.lineage.Committed {
		s.lineage = identity.Lineage{Committed: z, Marks: identity.DecodeMarks(value)}
		s.announceInfo()
	}
}

// advanceLineage lets later handshakes tell how far the history is committed by now.
func (s *loop) advanceLineage() {
	if s.applied > s.lineage.Committed {
		s.lineage.Committed = s.applied
		s.announceInfo()
	}
}

// refuseStartIfForked stops a node's server that has not served yet, if only a person can let it. Its program would
// otherwise hang in its start.
func (s *loop) refuseStartIfForked(now time.Duration) {
	if !s.cfg.InNode || s.hasHadRole {
		return
	}
	reasons := s.forksThatForbidStart()
	switch {
	case len(reasons) == 0:
		s.forkFoundAt = 0
	case s.forkFoundAt == 0:
		s.forkFoundAt = now
	case now-s.forkFoundAt >= forkNotice:
		s.failForForks(reasons)
	}
}

// refuseFirstRoleIfForked is refuseStartIfForked without its wait, for a server that is about to serve. Two old volumes
// would otherwise elect a leader during that wait, if the host with the other history has started a little later.
func (s *loop) refuseFirstRoleIfForked() (refused bool) {
	if !s.cfg.InNode || s.hasHadRole {
		return false
	}
	reasons := s.forksThatForbidStart()
	if len(reasons) > 0 {
		s.failForForks(reasons)
	}
	return len(reasons) > 0
}

func (s *loop) failForForks(reasons []string) {
	s.fail(fmt.Errorf("%s. Nothing was changed: %s; see %s", strings.Join(reasons, "; "), peer.ForeignRemedy, servercfg.NoLeaderPage))
}

// forksThatForbidStart describes the voters with another history, if the others are no majority. It also does if one
// side is a single directory with a whole history. That is what a roll-back, a restore or a recovery leaves, and a
// majority of old volumes must not outvote it.
func (s *loop) forksThatForbidStart() (reasons []string) {
	voters := 0
	hasWholeSide := s.peers.Info().HoldsAll(s.cfg.ID)
	for _, spec := range s.expectedServers() {
		if spec.Observer {
			continue
		}
		voters++
		if foreign := s.peers.Foreign(zab.ServerID(spec.ID)); foreign != nil && !foreign.OnlyMoved {
			reasons = append(reasons, foreign.Reason)
			hasWholeSide = hasWholeSide || foreign.HoldsAll
		}
	}
	if hasWholeSide || 2*len(reasons) >= voters {
		return reasons
	}
	return nil
}
