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

func TestStartIsKeptWhileTheOffsetAwaitsItsCut(t *testing.T) {
	for name, c := range map[string]struct {
		next   int64
		readIn OffsetEpochs
		kept   bool
	}{
		"before the start": {10, OffsetEpochs{"log": {5}}, true},
		"in a lost tail":   {110, OffsetEpochs{"log": {4}}, true},
		"idle partition":   {50, OffsetEpochs{"log": {4}}, false},
		"after the start":  {110, OffsetEpochs{"log": {5}}, false},
		"unknown epoch":    {110, nil, false},
	} {
		sub := Subscription{From: Offsets{"log": {50}}, FromEpochs: OffsetEpochs{"log": {5}}}
		saved := State{NextEpochs: c.readIn}
		Resume(&State{Subscriptions: []Subscription{sub}}, nil, Limits{}).Snapshot(&saved, Offsets{"log": {c.next}})
		require.Equal(t, c.kept, saved.Subscriptions[0].From != nil, name)
	}
}
