package sharepartition

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// ordered returns the state of a group that keeps order, with a run for each record.
func ordered(records int64) share.State {
	s := share.State{Next: records}
	for i := range records {
		s.Add(share.Run{First: i, Last: i, Key: uint64(1 + i%10)})
	}
	return s
}

func TestHistoryIsItsChangesInTurn(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		want := ordered(500)
		h := history{base: want}
		for range 200 {
			change := share.State{Next: want.Next + rng.Int64N(20) - 1, Window: rng.Int64N(9)}
			for at := rng.Int64N(change.Next); at < change.Next; at += 5 + rng.Int64N(change.Next/2) {
				change.Add(share.Run{First: at, Last: at + rng.Int64N(5), Fate: share.Fate(rng.IntN(3)), Count: int16(rng.IntN(2))})
			}
			want = want.WithChange(&change)
			h.add(change)
			clear(change.Runs)
			if rng.IntN(40) == 0 {
				require.Equal(t, want, *h.current(), "seed %d", seed)
			}
		}
		require.Equal(t, want, *h.current(), "seed %d", seed)
	}
}

func TestSmallChangesDoNotCopyTheState(t *testing.T) {
	h, copies := history{base: ordered(share.PendingMax)}, 0
	for i := range int64(share.SlotsMax) {
		before := &h.base.Runs[0]
		h.add(share.State{Next: share.PendingMax, Runs: []share.Run{{First: i, Last: i, Fate: share.Done}}})
		if before != &h.base.Runs[0] {
			copies++
		}
	}
	require.Zero(t, copies)
	require.EqualValues(t, share.SlotsMax, h.current().Start())
}
