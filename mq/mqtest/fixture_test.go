package mqtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestLoneBrokerCreatesATopicAsAClientWould(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		c.CreateTopic("direct", 3)
		require.Zero(t, c.Broker(1).Stats().Connections["PLAINTEXT"])

		client := c.Connect()
		require.NotZero(t, c.Broker(1).Stats().Connections["PLAINTEXT"])
		got, err := client.DescribeTopic(t.Context(), "direct")
		require.NoError(t, err)
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "requested", Partitions: 3}))
		want, err := client.DescribeTopic(t.Context(), "requested")
		require.NoError(t, err)
		require.Equal(t, want.Partitions, got.Partitions)
	})
}

func TestLoneBrokerSaysWhyItCreatesNoTopic(t *testing.T) {
	for want, create := range map[string]func(c *mqtest.Cluster){
		mq.ErrTopicAlreadyExists.Error(): func(c *mqtest.Cluster) { c.CreateTopic("orders", 1) },
		mq.ErrInvalidPartitions.Error():  func(c *mqtest.Cluster) { c.CreateTopic("refunds", -2) },
		"no/name":                        func(c *mqtest.Cluster) { c.CreateTopic("no/name", 1) },
		"waited 100ms for refunds": func(c *mqtest.Cluster) {
			c.Patience = 100 * time.Millisecond
			c.Isolate(1)
			c.CreateTopic("refunds", 1)
		},
	} {
		_, said := overhear(t, func(t *overheard) {
			c := mqtest.Start(t, single)
			c.CreateTopic("orders", 1)
			create(c)
		})
		require.Contains(t, said, "error: mqtest: create topic: ")
		require.Contains(t, said, want)
	}
}

func TestFirstFixtureWaitsForABroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		c.CreateTopic("orders", 1)
		c.Kill(1)
		restarted := make(chan error, 1)
		time.AfterFunc(5*time.Second, func() { restarted <- c.Cluster.Restart(t.Context(), 1) })

		c.Produce("orders", "tea")
		require.NoError(t, <-restarted)
		require.Equal(t, []string{"tea"}, mqtest.Values(c.Records("orders")))
	})
}

func TestCreateTopicFindsItsOwnBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		cfg := mq.Config{BrokerID: 1, Zookeeper: c.Ensemble().ClientConfig(), Network: c.Network}
		cfg.Zookeeper.Chroot = "/other"
		cfg.Listeners = []mq.Listener{{Address: "other:9092"}}
		other, err := mq.StartBroker(t.Context(), cfg)
		require.NoError(t, err)
		defer other.Close()
		synctest.Wait()

		c.CreateTopic("orders", 1)
		require.EqualValues(t, 1, c.Leader("orders", 0))
		c.Stop(1)
		c.Restart(1)
		c.CreateTopic("refunds", 1)
		require.EqualValues(t, 1, c.Leader("refunds", 0))
	})
}

func TestFixturesReachAFullBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := single
		cfg.Broker.MaxConnections = 1
		c := mqtest.Start(t, cfg)
		c.CreateTopic("orders", 1)
		c.Connect()

		c.Produce("orders", "tea")
		require.Equal(t, []string{"tea"}, mqtest.Values(c.Records("orders")))
	})
}
