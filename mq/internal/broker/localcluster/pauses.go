package localcluster

import (
	"crypto/rand"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/pause"
)

// detectPauses starts a clock that stands still while the process is paused, as at a debugger's breakpoint. The brokers
// and their clients measure timeouts by that clock, so a pause expires nothing (R29). An ensemble in another process
// would run on, so such a cluster gets no clock. The clock is attached to the network, where a test kit finds it.
func (c *Cluster) detectPauses() {
	if c.ensemble == nil {
		return
	}

	c.runningTime = pause.Start(rand.Text(), memnet.Pace(c.network), loglimit.OrDefault(c.cfg.Logger))
	if network := memnet.Of(c.network); network != nil {
		memnet.Attach(network, c.runningTime)
	}
}

// holds implements brokercfg.Owner.Holds.
func (c *Cluster) holds(id int32) bool { return slices.Contains(c.IDs(), id) }
