//go:build integration && !race

package open_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The race detector makes a sync.Pool forget at random, so these bounds hold only without it.
func TestAllocationsOfAnEvent(t *testing.T) {
	require.LessOrEqual(t, allocationsOfAnEvent(t, 1, subscribeConsumer), 12.0)
	require.LessOrEqual(t, allocationsOfAnEvent(t, 1, subscribeQueue), 15.0)
	require.LessOrEqual(t, allocationsOfAnEvent(t, 8, subscribeConsumer), 50.0)
	require.LessOrEqual(t, allocationsOfAnEvent(t, 8, subscribeQueue), 85.0)
}
