package zklayout

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

var healthyState = EncodeState(PartitionState{ControllerEpoch: 999_999_999, Leader: 10, ISR: []int32{10, 2, 3}, LeaderIncarnation: 4})

// plainAsJSON checks that decodeStateFast reads what package json reads, if anything.
func plainAsJSON(t *testing.T, data []byte) bool {
	got, ok := decodeStateFast(data)
	if ok {
		var want stateJSON
		require.NoError(t, json.Unmarshal(data, &want), "%s", data)
		require.Equal(t, want, got)
	}
	return ok
}

func TestPlainState(t *testing.T) {
	require.True(t, plainAsJSON(t, healthyState))
	rng := rand.New(rand.NewPCG(1, 1))
	for range 20_000 {
		at := rng.IntN(len(healthyState))
		plainAsJSON(t, slices.Replace(slices.Clone(healthyState), at, at+rng.IntN(2), "019-,.e ]}"[rng.IntN(10)]))
	}
}

func FuzzPlainState(f *testing.F) {
	f.Add(healthyState)
	f.Fuzz(func(t *testing.T, data []byte) { plainAsJSON(t, data) })
}
