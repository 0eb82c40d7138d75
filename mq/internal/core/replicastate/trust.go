package replicastate

import (
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A log may have lost records while its broker was down. Invariant: a saved high watermark above the log's end, which
// is evidence of such a loss, is kept until the log is complete again or an unclean election accepts the loss (R17).
//
//  1. After a restart the log is unverified.
//  2. It becomes verified when it reaches the log end of a leader, or wins a comparison of logs (compare.go).
//
// In a comparison, an elected replica checks its log against those of other replicas before it leads.

// trust is what a replica knows about the completeness of its own log.
type trust struct {
	// verified is false from a restart until the log has caught up with a leader, or has won a comparison.
	verified bool
	// goal is the lowest log end that a leader has told the unverified replica. Every record that was committed before
	// the restart lies below it.
	goal int64
	// lostHighWatermark is a saved high watermark beyond the log's end, or 0.
	lostHighWatermark int64
	// registeredAt and electedAt are the ticks of the broker's first registration (-1 before) and of the last
	// election after which this replica compared logs.
	registeredAt, electedAt int
	// inherited describes the uncommitted records of an earlier epoch that a new leader must record in the partition's
	// state before it commits them; see mayCommit. It is zero if there are none.
	inherited zklayout.Tail
	// damaged says that some of the log cannot be read.
	damaged bool
}

func newTrust(log Log) trust {
	t := trust{verified: !log.Reopened, goal: math.MaxInt64, registeredAt: -1}
	if log.Reopened && log.HighWatermark > log.End {
		t.lostHighWatermark = log.HighWatermark
	}
	return t
}

// noteLeaderEnd notes the log end of a leader whose log continues this one.
func (t *trust) noteLeaderEnd(leaderEnd int64) { t.goal = min(t.goal, leaderEnd) }

// noteOwnEnd notes where a follower's log ends.
func (t *trust) noteOwnEnd(end int64) {
	if end >= t.goal {
		t.verified = true
		t.lostHighWatermark = 0
	}
}

// beginLeading notes that the replica has begun to lead. If it has uncommitted records of an old epoch that another log
// could outrank, it notes them as the inherited tail; see mayCommit.
func (t *trust) beginLeading(r *Replica, compared bool) {
	t.verified = true
	t.lostHighWatermark = 0
	t.inherited = zklayout.Tail{}
	// No tail is needed if all records are committed, if the log has just won a comparison, or without other replicas.
	if r.hw == r.end || compared || len(r.members) == 0 {
		return
	}
	if last := r.lastEpoch(); last < r.role.Epoch-1 { // another replica may have led in an epoch in between
		t.inherited = zklayout.Tail{LeaderEpoch: r.role.Epoch, LastEpoch: last, End: r.end}
	}
}

// mayCommit reports whether the leader's high watermark may move to hw, which the whole ISR has reached.
//
// Comparisons rank logs by their last epoch first. A leader that commits records of an old epoch, and none of its own,
// would let a replica outside the ISR outrank them with uncommitted records of an epoch in between (figure 8 of the
// Raft paper). Raft appends an empty entry against that, which here would take an offset. The leader records the tail
// in the partition's state instead, once the whole ISR has it.
func (r *Replica) mayCommit(hw int64) bool {
	tail := r.trust.inherited
	// Committing is safe once it includes a record of this epoch, or once the state records the tail.
	if hw > tail.End || r.state.Inherited == tail {
		return true
	}
	if hw == tail.End && r.stateWrites.idle() {
		s := r.state.Clone()
		s.Inherited = tail
		r.proposeState(s, Inherit)
	}
	return false
}

// Verified reports whether the log has caught up with a leader, or has won a comparison, since the broker started.
func (r *Replica) Verified() bool { return r.trust.verified }

// Lost returns the offset up to which records are known to have been committed, if the log ends below it; else 0.
func (r *Replica) Lost() int64 {
	if r.trust.lostHighWatermark <= r.end {
		return 0
	}
	return r.trust.lostHighWatermark
}

// Checkpoint returns the high watermark to save. The log on disk reaches it unless records are lost, so the caller
// saves a lower one before it carries out a Truncate or Reset. Evidence of a loss stays in it until the log is
// verified.
func (r *Replica) Checkpoint() int64 {
	hw := min(r.hw, r.countedEnd())
	if r.logChange == truncating || r.logChange == resetting {
		hw = min(hw, r.truncationOffset)
	}
	return max(hw, r.trust.lostHighWatermark)
}
