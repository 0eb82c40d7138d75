package classicgroup_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
)

// A shard reports a pause that happened during loading before the first tick.
func TestPauseDuringLoadingLeavesFullSessions(t *testing.T) {
	const session = 10_000
	stored := classicgroup.Snapshot{
		Group: "g", ProtocolType: "consumer", Protocol: "range", Generation: 1, Leader: "m",
		Members: []classicgroup.MemberSnapshot{{MemberID: "m", ClientHost: "/host", SessionTimeout: session}},
	}
	groups := classicgroup.NewGroups(classicgroup.Config{})
	require.NoError(t, groups.Load(0, classicgroup.AppendGroupKey(nil, "g"), classicgroup.AppendGroupValue(nil, stored)))

	groups.Paused(session)
	groups.Tick(1)
	groups.Tick(session)
	require.Len(t, groups.Describe("g").Members, 1)
}
