package mqtest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

func TestClientConnectsToZookeeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t)
		client := c.Connect()
		session, err := client.ConnectZookeeper(t.Context())
		require.NoError(t, err)
		_, err = session.Create(t.Context(), "/leader", nil, zk.Ephemeral)
		require.NoError(t, err)

		other, err := c.ConnectWith(t.Context(), mq.ClientConfig{Network: c.Network.Host("service")})
		require.NoError(t, err)
		defer other.Close()
		observer, err := other.ConnectZookeeper(t.Context())
		require.NoError(t, err)
		require.NoError(t, observer.Sync(t.Context(), "/"))
		children, _, err := observer.Children(t.Context(), "/")
		require.NoError(t, err)
		require.Equal(t, []string{"leader"}, children)

		require.NoError(t, client.Shutdown(t.Context()))
		require.NoError(t, observer.Sync(t.Context(), "/"))
		_, err = observer.Exists(t.Context(), "/leader")
		require.ErrorIs(t, err, zk.ErrNoNode)

		c.Network.Isolate("service", "zk-1", "zk-2", "zk-3") // the session shares its client's host
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Error(t, observer.Sync(ctx, "/"))
		c.Heal()
	})
}

func TestSendToAMissingTopicSaysHowToCreateIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, single)
		client := c.Connect()
		plain, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		asking, err := client.NewProducer(mq.ProducerConfig{AutoCreateTopics: true})
		require.NoError(t, err)
		const advice = "the topic does not exist: create it with Client.CreateTopic"

		err = plain.SendSync(t.Context(), &mq.Record{Topic: "orders"})
		require.EqualError(t, err, "mq: send to orders: UNKNOWN_TOPIC_OR_PARTITION ("+advice+", or set ProducerConfig.AutoCreateTopics)")
		err = asking.SendSync(t.Context(), &mq.Record{Topic: "orders"})
		require.ErrorIs(t, err, mq.ErrUnknownTopicOrPartition)
		require.Regexp(t, `auto\.create\.topics\.enable.*mqtest\.KafkaDefaults`, err.Error())
		require.ErrorContains(t, client.SendSequenced(t.Context(), &mq.Record{Topic: "orders"}, 1, 0), advice)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = plain.Send(ctx, &mq.Record{Topic: "orders"}, nil)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, advice)

		c.CreateTopic("orders", 1)
		require.NoError(t, plain.SendSync(t.Context(), &mq.Record{Topic: "orders"}))
		require.NoError(t, client.DeleteTopics(t.Context(), "orders"))
		require.ErrorContains(t, plain.SendSync(t.Context(), &mq.Record{Topic: "orders"}), advice)
	})
}
