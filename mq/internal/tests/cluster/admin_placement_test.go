//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/admin"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker that has started gets replicas, also if the controller has not heard of it when the request arrives.
func TestPlacementMeetsANewBroker(t *testing.T) {
	for topic, place := range map[string]func(context.Context, *admin.Admin) kerr.Code{
		"default": func(ctx context.Context, a *admin.Admin) kerr.Code {
			return a.CreateTopic(ctx, backend.NewTopic{Name: "default", Partitions: 1, Replicas: -1}).Code
		},
		"two": func(ctx context.Context, a *admin.Admin) kerr.Code {
			return a.CreateTopic(ctx, backend.NewTopic{Name: "two", Partitions: 1, Replicas: 2}).Code
		},
		topicname.Offsets: func(ctx context.Context, a *admin.Admin) kerr.Code {
			return a.EnsureTopic(ctx, topicname.Offsets, 1, 0, nil)
		},
		"old": func(ctx context.Context, a *admin.Admin) kerr.Code {
			return a.Reassign(ctx, "old", 0, []int32{1, 2}, backend.MoveOptions{}).Code
		},
	} {
		t.Run(topic, func(t *testing.T) {
			inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
				network := zk.NewMemoryNetwork()
				c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Network: network})
				admin := c.Broker(1).Admin()
				require.Zero(t, admin.EnsureTopic(ctx, "old", 1, 1, nil))
				for _, server := range []string{"zk-1", "zk-2", "zk-3"} {
					network.Delay(datadir.BrokerName(1), server, 50*time.Millisecond)
				}
				require.NoError(t, c.Restart(ctx, c.AddStopped()))
				require.Len(t, admin.Image().Brokers, 1)
				require.Zero(t, place(ctx, admin))
				require.ElementsMatch(t, []int32{1, 2}, admin.Image().Partition(topic, 0).Replicas)
			})
		})
	}
}
