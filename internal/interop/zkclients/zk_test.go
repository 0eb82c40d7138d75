package zkclients

import (
	"testing"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// The same flows run against Apache ZooKeeper and against ours, over TCP and in
// memory: what passes on one must pass on the other.

// TestClientOnApache runs zk.Client on Apache ZooKeeper.
func TestClientOnApache(t *testing.T) {
	t.Run("one", func(t *testing.T) {
		tg := harness.StartApacheZK(t, 1)
		runFlows(t, tg, clientFlows)
		runFlows(t, tg, watchFlows)
	})
	t.Run("three", func(t *testing.T) { runFlows(t, harness.StartApacheZK(t, 3), failoverFlows) })
}

// TestClientOnOurs runs zk.Client on our servers.
func TestClientOnOurs(t *testing.T) {
	onOurs(t, func(t *testing.T, tg *harness.ZKTarget) {
		runFlows(t, tg, clientFlows)
		runFlows(t, tg, watchFlows)
		if len(tg.Servers) > 1 {
			runFlows(t, tg, failoverFlows)
		}
	})
}

// TestGoZookeeperOnApache shows that the flows of go-zookeeper are right.
func TestGoZookeeperOnApache(t *testing.T) {
	runFlows(t, harness.StartApacheZK(t, 1), goClientFlows)
}

// TestGoZookeeperOnOurs runs go-zookeeper on our servers.
func TestGoZookeeperOnOurs(t *testing.T) {
	onOurs(t, func(t *testing.T, tg *harness.ZKTarget) { runFlows(t, tg, goClientFlows) })
}

// onOurs tells a story to ensembles of ours: three servers in memory, three over
// TCP, and one.
func onOurs(t *testing.T, tell func(t *testing.T, tg *harness.ZKTarget)) {
	t.Run("memory", func(t *testing.T) { tell(t, harness.StartOurZK(t, 3, true)) })
	t.Run("tcp", func(t *testing.T) { tell(t, harness.StartOurZK(t, 3, false)) })
	t.Run("one", func(t *testing.T) { tell(t, harness.StartOurZK(t, 1, true)) })
}
