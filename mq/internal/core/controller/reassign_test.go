package controller

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func controllerOfBrokers(live ...int32) *Controller {
	c := New(Config{Broker: 1, Rand: rand.New(rand.NewPCG(1, 1))})
	for _, id := range live {
		c.Put(Node{Path: zklayout.BrokerPath(id), Data: zklayout.EncodeBroker(zklayout.Broker{Incarnation: 1}), Mzxid: 1})
	}
	return c
}

// The partition is on the brokers 1, 2 and 3, of which 2 and 3 are down.
func TestWhatAMoveWaitsFor(t *testing.T) {
	type state = zklayout.PartitionState
	for name, test := range map[string]struct {
		target []int32
		state  state
		ends   bool
	}{
		"drops a dead replica":       {[]int32{1, 2}, state{Leader: 1, ISR: []int32{1}}, true},
		"has replaced a dead one":    {[]int32{1, 2, 4}, state{Leader: 1, ISR: []int32{1, 4}}, true},
		"still copies":               {[]int32{1, 2, 4}, state{Leader: 1, ISR: []int32{1}}, false},
		"removes an in-sync replica": {[]int32{4, 2, 3}, state{Leader: 1, ISR: []int32{1, 4}}, false},
		"has no leader":              {[]int32{1, 2}, state{Leader: zklayout.NoLeader, ISR: []int32{2}, Eligible: []int32{3}}, false},
		"its leader lacks records":   {[]int32{1, 2}, state{Leader: 1, ISR: []int32{1}, Pending: zklayout.PendingRecords}, false},

		"drops the second copy": {[]int32{1, 4, 3}, state{Leader: 4, ISR: []int32{4}, Eligible: []int32{2}}, false},
		"drops the third copy":  {[]int32{1, 4, 3}, state{Leader: 4, ISR: []int32{4}, Eligible: []int32{2, 3}}, true},
		"has only one copy":     {[]int32{1, 4, 3}, state{Leader: 4, ISR: []int32{4}}, true},
		"scales down to two":    {[]int32{1, 3}, state{Leader: 1, ISR: []int32{1}, Eligible: []int32{2}}, true},
		"scales down to one":    {[]int32{1}, state{Leader: 1, ISR: []int32{1}, Eligible: []int32{2, 3}}, true},
	} {
		test.state.LeaderIncarnation = 1
		move := assignment{replicas: []int32{1, 2, 3}}.towards(test.target)
		_, _, ends := controllerOfBrokers(1, 4).endMoveStep(move, &part{state: test.state})
		require.Equal(t, test.ends, ends, name)
	}
}

func TestGrowthYieldsToADrain(t *testing.T) {
	c := controllerOfBrokers(1, 2, 3, 4)
	single, grown := assignment{replicas: []int32{1}}, []int32{2, 1, 3}
	require.True(t, c.mayGrow(new(topic), single, grown))
	require.False(t, c.mayGrow(new(topic), single.towards([]int32{2}), grown))
	require.False(t, c.mayGrow(new(topic), assignment{replicas: []int32{4}}, grown))

	c.Put(Node{Path: zklayout.DrainedPath(3), Mzxid: 2})
	require.False(t, c.mayGrow(new(topic), single, grown))
}
