package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// A client that has long been missing a topic refreshes its metadata rarely, but must refresh at once when a broker
// dies.
func TestFailoverWhileATopicIsMissing(t *testing.T) {
	withClient(t, ClusterConfig{Brokers: 3, Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1, Replicas: 3}))
		p, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, p.SendSync(ctx, &Record{Topic: "t"}))
		_, err = client.NewConsumer(ConsumerConfig{Topics: []string{"missing"}})
		require.NoError(t, err)
		testwait.Sleep(40 * time.Second)
		view := client.cluster.View()
		testwait.Until(t, "a pause between refreshes begins", func() bool { return client.cluster.View() != view })

		require.NoError(t, c.Kill(c.Leader("t", 0)))
		soon, cancel := context.WithTimeout(ctx, 200*time.Millisecond) // virtual time
		defer cancel()
		require.NoError(t, p.SendSync(soon, &Record{Topic: "t"}))
	})
}
