package crashtest

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFourSeedsTryEveryKind(t *testing.T) {
	tried := map[int]bool{}
	for i := range 4 {
		draw := func() []step { return drawPlan(rand.New(rand.NewPCG(uint64(i), 1)), virtualTime, 6*i, 6, 2) }
		plan := draw()
		require.Equal(t, plan, draw())
		for _, s := range plan {
			tried[kindAt(s.position, len(faultKinds))] = true
		}
	}
	require.Len(t, tried, len(faultKinds))
}

func TestCommandQuotesTheName(t *testing.T) {
	require.Contains(t, commandFor("TestA/it's_(b)/seed=1"), ` -run '^TestA$/^it'\''s_\(b\)$/^seed=1$'`)
}
