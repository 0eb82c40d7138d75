package localcluster

import (
	"crypto/rand"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/base/pause"
)

// detectPauses starts the clock that the brokers and their clients share (R29), if the ensemble is in this process. A
// test kit finds that clock on the network.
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
