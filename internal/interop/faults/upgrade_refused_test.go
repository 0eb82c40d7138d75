package faults

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/interop/harness"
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

// serverRefusesToJoin tries to replace one ZooKeeper server of too old a release. The new one waits and says why, the
// others go on, and the old one returns.
func serverRefusesToJoin(t *testing.T, old, now build) {
	e := startMembers(t, 3, old)
	load := e.load()
	load.goesOn()

	m := e.next(now, "follower")
	m.Stop(t)
	m.start(t, now)
	harness.Eventually(t, "the server names both ways", func() bool {
		return strings.Contains(m.Said(), release.ErrTooOld.Error()+": "+release.Cure)
	})
	load.goesOn()
	require.Empty(t, m.mode())

	m.Kill()
	e.start(m, old)
	load.check()
}
