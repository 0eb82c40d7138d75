//go:build integration

package broker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
)

func TestEventsCountAtTheLeader(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	c.AddTopic("t", 1, 1, 2)
	var e events
	for _, isr := range [][]int32{{1}, {1, 2}, {2}, {1}} {
		before := c.Image()
		c.SetISR("t", 0, isr...)
		e.count(1, before, c.Image(), []string{"t"})
	}
	require.Equal(t, []int64{1, 1, 1}, []int64{e.shrinks.Load(), e.expands.Load(), e.unclean.Load()})
}
