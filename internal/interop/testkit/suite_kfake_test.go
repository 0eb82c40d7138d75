package testkit

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func onKfake(t *testing.T, partitions int32, test func(t *testing.T, c *kfake.Cluster, a app)) {
	eachApp(t, func(t *testing.T, a app) {
		c := kfake.MustCluster(kfake.SeedTopics(partitions, "orders"))
		t.Cleanup(c.Close)
		test(t, c, a)
	})
}

func TestKfakeNotLeader(t *testing.T) {
	onKfake(t, 1, func(t *testing.T, c *kfake.Cluster, a app) {
		fault := c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "orders", Count: 2, Err: kerr.NotLeaderForPartition})
		require.NoError(t, a.send(t.Context(), c.ListenAddrs(), "tea"))
		require.Equal(t, 2, fault.Hits())
		require.EqualValues(t, 1, c.PartitionInfo("orders", 0).HighWatermark)
	})
}

// kfake cannot close the connection after the append without a proxy. The nearest is a timeout after the append.
func TestKfakeLostResponse(t *testing.T) {
	onKfake(t, 1, func(t *testing.T, c *kfake.Cluster, a app) {
		fault := c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut})
		require.NoError(t, a.send(t.Context(), c.ListenAddrs(), "tea"))
		require.Equal(t, 1, fault.Hits())
		require.EqualValues(t, 1, c.PartitionInfo("orders", 0).HighWatermark)
	})
}

func TestKfakeRebalance(t *testing.T) {
	onKfake(t, 2, func(t *testing.T, c *kfake.Cluster, a app) {
		leave := a.join(t, c.ListenAddrs())
		a.join(t, c.ListenAddrs())
		_, err := c.WaitGroupStable(t.Context(), "billing", 2)
		require.NoError(t, err)
		leave()
		_, err = c.WaitGroupStable(t.Context(), "billing", 1)
		require.NoError(t, err)
		require.NoError(t, a.send(t.Context(), c.ListenAddrs(), "tea"))
		_, err = c.WaitGroupInfo(t.Context(), "billing", func(g *kfake.GroupInfo) bool {
			return g.Commits["orders"][0].Offset == 1 || g.Commits["orders"][1].Offset == 1
		})
		require.NoError(t, err)
	})
}

func TestKfakeSlowBroker(t *testing.T) {
	onKfake(t, 1, func(t *testing.T, c *kfake.Cluster, a app) {
		arrived, release := make(chan struct{}), make(chan struct{})
		c.ControlKey(kmsg.Produce.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.DropControl()
			c.SleepControl(func() { close(arrived); <-release })
			return nil, nil, false
		})
		sent := make(chan error, 1)
		go func() { sent <- a.send(t.Context(), c.ListenAddrs(), "tea") }()
		<-arrived
		require.Empty(t, sent)
		close(release)
		require.NoError(t, <-sent)
		require.EqualValues(t, 1, c.PartitionInfo("orders", 0).HighWatermark)
	})
}
