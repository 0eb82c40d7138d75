//go:build integration

package cluster

import (
	"context"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A request sees the effects of earlier requests on its connection, though the client did not wait for their responses.
func TestRequestsTakeEffectInOrder(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(_ context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		require.Equal(t, kerr.None, r.commit("g", "", -1, 0))
		together := func(requests ...kmsg.Request) (last kmsg.Response) {
			conn := r.conns[1]
			first := conn.LastSent() + 1
			for _, req := range requests {
				require.NoError(t, conn.Send(req))
			}
			for i, req := range requests {
				var err error
				last, err = conn.Receive(req, first+int32(i))
				require.NoError(t, err)
			}
			return last
		}
		listedAfter := func(change kmsg.Request, timestamp int64) int64 {
			return together(change, &kmsg.ListOffsetsRequest{Version: 1, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{
				{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: timestamp}}},
			}}).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset
		}
		retain := func(bytes int64) kmsg.Request {
			return &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t",
				Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "retention.bytes", Value: new(strconv.FormatInt(bytes, 10))}},
			}}}
		}
		for n := int64(1); n <= 10; n++ {
			require.Equal(t, n, listedAfter(&kmsg.ProduceRequest{Version: 9, Acks: -1, TimeoutMillis: 5000, Topics: []kmsg.ProduceRequestTopic{
				{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records(nil, "v")}}},
			}}, -1), "the end")
			require.Equal(t, n, listedAfter(&kmsg.DeleteRecordsRequest{TimeoutMillis: 5000, Topics: []kmsg.DeleteRecordsRequestTopic{
				{Topic: "t", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: n}}},
			}}, -2), "the start")

			committed := together(&kmsg.OffsetCommitRequest{Version: 5, Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: n}}},
			}}, &kmsg.OffsetFetchRequest{Version: 5, Group: "g"}).(*kmsg.OffsetFetchResponse)
			require.Equal(t, n, committed.Topics[0].Partitions[0].Offset)

			described := together(retain(-1), retain(n<<20), &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{
				{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", ConfigNames: []string{"retention.bytes"}},
			}}).(*kmsg.DescribeConfigsResponse)
			require.Equal(t, strconv.FormatInt(n<<20, 10), *described.Resources[0].Configs[0].Value)
		}
	})
}
