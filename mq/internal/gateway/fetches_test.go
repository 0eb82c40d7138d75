//go:build integration

package gateway

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/client/fetchlimit"
)

func TestAllUsersShareABoundOnFetchedBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages, messageBytes = 8, 900_000
		cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1})
		require.NoError(t, err)
		defer cluster.Close()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		var log testlog.Buffer
		fetches := NewFetches(NewLimitLog("AMQP", log.Logger()))
		var clients []*mq.Client
		var limits []*fetchlimit.Limit
		for i, user := range []string{"ann", "bob", "cy", "dee", "eve"} {
			userCtx := fetches.ForUser(ctx, user)
			limits = append(limits, fetchlimit.FromContext(userCtx))
			client, err := Cluster{Cluster: cluster}.ConnectKafka(userCtx, "amqp")
			require.NoError(t, err)
			clients = append(clients, client)
			for j, queue := range []string{"-a", "-b", "-c", "-d"} {
				q, err := client.NewQueue(mq.QueueConfig{Name: user + queue, Topic: "t", Credit: messages, IgnoreSuspects: true})
				require.NoError(t, err)
				if i+j == 0 { // all queues read the same messages
					for range messages {
						require.NoError(t, q.Send(ctx, &mq.Message{Value: make([]byte, messageBytes)}))
					}
				}
				go func() {
					for range q.Messages(ctx) {
						<-ctx.Done()
					}
				}()
			}
			testwait.Sleep(50 * time.Millisecond)
		}

		require.InDelta(t, fetchedBytesMax, fetches.all.Bytes(), messages*messageBytes)
		require.Contains(t, log.String(), `limit="fetched bytes of a user" value=16777216 user=ann`)
		require.Contains(t, log.String(), `limit="fetched bytes of all users"`)

		for _, client := range clients[1:] {
			require.NoError(t, client.Close())
		}
		synctest.Wait()
		require.Equal(t, limits[0].Bytes(), fetches.all.Bytes(), "closed clients leave the space to others at once")

		testwait.Sleep(time.Minute)
		require.Zero(t, fetches.all.Bytes(), "stalled receivers leave the space to others")
	})
}
