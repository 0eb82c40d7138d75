package mq

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/zk"
)

func TestChangeIsVisibleAtEveryBroker(t *testing.T) {
	withClient(t, ClusterConfig{Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		slow := c.Controller()%3 + 1
		c.Network().(*zk.MemoryNetwork).Delay(fmt.Sprint("mq-", slow), "zk-1", 30*time.Millisecond)
		ask := func(req kmsg.Request) kmsg.Response {
			resp, err := client.RoundTrip(ctx, slow, req)
			require.NoError(t, err)
			return resp
		}
		partitions := func() int {
			resp := ask(&kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}})
			return len(resp.(*kmsg.MetadataResponse).Topics[0].Partitions)
		}

		require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: "t", Partitions: 1}))
		require.Equal(t, 1, partitions())
		producer, err := client.NewProducer(ProducerConfig{})
		require.NoError(t, err)
		require.NoError(t, producer.SendSync(ctx, &Record{Topic: "t"}))

		require.NoError(t, client.CreatePartitions(ctx, "t", 3))
		require.Equal(t, 3, partitions())
		used := map[int32]bool{}
		for i := range 20 {
			r := &Record{Topic: "t", Key: fmt.Append(nil, i)}
			require.NoError(t, producer.SendSync(ctx, r))
			used[r.Partition] = true
		}
		require.Len(t, used, 3)

		// The controller's connection to the broker does not survive this.
		require.NoError(t, c.Stop(ctx, slow))
		require.NoError(t, c.Restart(ctx, slow))
		require.NoError(t, client.AlterTopicConfigs(ctx, "t", ConfigChange{Name: "retention.ms", Value: "77777"}))
		require.NoError(t, client.cluster.Refresh(ctx))
		retention := kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "t", ConfigNames: []string{"retention.ms"}}
		resp := ask(&kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{retention}})
		require.Equal(t, "77777", *resp.(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0].Value)

		_, err = client.RoundTrip(ctx, c.Controller(), &kmsg.DeleteTopicsRequest{Version: 4, TopicNames: []string{"t"}})
		require.NoError(t, err)
		require.Zero(t, partitions())
	})
}

func TestSickBrokerDelaysChangesOnlyBriefly(t *testing.T) {
	withClient(t, ClusterConfig{Servers: 1}, func(ctx context.Context, t *testing.T, c *Cluster, client *Client) {
		controller := c.Controller()
		c.Network().(*zk.MemoryNetwork).Partition(fmt.Sprint("mq-", controller), fmt.Sprint("mq-", controller%3+1))

		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		for i := range 20 {
			require.NoError(t, client.CreateTopic(ctx, TopicSpec{Name: fmt.Sprint("t", i), Assignment: [][]int32{{controller}}}))
		}
	})
}
