package identity

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/logentry"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// setProperty returns the entry z of a leader that had applied the log up to applied.
func setProperty(z, applied zab.Zxid, name string, value []byte) []zab.Entry {
	envelope := logentry.AppendEnvelope(nil, logentry.Envelope{DigestZxid: applied})
	return []zab.Entry{{Zxid: z, Data: tree.AppendTxn(envelope, &tree.Txn{Kind: tree.KindSetProperty, Name: name, Value: value})}}
}

func TestIDIsCommittedOnceALaterEntryProvesIt(t *testing.T) {
	var state State
	state.FindID(setProperty(1, 0, SecretProperty, []byte("secret")))
	require.NotZero(t, state.ID)
	state.FindID(setProperty(2, 0, "other", nil))
	require.False(t, state.Committed)
	state.FindID(setProperty(3, 1, "other", nil))
	require.True(t, state.Committed)
}

func TestMoveCountsOnceALaterEntryProvesIt(t *testing.T) {
	state := State{ID: EnsembleID{1}}
	moves := state.WithMove(EnsembleID{2}, 5)
	state.FindMoves(setProperty(5, 4, MovesProperty, moves))
	require.Equal(t, EnsembleID{1}, state.ID)
	state.FindMoves(setProperty(6, 5, "other", nil))
	require.Equal(t, EnsembleID{2}, state.ID)

	restored := State{ID: EnsembleID{3}}
	restored.ApplyMoves(moves)
	require.Equal(t, EnsembleID{3}, restored.ID, "a restore drops the moves")
}
