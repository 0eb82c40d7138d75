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

// Earlier releases ignore "eligible", so they must find those replicas in "isr".
func TestEligibleReplicasAreStoredInsideTheISR(t *testing.T) {
	const prefix = `{"version":1,"controller_epoch":0,"leader":3,"leader_epoch":0,"isr":[3,1,2],"leader_incarnation":0`
	s := PartitionState{Leader: 3, ISR: []int32{3}, Eligible: []int32{1, 2}}
	require.Equal(t, prefix+`,"eligible":[1,2]}`, string(EncodeState(s)))
	got, err := DecodeState(EncodeState(s))
	require.NoError(t, err)
	require.Equal(t, s, got)

	got, err = DecodeState([]byte(prefix + `,"eligible":[1,4]}`))
	require.NoError(t, err)
	require.Equal(t, PartitionState{Leader: 3, ISR: []int32{3, 1, 2}}, got, "a list that does not fit is ignored")
}

func TestWaitForASecondReplicaIsStoredAsAWaitForRecords(t *testing.T) {
	s := PartitionState{
		Leader: 1, ISR: []int32{1}, LeaderIncarnation: NoIncarnation, Pending: PendingSecond, Overruled: []int32{2}, Unclean: true,
	}
	data := EncodeState(s)
	require.Contains(t, string(data), `"pending":"records","alone":true,"overruled":[2],"unclean":true`)
	decoded, err := DecodeState(data)
	require.NoError(t, err)
	require.Equal(t, s, decoded)
}
