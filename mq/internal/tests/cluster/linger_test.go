//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A broker that stops sends its producers on, and goes as soon as they have left.
func TestStoppingBrokerRedirects(t *testing.T) {
	cfg := localcluster.Config{Broker: brokercfg.Config{Properties: map[string]string{"controlled.shutdown.linger.ms": "20000"}}}
	withTopic(t, cfg, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.mustProduce("t", 0, -1, records(nil, "a"))
		leader, stopped := c.Leader("t", 0), make(chan error, 1)
		go func() { stopped <- c.Broker(leader).Shutdown(ctx) }()
		pause(ctx, time.Second)
		p, err := r.produce(leader, "t", 0, -1, records(nil, "b"))
		require.NoError(t, err)
		require.EqualValues(t, kerr.NotLeaderOrFollower, p.ErrorCode)
		r.close()
		pause(ctx, time.Second)
		require.Len(t, stopped, 1)
		require.NoError(t, <-stopped)
	})
}
