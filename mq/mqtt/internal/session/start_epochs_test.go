package session

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStartEpochsAreStoredOnce(t *testing.T) {
	all := []OffsetEpochs{{"log": {1, 2}}, nil, {"log": {1, 3}}, {"log": {1, 2}}}
	var state State
	for _, epochs := range all {
		state.Subscriptions = append(state.Subscriptions, Subscription{FromEpochs: epochs})
	}
	decoded, err := Decode(state.Encode())
	require.NoError(t, err)
	require.Len(t, decoded.StartEpochs, 2)

	decoded.Join(&State{Serial: 1}) // a split session's progress has no such list
	decoded, err = Decode(decoded.Encode())
	require.NoError(t, err)
	for i, epochs := range all {
		require.Equal(t, epochs, decoded.Subscriptions[i].FromEpochs)
	}

	_, err = Decode([]byte(`{"format":1,"subscriptions":[{"fromIn":1}]}`))
	require.ErrorContains(t, err, "start epochs 1")
}
