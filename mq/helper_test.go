package mq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// inBubble runs a test in a bubble, with a bound in the bubble's time.
func inBubble(t *testing.T, limit time.Duration, fn func(ctx context.Context, t *testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		fn(ctx, t)
	})
}

// startTestCluster starts a cluster that ends with the test's bubble.
func startTestCluster(ctx context.Context, t *testing.T, cfg ClusterConfig) *Cluster {
	t.Helper()
	c, err := StartCluster(ctx, cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Errorf("closing the cluster: %v", err)
		}
	})
	return c
}

// withClient runs fn in a bubble with a cluster and a client of it.
func withClient(t *testing.T, cfg ClusterConfig, fn func(ctx context.Context, t *testing.T, c *Cluster, client *Client)) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, cfg)
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		defer client.Close()
		fn(ctx, t, c, client)
	})
}
