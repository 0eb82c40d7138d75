package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseRegistry(f *testing.F) {
	f.Add(`{"wishes":[{"topic":"t","filter":{"subjects":["a.>"]},"orderByKey":true,"awayMs":5,"countedAt":9}],"keys":"7","plain":true}`)
	f.Add(`{"topic":"t","duplicateWindowMs":5,"declares":true}`)
	f.Fuzz(func(t *testing.T, text string) {
		set := &Settings{Grace: 100}
		if r, err := ParseRegistry(text); err == nil {
			set.Registry = r
		}
		own, err := ParseReceiverConfig([]byte(text))
		if err != nil {
			own = &ReceiverConfig{Topic: "t"}
		}
		set.Registry, _, _ = set.UpdateRegistry(1000, own, Membership{ReceiverConfigs: []uint64{own.ID()}})
		require.True(t, set.Honors(own))
		require.Equal(t, set.For(own.Topic).Guarantees(), set.For(own.Topic).Guarantees().With(own.Guarantees))
	})
}

func TestMembersOfTheLastCoordinatorMayHaveAnyReceiverConfig(t *testing.T) {
	strict, lax := &ReceiverConfig{Topic: "t", Ordered: true}, &ReceiverConfig{Topic: "t"}
	set := &Settings{Grace: 100}
	ordered := func(own *ReceiverConfig, unknown bool) bool {
		var keys ReceiverConfig
		set.Registry, keys, _ = set.UpdateRegistry(1000, own, Membership{ReceiverConfigs: []uint64{own.ID()}, Unknown: unknown})
		set.Ordered = keys.Ordered
		return set.For("t.priority1").Ordered
	}
	require.True(t, ordered(strict, false))
	require.True(t, ordered(lax, true))
	require.False(t, ordered(lax, false))
}

// An upgraded worker may lack the right to alter its group, which it would need if it asked for something new.
func TestAWindowOfRelease17IsTheSameWindow(t *testing.T) {
	old := ReceiverConfig{Topic: "t", DuplicateWindow: 1000}
	upgraded := ReceiverConfig{Topic: "t", DuplicateWindow: 1000, FixedWindow: true}
	set := Settings{DuplicateWindow: 1000, Registry: &Registry{ReceiverConfigs: []Listed{{ReceiverConfig: old}}}}
	require.True(t, set.Knows(&upgraded))
	require.Empty(t, differences([]ReceiverConfig{old, upgraded}))
}
