package faults

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
)

// brokerRefusesToJoin tries to replace one broker of too old a release. The new one ends and says why, and the old one
// returns. Then all are killed, and today's start while the dead ones are still registered.
func brokerRefusesToJoin(t *testing.T, old, now build) {
	c := startBrokers(t, old)
	load := c.StartWorkload(t, upgradePartitions)
	c.goesOn(load)

	m := c.members[0]
	m.Stop(t)
	c.launch(now, m)
	require.False(t, m.Serves(t))
	require.Contains(t, m.Said(), release.ErrTooOld.Error()+": "+release.Cure)
	c.start(old, m)
	c.goesOn(load)

	for _, m := range c.members {
		m.Kill()
	}
	c.start(now, c.members...)
	c.goesOn(load)
	c.check(load)
}
