package mq

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Apache Kafka's DescribeGroups calls a consumer protocol group dead. DescribeGroup reports its real state.
func TestDescribeGroupOfTheConsumerProtocol(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
			act.edit = func(resp kmsg.Response) {
				switch out := resp.(type) {
				case *kmsg.DescribeGroupsResponse:
					out.Groups = append(out.Groups, kmsg.DescribeGroupsResponseGroup{Group: req.(*kmsg.DescribeGroupsRequest).Groups[0], State: "Dead"})
				case *kmsg.ListGroupsResponse:
					out.Groups = []kmsg.ListGroupsResponseGroup{
						{Group: "new", ProtocolType: "consumer", GroupState: "Stable", GroupType: "consumer"},
						{Group: "shared", ProtocolType: "share", GroupState: "Empty", GroupType: "share"},
					}
				case *kmsg.ConsumerGroupDescribeResponse:
					m := kmsg.NewConsumerGroupDescribeResponseGroupMember()
					m.MemberID, m.ClientID = "m", "c"
					m.Assignment.TopicPartitions = []kmsg.AssignmentTopicPartition{{Topic: "t", Partitions: []int32{1, 0}}}
					out.Groups = append(out.Groups, kmsg.ConsumerGroupDescribeResponseGroup{
						Group: "new", State: "Stable", AssignorName: "uniform", Members: []kmsg.ConsumerGroupDescribeResponseGroupMember{m},
					})
				}
			}
			return act
		}
		client := f.connect()
		infos, err := client.DescribeGroups(t.Context(), "new", "shared", "none")
		require.NoError(t, err)
		require.Equal(t, []GroupInfo{
			{
				Group: "new", State: "Stable", ProtocolType: "consumer", Protocol: "uniform", Type: "consumer",
				Members: []MemberInfo{{ID: "m", ClientID: "c", Assigned: []TopicPartition{{"t", 0}, {"t", 1}}}},
			},
			{Group: "shared", State: "Empty", ProtocolType: "share", Type: "share"},
			{Group: "none", State: "Dead"},
		}, infos)
		groups, err := client.ListGroups(t.Context())
		require.NoError(t, err)
		require.Equal(t, "consumer", groups[0].Type)
	})
}

// The first broker may have taken over the groups of the second after it has responded.
func TestBrokersAreAskedAgainAfterOneIsPassedOver(t *testing.T) {
	withQueues(t, 2, func(t *queueTest) {
		require.NoError(t, t.c.CreateTopic(t.ctx, TopicSpec{Name: "orders", Assignment: [][]int32{{1}}}))
		t.pass(time.Second)
		var asked []int32
		require.NoError(t, t.c.eachBroker(t.ctx, []string{"orders"}, true, func(_ context.Context, id int32) error {
			asked = append(asked, id)
			return map[int32]error{2: ErrBrokerNotAvailable}[id]
		}))
		require.Equal(t, []int32{1, 2, 1}, asked)
	})
}
