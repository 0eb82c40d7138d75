//go:build integration

package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// oneBatchAFetch configures followers that copy one batch a round trip, and may trail by a second.
var oneBatchAFetch = localcluster.Config{Broker: brokercfg.Config{ReplicaLagTimeMax: time.Second, ReplicaFetchBytesMax: 1}}

// slowFollowers makes a round trip to the leader of t take 20 ms, and returns the leader.
func slowFollowers(c *localcluster.Cluster, r *rawClient) int32 {
	r.mustProduce("t", 0, -1, records(nil, "first"))
	leader := c.Leader("t", 0)
	for _, id := range c.IDs() {
		if id != leader {
			memoryOf(c).Delay(datadir.BrokerName(leader), datadir.BrokerName(id), 10*time.Millisecond)
		}
	}
	return leader
}

// A producer with many requests in flight keeps the leader several fetches ahead of its followers for as long as it
// sends. They trail by a fraction of replica.lag.time.max all the while, and stay in sync: otherwise the producer would
// send again what is in the log already.
func TestFollowersOfAPipeliningProducerStayInSync(t *testing.T) {
	withTopic(t, oneBatchAFetch, 3, func(_ context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		const inFlight, batches = 10, 200
		conn := r.conns[slowFollowers(c, r)]
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.Acks, req.TimeoutMillis = 9, -1, 5000
		req.Topics = []kmsg.ProduceRequestTopic{{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records(nil, "v")}}}}
		for range inFlight {
			require.NoError(t, conn.Send(req))
		}
		for i := range batches {
			resp, err := conn.Receive(req, conn.LastSent()-inFlight+1)
			require.NoError(t, err)
			require.Equal(t, kerr.None, kerr.Code(resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode), "batch %d", i)
			require.Len(t, isr(c, "t", 0), 3, "batch %d", i)
			require.NoError(t, conn.Send(req))
		}
	})
}

// Followers that keep fetching, but fall further behind than replica.lag.time.max, leave the in-sync set.
func TestFollowersThatFallBehindLeave(t *testing.T) {
	withTopic(t, oneBatchAFetch, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		slowFollowers(c, r)
		testwait.Until(t, "the followers leave", func() bool {
			for range 3 {
				r.mustProduce("t", 0, 1, records(nil, "v"))
			}
			return len(isr(c, "t", 0)) < 3
		})
	})
}
