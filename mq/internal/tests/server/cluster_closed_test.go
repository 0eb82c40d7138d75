//go:build integration

package server_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// Nobody waits for a cluster that was closed: the calls of its clients end, whatever their contexts say.
func TestClusterClosedUnderItsClients(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := harness.StartCluster(ctx, t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client, err := c.Connect(ctx)
		require.NoError(t, err)
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 1}))
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "g", Topics: []string{"t"}, AutoCommitInterval: time.Second})
		require.NoError(t, err)
		producer, err := client.NewProducer(mq.ProducerConfig{DeliveryTimeout: time.Hour})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "t"}))

		ended := make(chan error, 3)
		go func() {
			for _, err := range consumer.Records(context.Background()) {
				if err != nil {
					ended <- err
					return
				}
			}
		}()
		synctest.Wait()
		require.NoError(t, c.Close())
		go func() { ended <- producer.SendSync(context.Background(), &mq.Record{Topic: "t"}) }()
		go func() {
			_, err := client.Topics(context.Background())
			ended <- err
		}()
		for range 3 {
			select {
			case err := <-ended:
				require.ErrorIs(t, err, mq.ErrClosed)
			case <-ctx.Done():
				t.Fatal("a call waits for the closed cluster")
			}
		}
		_, err = c.Connect(context.Background())
		require.ErrorIs(t, err, mq.ErrClosed)
	})
}
