package console

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

func TestWrongClockIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, clocks := zk.NewMemoryNetwork(), clock.Machines{1: clock.NewMachine(), 2: clock.NewMachine(), 3: clock.NewMachine()}
		clocks[2].Set(-time.Hour)
		memnet.Attach(memnet.Of(network), clocks)
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1, Network: network})
		v := open(t, Config{Cluster: cluster.Cluster}).watch("brokers")
		status := v.until("status", `'id':2,[^}]*'clock':'its clock is 1h0m0s behind'`)
		require.NotRegexp(t, `"clock".*"clock"`, status)
	})
}
