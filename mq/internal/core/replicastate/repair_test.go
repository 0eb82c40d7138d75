package replicastate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func listing(s zklayout.PartitionState, damaged ...int32) zklayout.PartitionState {
	s.Damaged = damaged
	return s
}

func TestQueueOfRepairs(t *testing.T) {
	all, not1 := func(int32) bool { return true }, func(b int32) bool { return b != 1 }
	s, _ := ListDamaged(state(3, 4, 3), 3)
	require.Equal(t, listing(state(3, 4, 3), 3), s, "the last member keeps leading")
	s, _ = ListDamaged(s, 1)
	s, _ = ListDamaged(s, 2)
	require.True(t, HasTurn(s, 1, all))
	require.False(t, HasTurn(s, 2, all) || HasTurn(s, 3, all))

	s, began := BeginRepair(s, 2, not1)
	require.True(t, began)
	require.False(t, HasTurn(s, 1, all), "a broker that returns waits")
	s, _ = PassTurn(s, 2)
	require.True(t, HasTurn(s, 1, all))

	s, _ = EndRepair(s, 1)
	s.ISR = []int32{3, 1}
	s, _ = ListDamaged(s, 3)
	require.Equal(t, []int32{1}, s.ISR)
	require.Equal(t, []int32{2, 3}, s.Damaged, "the former leader comes last")
	_, began = BeginRepair(s, 2, all)
	require.False(t, began, "there is no leader")
}

func TestDamagedReplicaFetchesOnlyForAComparison(t *testing.T) {
	r := restarted(2, 1, 10, 10)
	r.SetDamaged(true)
	pending := state(1, 5, 1)
	pending.Pending = zklayout.PendingRecords
	for version, c := range []struct {
		state   zklayout.PartitionState
		fetches bool
	}{{state(1, 5, 1, 2), true}, {state(1, 5, 1), false}, {pending, true}} {
		r.SetState(c.state, int32(version))
		_, fetches := r.NextFetch()
		require.Equal(t, c.fetches, fetches, "%+v", c.state)
	}
}

// The short log of a replica under repair says nothing about its damaged files.
func TestComparisonOverrulesAReplicaUnderRepair(t *testing.T) {
	r := restarted(1, 1, 10, 10)
	r.SetState(listing(state(1, 5, 1), 3), 1)
	hear(r, 3, Position{-1, 0}, 0)
	hear(r, 2, Position{1, 10}, 0)
	require.Equal(t, []int32{3}, commit(t, r).State.Overruled)
}

func TestComparisonDoesNotWaitForADamagedReplica(t *testing.T) {
	r := restarted(1, 1, 10, 10)
	r.SetState(listing(state(1, 5, 1), 3), 1)
	hear(r, 2, Position{1, 10}, 0)
	require.Equal(t, Overrule, commit(t, r).Reason)
}

// Broker 3 reports the longest log, and then finds it damaged. It may have quarantined that log since, or not.
func TestComparisonAsksADamagedReplicaAgain(t *testing.T) {
	for now, winner := range map[Position]int32{{-1, 0}: 1, {1, 11}: 3} {
		r := restarted(1, 1, 10, 10)
		r.SetState(state(1, 5, 1), 1)
		hear(r, 3, Position{1, 11}, 0)
		r.SetState(listing(state(1, 5, 1), 3), 2)
		hear(r, 2, Position{1, 10}, 0)
		require.Equal(t, zklayout.PendingRecords, commit(t, r).State.Pending)

		hear(r, 3, now, 0)
		w := commit(t, r)
		require.Equal(t, []int32{winner}, w.State.ISR)
		require.Empty(t, w.State.Pending)
	}
}

// A late fetch of the quarantined log has got its new copy elected.
func TestElectedNewCopyGivesThePartitionBack(t *testing.T) {
	r := restarted(3, 0, 0, 9)
	r.SetState(listing(state(3, 7, 3), 3), 1)
	r.At(4)
	require.Equal(t, Await, commit(t, r).Reason)

	hear(r, 1, Position{1, 10}, 0)
	require.Equal(t, []int32{1}, commit(t, r).State.ISR)
}
