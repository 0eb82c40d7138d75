//go:build integration

package clockwatch

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata/metadatatest"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

func TestOnlyAChangeOfTheBrokersStartsAComparison(t *testing.T) {
	c := metadatatest.New(t, 1, 2)
	w := New(t.Context(), Config{BrokerID: 1})
	before := c.Image()

	c.AddTopic("t", 1, 1, 2)
	w.ImageChanged(before, c.Image())
	require.Empty(t, w.brokersChanged)

	c.Remove(zklayout.BrokerPath(2))
	w.ImageChanged(before, c.Image())
	require.Len(t, w.brokersChanged, 1)
}
