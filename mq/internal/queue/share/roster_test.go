package share

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseRoster(f *testing.F) {
	f.Add(`{"wishes":[{"topic":"t","filter":{"subjects":["a.>"]},"orderByKey":true,"awayMs":5,"countedAt":9}],"keys":"7","plain":true}`)
	f.Add(`{"topic":"t","duplicateWindowMs":5,"declares":true}`)
	f.Fuzz(func(t *testing.T, text string) {
		set := &Settings{Grace: 100}
		if r, err := ParseRoster(text); err == nil {
			set.Roster = r
		}
		own, err := ParseWish([]byte(text))
		if err != nil {
			own = &Wish{Topic: "t"}
		}
		set.Roster, _, _ = set.Update(1000, own, Attendance{Wishes: []uint64{own.ID()}})
		require.True(t, set.Honors(own))
		require.Equal(t, set.For(own.Topic).guarantees(), set.For(own.Topic).guarantees().with(own.Guarantees))
	})
}

func TestMembersOfTheLastCoordinatorMayHaveAnyWish(t *testing.T) {
	strict, lax := &Wish{Topic: "t", Guarantees: Guarantees{Ordered: true}}, &Wish{Topic: "t"}
	set := &Settings{Grace: 100}
	ordered := func(own *Wish, unknown bool) bool {
		var keys Wish
		set.Roster, keys, _ = set.Update(1000, own, Attendance{Wishes: []uint64{own.ID()}, Unknown: unknown})
		set.Ordered = keys.Ordered
		return set.For("t.priority1").Ordered
	}
	require.True(t, ordered(strict, false))
	require.True(t, ordered(lax, true))
	require.False(t, ordered(lax, false))
}
