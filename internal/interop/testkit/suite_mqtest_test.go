package testkit

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func onMqtest(t *testing.T, partitions int, test func(t *testing.T, c *mqtest.Cluster, a app)) {
	eachApp(t, func(t *testing.T, a app) {
		c := mqtest.Start(t, mqtest.RealPorts())
		c.CreateTopic("orders", partitions)
		test(t, c, a)
	})
}

func TestMqtestNotLeader(t *testing.T) {
	onMqtest(t, 1, func(t *testing.T, c *mqtest.Cluster, a app) {
		fault := c.Inject(kmsg.Produce, mqtest.Fault{Topic: "orders", Times: 2, Err: mq.ErrNotLeaderOrFollower})
		require.NoError(t, a.send(t.Context(), c.Addrs(), "tea"))
		require.Equal(t, 2, fault.Hits())
		require.Len(t, c.Records("orders"), 1)
	})
}

func TestMqtestLostResponse(t *testing.T) {
	onMqtest(t, 1, func(t *testing.T, c *mqtest.Cluster, a app) {
		c.Inject(kmsg.Produce, mqtest.Fault{LoseResponse: true})
		require.NoError(t, a.send(t.Context(), c.Addrs(), "tea"))
		require.Len(t, c.Records("orders"), 1)
	})
}

func TestMqtestRebalance(t *testing.T) {
	onMqtest(t, 2, func(t *testing.T, c *mqtest.Cluster, a app) {
		leave := a.join(t, c.Addrs())
		a.join(t, c.Addrs())
		c.WaitMembers("billing", 2)
		leave()
		c.WaitMembers("billing", 1)
		require.NoError(t, a.send(t.Context(), c.Addrs(), "tea"))
		c.WaitCaughtUp("billing")
	})
}

func TestMqtestSlowBroker(t *testing.T) {
	onMqtest(t, 1, func(t *testing.T, c *mqtest.Cluster, a app) {
		slow := c.Inject(kmsg.Produce, mqtest.Fault{Hold: true})
		sent := make(chan error, 1)
		go func() { sent <- a.send(t.Context(), c.Addrs(), "tea") }()
		slow.Wait(1)
		require.Empty(t, sent)
		slow.Remove()
		require.NoError(t, <-sent)
		require.Len(t, c.Records("orders"), 1)
	})
}
