package mqtest_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/failing"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

func TestSharedClusterIsWholeForTheNextTest(t *testing.T) {
	shared, err := mqtest.StartShared()
	require.NoError(t, err)
	defer shared.Close()
	shared.Produce("orders", "tea")
	require.Panics(t, func() { shared.Kill(9) })

	t.Run("faults", func(t *testing.T) {
		c := shared.For(t)
		leader := c.WaitLeader("orders", 0)
		c.Isolate(leader)
		c.FillDisk(c.WaitLeader("orders", 0, leader))
		c.Kill(leader)
		c.Inject(mqtest.AnyRequest, mqtest.Fault{Drop: true, Times: mqtest.Always, Optional: true})
		c.Network.Isolate("", "mq-1", "mq-2", "mq-3")
	})
	t.Run("next", func(t *testing.T) {
		c := shared.For(t)
		require.Len(t, c.Addrs(), 3)
		c.Connect()
		c.Produce("orders", "milk")
		c.WaitInSync("orders", 0, 3)
		require.Equal(t, []string{"tea", "milk"}, mqtest.Values(c.WaitRecords("orders", 2)))
	})

	shared.Inject(kmsg.EndTxn, mqtest.Fault{Drop: true})
	require.ErrorContains(t, shared.Close(), "never hit")
}

func TestBrokersServeTheNextTestAtOnce(t *testing.T) {
	for name, fault := range map[string]func(*mqtest.Cluster, int32){
		"Isolate":  (*mqtest.Cluster).Isolate,
		"HangDisk": (*mqtest.Cluster).HangDisk,
		"FillDisk": (*mqtest.Cluster).FillDisk,
		"Kill":     (*mqtest.Cluster).Kill,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				parent := mqtest.Start(t)
				parent.Produce("orders", "tea")
				t.Cleanup(func() { // runs after the cleanup of For
					require.NoError(t, parent.Health())
					parent.CreateTopic("invoices", 1)
					parent.WaitInSync("invoices", 0, 3)
				})

				fault(parent.For(t), 3)
				testwait.Sleep(15 * time.Second)
			})
		})
	}
}

func TestFaultOfAnotherTestFailsNoCleanup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parent := mqtest.Start(t)
		parent.Isolate(1)
		parent.For(t).Kill(2)
	})
}

func TestSharedClusterLogsToItsTests(t *testing.T) {
	output := failing.Output(t, func() {
		shared, err := mqtest.StartShared(single)
		require.NoError(t, err)
		defer shared.Close()
		t.Run("bound", func(t *testing.T) {
			c := shared.For(t)
			askFor(t, c, 1, "orders")
			c.Kill(9)
		})
		synctest.Test(t, func(t *testing.T) { shared.For(t) })
	})
	require.Regexp(t, `(?s)mqtest: kill.*the servers' log.*topic=orders.*not in the same synctest bubble`, output)
}

// named is a test under another name.
type named struct {
	*testing.T
	name string
}

func (n named) Name() string { return n.name }

func TestHealSparesTheFaultsOfOtherTests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		c.For(named{t, "TestAB"}).Inject(kmsg.CreateTopics, mqtest.Fault{Err: mq.ErrPolicyViolation})
		c.For(named{t, "TestA"}).Heal()
		require.ErrorIs(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "orders"}), mq.ErrPolicyViolation)
	})
}

func TestCloseIsAnOutageForTheTestsGateways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		g := c.MQTT()
		require.NoError(t, c.Close())
		testwait.Sleep(time.Minute)

		require.Error(t, g.Health())
		conn, err := c.Dial("tcp", g.Addr())
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	})
}

func TestShutdownKeepsThePortsForARestart(t *testing.T) {
	c := mqtest.Start(t, single, mqtest.RealPorts())
	address := c.Addrs()[0]
	require.NoError(t, c.Shutdown(t.Context()))
	require.NoError(t, c.Ensemble().Restart(t.Context(), 1))
	c.Restart(1)

	client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{address}})
	require.NoError(t, err)
	require.NoError(t, client.Close())
}

// leakCheck returns a function that fails the test if a goroutine that starts from now on does not end, as goleak does.
func leakCheck(t *testing.T) func() {
	before := map[uint64]bool{}
	for _, g := range stacks.All() {
		before[g.ID] = true
	}

	return func() {
		var left []stacks.Goroutine
		testwait.Holds(30*time.Second, func() bool { // a goroutine returns a moment after it has signalled its end
			left = slices.DeleteFunc(stacks.All(), func(g stacks.Goroutine) bool { return before[g.ID] })
			return len(left) == 0
		})
		require.Empty(t, left)
	}
}

func TestCloseLeavesNoGoroutine(t *testing.T) {
	defer leakCheck(t)()

	c := mqtest.Start(t, single, mqtest.RealPorts())
	c.Produce("orders", "tea")
	c.Connect()
	c.AMQPURL()
	require.NoError(t, c.MQTT().Close())
	require.NoError(t, c.STOMP().Close())
	require.NoError(t, c.Close())

	e := zktest.Start(t, zktest.RealPorts())
	e.Put("/a", "b")
	require.NoError(t, e.Connect().Close())
	require.NoError(t, e.Close())
}

func TestCleanupLeavesNoGoroutineOfClientsAndGateways(t *testing.T) {
	t.Cleanup(leakCheck(t))

	c := mqtest.Start(t, single, mqtest.RealPorts())
	defer c.Close()
	c.Connect()
	c.MQTT()
	c.AMQP()
	c.STOMP()

	e := zktest.Start(t, zktest.RealPorts())
	defer e.Close()
	e.Connect()
}

func TestDeadClusterRestartsInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3})
		c.CreateTopic("orders", 3)
		for _, id := range c.IDs() {
			c.Kill(id)
		}
		for _, id := range c.IDs() {
			c.Restart(id)
		}
		require.NoError(t, c.Settle(t.Context()))
	})
}
