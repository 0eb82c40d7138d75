//go:build integration

package server_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

func awaitServing(m *harness.Machines, ids ...int32) {
	for _, id := range ids {
		testwait.Until(m.T, "the node serves", func() bool { return m.Nodes[id].Serving() == nil })
	}
}

// requireServingButNotReady watches the probes of some nodes for a while.
func requireServingButNotReady(m *harness.Machines, ids ...int32) {
	once, cancel := context.WithCancel(m.Ctx)
	cancel()
	for range 100 {
		testwait.Sleep(100 * time.Millisecond)
		for _, id := range ids {
			require.NoError(m, m.Nodes[id].Serving())
			require.ErrorContains(m, m.Nodes[id].Ready(once), "growing")
		}
	}
}

func TestNodeServesWhileTheThirdIsLate(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		startAlone(m)
		put(m, 1, "before")
		m.Kill(1)
		m.Start(1, 2)
		awaitServing(m, 1)
		requireServingButNotReady(m, 1)
		require.ErrorContains(m, m.Nodes[2].Serving(), "gets its vote when 3 nodes run")

		m.Start(3)
		awaitServing(m, 3)
		require.Equal(m, 3, voters(m, 3))
		for _, r := range m.Nodes[1].Broker().Stats().Replicas {
			require.Equal(m, 3, r.InSync, "the third node serves without its replica of %s", r.Topic)
		}
	})
}

func TestNodesServeWhileAFourthHasJoinedAndDied(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		m.Config.Hosts = []string{"a", "b", "c", "d"}
		taken, err := m.Network.Host("d").Listen(m.Ctx, "tcp", "d:9094") // its broker fails when its server has joined
		require.NoError(m, err)
		defer taken.Close()
		m.Config.Broker.Listeners = []mq.Listener{{}, {Name: "SECOND", Address: ":9094"}}
		require.ErrorContains(m, m.TryAll(time.Minute, 4), "already in use")

		requireServingButNotReady(m, 1, 2, 3)
		put(m, 2, "after")
	})
}

func TestRestartedNodeServesWhenItHasCaughtUp(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		put(m, 1, "before")
		m.Kill(3)
		awaitServing(m, 1, 2)
		for _, other := range []string{"a", "b"} {
			m.Network.Delay("c", other, 100*time.Millisecond)
		}
		m.Start(3)
		client, err := m.Nodes[3].Connect(m.Ctx)
		require.NoError(m, err)
		testwait.Until(m.T, "the node serves", func() bool { return client.Serving(m.Ctx) == nil })
		topic, err := client.DescribeTopic(m.Ctx, "before")
		require.NoError(m, err)
		require.Contains(m, topic.Partitions[0].ISR, int32(3))

		m.Kill(1, 2)
		testwait.Until(m.T, "the probe fails without a majority", func() bool { return client.Serving(m.Ctx) != nil })
		require.ErrorIs(m, client.Serving(m.Ctx), mq.ErrNotServing)
	})
}

func TestTwoNodesSayThatNoneMayFail(t *testing.T) {
	for name, grown := range map[string]bool{"new": false, "grown from one": true} {
		t.Run(name, func(t *testing.T) {
			harness.WithMachines(t, func(m *harness.Machines) {
				var log testlog.Buffer
				m.Config.Logger = log.Logger()
				m.Config.Hosts = []string{"a", "b"}
				if grown {
					startAlone(m)
					require.Empty(m, m.Nodes[1].HealthDetails())
				}
				m.Start(1, 2)
				awaitReady(m, 1, 2)
				awaitServing(m, 1, 2)
				testwait.Sleep(5 * time.Second)
				require.Regexp(m, "no node may fail.*list three hosts", strings.Join(m.Nodes[1].HealthDetails(), ""))
				require.Equal(m, 2, log.Count("no node may fail"))
			})
		})
	}
}

func TestThreeOfFiveNodesSayThatNoneMayFail(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		var log testlog.Buffer
		m.Config.Logger = log.Logger()
		m.Config.Hosts = []string{"a", "b", "c", "d", "e"}
		m.Start(1, 2, 3, 4, 5)
		awaitReady(m, 1)
		m.Kill(5)
		testwait.Sleep(10 * time.Second)
		require.Empty(m, m.Nodes[1].HealthDetails())

		m.Kill(1, 2, 3, 4)
		m.Config.Hosts = m.Config.Hosts[:3]
		m.Start(1, 2, 3)
		testwait.Until(m.T, "each node logs it", func() bool { return log.Count("no node may fail, since the voters [4 5] of 5 are down") == 3 })
		require.Regexp(m, "no node may fail.*remove-node", strings.Join(m.Nodes[1].HealthDetails(), ""))

		client, err := m.Nodes[1].Connect(m.Ctx)
		require.NoError(m, err)
		require.NoError(m, client.RemoveNode(m.Ctx, 5))
		require.NoError(m, client.RemoveNode(m.Ctx, 4))
		testwait.Until(m.T, "the cure works", func() bool { return len(m.Nodes[1].HealthDetails()) == 0 })

		logged := log.Count("no node may fail")
		m.Kill(3)
		testwait.Sleep(20 * time.Second)
		require.Regexp(m, `the voters \[3\] of 3 are down`, strings.Join(m.Nodes[1].HealthDetails(), ""))
		require.Equal(m, logged, log.Count("no node may fail"), "a deploy is not logged")
		testwait.Sleep(time.Minute)
		require.Equal(m, logged+2, log.Count("no node may fail"), "a lasting absence is")
	})
}
