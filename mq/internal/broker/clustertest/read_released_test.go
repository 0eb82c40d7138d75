package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicahost"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker of a release without transactions is down while the others begin to use them. It can copy only logs that
// have none, until it is upgraded.
func TestReleaseWithoutTransactionsStaysOutOfSync(t *testing.T) {
	withTopic(t, localcluster.Config{Servers: 1}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		r.create("plain", 1, 3, nil)
		require.NoError(t, c.Stop(ctx, 3))
		st, err := c.Broker(1).View().Session().ZK.Set(ctx, zklayout.IncarnationPath(3), zklayout.EncodeIncarnation(zklayout.Incarnation{}), zk.AnyVersion)
		require.NoError(t, err)
		fetchAsReleased := func(topic string) kerr.Code {
			p, img := c.Partition(topic, 0)
			req := kmsg.NewPtrFetchRequest()
			req.Version, req.ReplicaState.ID, req.ReplicaState.Epoch = replicahost.FetchVersion, 3, int64(st.Version)
			asked := kmsg.NewFetchRequestTopicPartition()
			asked.CurrentLeaderEpoch, asked.PartitionMaxBytes = p.State.LeaderEpoch, 1<<20
			req.Topics = []kmsg.FetchRequestTopic{{TopicID: img.Topics.Get(topic).ID, Partitions: []kmsg.FetchRequestTopicPartition{asked}}}
			return kerr.Code(r.do(p.State.Leader, req).(*kmsg.FetchResponse).Topics[0].Partitions[0].ErrorCode)
		}
		r.mustProduce("plain", 0, -1, records(nil, "v"))
		x := r.newTxnProducer("x", true, time.Minute)
		for _, commit := range []bool{true, false} {
			require.Equal(t, kerr.None, x.send("t", 0, "v"))
			require.Equal(t, kerr.ReplicaNotAvailable, fetchAsReleased("t"))
			require.Equal(t, kerr.None, x.end(commit))
			require.Equal(t, kerr.ReplicaNotAvailable, fetchAsReleased("t"))
		}
		require.Equal(t, kerr.None, fetchAsReleased("plain"))

		require.NoError(t, c.Restart(ctx, 3))
		testwait.Until(t, "the upgraded broker is in sync", func() bool { return len(c.InSync("t", 0)) == 3 })
	})
}
