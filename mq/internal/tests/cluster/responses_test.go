//go:build integration

package cluster

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// The tests of this file expect the responses of Apache Kafka 4.4, against which TestKafkaDiff in internal/interop
// checks.

// withAnswers runs fn with one broker that has the topic t, of one partition.
func withAnswers(t *testing.T, fn func(ctx context.Context, t *testing.T, r *rawClient)) {
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1}, 1, func(ctx context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) { fn(ctx, t, r) })
}

// Only offsets can do without a group's name.
func TestNamelessGroup(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		r.committed("g") // there are groups
		require.EqualValues(t, kerr.InvalidGroupID, r.do(1, kmsg.NewPtrHeartbeatRequest()).(*kmsg.HeartbeatResponse).ErrorCode)
		require.EqualValues(t, kerr.InvalidGroupID, r.do(1, kmsg.NewPtrSyncGroupRequest()).(*kmsg.SyncGroupResponse).ErrorCode)
		require.EqualValues(t, kerr.InvalidGroupID, r.do(1, kmsg.NewPtrLeaveGroupRequest()).(*kmsg.LeaveGroupResponse).ErrorCode)
		require.EqualValues(t, kerr.InvalidGroupID, r.do(1, kmsg.NewPtrOffsetDeleteRequest()).(*kmsg.OffsetDeleteResponse).ErrorCode)
		find := kmsg.NewPtrFindCoordinatorRequest()
		find.SetVersion(3)
		find.CoordinatorType = 5
		require.EqualValues(t, kerr.InvalidRequest, r.do(1, find).(*kmsg.FindCoordinatorResponse).ErrorCode)
	})
}

// A join that is refused makes no group.
func TestRefusedJoin(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		r.committed("g")
		join := kmsg.NewPtrJoinGroupRequest()
		join.Group, join.ProtocolType, join.SessionTimeoutMillis = "g", "consumer", 1
		join.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range"}}
		require.EqualValues(t, kerr.InvalidSessionTimeout, r.do(1, join).(*kmsg.JoinGroupResponse).ErrorCode)
		require.Equal(t, "Dead", r.describe("g").State)
	})
}

// Without access control clients may do everything, and are told so if they ask.
func TestAuthorizedOperations(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		meta := kmsg.NewPtrMetadataRequest()
		meta.SetVersion(8)
		meta.IncludeClusterAuthorizedOperations, meta.IncludeTopicAuthorizedOperations = true, true
		m := r.do(1, meta).(*kmsg.MetadataResponse)
		require.EqualValues(t, 8096, m.AuthorizedOperations)
		require.EqualValues(t, 3576, m.Topics[0].AuthorizedOperations)
		cluster := kmsg.NewPtrDescribeClusterRequest()
		cluster.IncludeClusterAuthorizedOperations = true
		require.EqualValues(t, 8096, r.do(1, cluster).(*kmsg.DescribeClusterResponse).ClusterAuthorizedOperations)
	})
}

// A commit for partitions that are not there says so, whoever commits, and makes no group.
func TestCommitOfUnknownPartitions(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		r.committed("g")
		commit := kmsg.NewPtrOffsetCommitRequest()
		commit.SetVersion(8)
		commit.Group, commit.MemberID, commit.Generation = "g", "who", 7
		topic := kmsg.NewOffsetCommitRequestTopic()
		topic.Topic, topic.Partitions = "t", []kmsg.OffsetCommitRequestTopicPartition{{Partition: 1}}
		commit.Topics = append(commit.Topics, topic)
		for _, generation := range []int32{7, -1} {
			commit.Generation = generation
			require.EqualValues(t, kerr.UnknownTopicOrPartition, r.do(1, commit).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		}
		require.Equal(t, "Dead", r.describe("g").State)
	})
}

func (r *rawClient) describe(name string) kmsg.DescribeGroupsResponseGroup {
	r.t.Helper()
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.SetVersion(5)
	req.Groups = []string{name}
	return r.do(1, req).(*kmsg.DescribeGroupsResponse).Groups[0]
}

// The members' metadata is described while it is valid.
func TestDescribedMembers(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		j := r.join("g", "")
		g := r.describe("g")
		require.Equal(t, "CompletingRebalance", g.State)
		require.Empty(t, g.Protocol)
		require.Empty(t, g.Members[0].ProtocolMetadata)
		r.sync("g", j)
		g = r.describe("g")
		require.Equal(t, "range", g.Protocol)
		require.Equal(t, "sub", string(g.Members[0].ProtocolMetadata))
		require.NotEmpty(t, g.Members[0].MemberAssignment)
	})
}

// Offsets of a group with members are deleted, but for those of topics that they subscribe to.
func TestDeletedOffsetsOfMembers(t *testing.T) {
	withAnswers(t, func(ctx context.Context, t *testing.T, r *rawClient) {
		r.create("u", 1, 1, nil)
		del := kmsg.NewPtrOffsetDeleteRequest()
		del.Group = "g"
		for _, name := range []string{"t", "u", "none"} {
			topic := kmsg.NewOffsetDeleteRequestTopic()
			topic.Topic, topic.Partitions = name, []kmsg.OffsetDeleteRequestTopicPartition{{}}
			del.Topics = append(del.Topics, topic)
		}
		r.committed("g")
		resp := r.do(1, del).(*kmsg.OffsetDeleteResponse)
		require.EqualValues(t, kerr.GroupIDNotFound, resp.ErrorCode)
		require.Empty(t, resp.Topics)

		sub := kmsg.NewConsumerMemberMetadata()
		sub.Topics = []string{"t"}
		j := r.joinWith("g", "", sub.AppendTo(nil))
		r.sync("g", j)
		resp = r.do(1, del).(*kmsg.OffsetDeleteResponse)
		require.Zero(t, resp.ErrorCode)
		for i, code := range []kerr.Code{kerr.GroupSubscribedToTopic, kerr.None, kerr.UnknownTopicOrPartition} {
			require.EqualValues(t, code, resp.Topics[i].Partitions[0].ErrorCode, resp.Topics[i].Topic)
		}
	})
}

// Of a topic that is there nothing else is said, and of one that is named twice once.
func TestCreatedTopicsAnswers(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		create := kmsg.NewPtrCreateTopicsRequest()
		create.SetVersion(5)
		for _, name := range []string{"t", "new", "new", "none"} {
			topic := kmsg.NewCreateTopicsRequestTopic()
			topic.Topic = name // of no partitions, and no replicas
			create.Topics = append(create.Topics, topic)
		}
		codes := map[string]kerr.Code{}
		resp := r.do(1, create).(*kmsg.CreateTopicsResponse)
		for i := range resp.Topics {
			codes[resp.Topics[i].Topic] = kerr.Code(resp.Topics[i].ErrorCode)
		}
		require.Len(t, resp.Topics, 3)
		require.Equal(t, map[string]kerr.Code{"t": kerr.TopicAlreadyExists, "new": kerr.InvalidRequest, "none": kerr.InvalidReplicationFactor}, codes)
	})
}

// Errors in a change of configurations are reported in Kafka's order: a missing value, the topic's name, the
// configuration, and only then whether the topic exists.
func TestWrongConfigs(t *testing.T) {
	withAnswers(t, func(_ context.Context, t *testing.T, r *rawClient) {
		for _, c := range []struct {
			topic, name string
			value       *string
			want        kerr.Code
		}{
			{"no such", "cleanup.policy", nil, kerr.InvalidRequest},
			{"", "cleanup.policy", new("burn"), kerr.InvalidRequest},
			{"no such", "cleanup.policy", new("burn"), kerr.InvalidTopicException},
			{"none", "cleanup.policy", new("burn"), kerr.InvalidConfig},
			{"none", "cleanup.policy", new("compact"), kerr.UnknownTopicOrPartition},
		} {
			alter := kmsg.NewPtrAlterConfigsRequest()
			alter.Resources = []kmsg.AlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: c.topic,
				Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: c.name, Value: c.value}},
			}}
			require.EqualValues(t, c.want, r.do(1, alter).(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode)
			increment := kmsg.NewPtrIncrementalAlterConfigsRequest()
			increment.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: c.topic,
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: c.name, Value: c.value}},
			}}
			require.EqualValues(t, c.want, r.do(1, increment).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode)
		}
		subtract := kmsg.NewPtrIncrementalAlterConfigsRequest()
		subtract.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic,
			Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "retention.ms", Op: kmsg.IncrementalAlterConfigOpSubtract, Value: new("1")}},
		}}
		require.EqualValues(t, kerr.InvalidConfig, r.do(1, subtract).(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode, "it is no list, of whatever topic")
		describe := kmsg.NewPtrDescribeConfigsRequest()
		describe.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "no such"}}
		require.EqualValues(t, kerr.InvalidTopicException, r.do(1, describe).(*kmsg.DescribeConfigsResponse).Resources[0].ErrorCode)

		create := kmsg.NewPtrCreateTopicsRequest()
		topic := kmsg.NewCreateTopicsRequestTopic()
		topic.Topic, topic.NumPartitions, topic.ReplicationFactor = "new", -1, -1
		topic.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Partition: 1, Replicas: []int32{1}}}
		topic.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "retention.ms", Value: new("soon")}}
		create.Topics = append(create.Topics, topic)
		require.EqualValues(t, kerr.InvalidConfig, r.do(1, create).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
	})
}
