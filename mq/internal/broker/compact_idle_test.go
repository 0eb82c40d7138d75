package broker

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestCompactionVisitsCompactedTopicsOnly(t *testing.T) {
	withTopic(t, ClusterConfig{Brokers: 1}, 1, func(_ context.Context, t *testing.T, c *Cluster, r *rawClient) {
		r.create("plain", 20, 1, nil)
		r.create("keyed", 2, 1, map[string]string{"cleanup.policy": "compact"})
		synctest.Wait()
		h := c.Broker(r.any()).host
		all := h.toCompact()
		require.Len(t, all, 2)
		p, s := all[0], all[0].mu.settings
		for i, compacts := range []bool{false, true} {
			s.Log.Compacts = compacts
			p.configure(&s, p.mu.replicas, h.lagTicks())
			require.Len(t, h.toCompact(), 1+i)
		}
		require.NoError(t, p.close(false))
		require.Len(t, h.toCompact(), 1)
	})
}
