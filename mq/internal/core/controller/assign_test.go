package controller

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/placement"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestBrokerBeingRemovedIsTheLastResort(t *testing.T) {
	const live, leaving, down = 1, 2, 3
	c := New(Config{Rand: rand.New(rand.NewPCG(1, 1))})
	c.liveIncarnations[live] = 1
	c.liveIncarnations[leaving] = 1
	c.znodeVersions[zklayout.LeavingPath(leaving)] = znodeVersion{}
	c.znodeVersions[zklayout.IncarnationPath(down)] = znodeVersion{}

	for _, want := range [][]int32{{live}, {live, down}, {live, down, leaving}} {
		placed := c.placeReplicas(placement.Spec{Partitions: 4, Replicas: len(want)})
		require.Len(t, placed, 4)
		for _, replicas := range placed {
			require.ElementsMatch(t, want, replicas)
		}
	}
}
