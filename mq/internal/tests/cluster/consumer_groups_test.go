//go:build integration

package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/zk"
)

// rawConsumer is a member of group g of the consumer protocol that subscribes to topic t.
type rawConsumer struct {
	r     *rawClient
	id    string
	epoch int32
	topic [16]byte
	// owned is nil until the member has an assignment.
	owned []int32
	// due is when the next heartbeat is to be sent.
	due time.Time
}

// beat sends a heartbeat, with what the member has if tell is set.
func (c *rawConsumer) beat(tell bool) kerr.Code {
	c.r.t.Helper()
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.SetVersion(1)
	req.Group, req.MemberID, req.MemberEpoch = "g", c.id, c.epoch
	if c.epoch == 0 {
		req.RebalanceTimeoutMillis, req.SubscribedTopicNames = 10_000, []string{"t"}
	}
	if tell || c.epoch == 0 {
		req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	}
	if tell && len(c.owned) > 0 {
		req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: c.topic, Partitions: c.owned})
	}
	resp := c.r.ask("g", req, func(x kmsg.Response) int16 { return x.(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode }).(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp.ErrorCode == 0 {
		c.epoch, c.due = resp.MemberEpoch, time.Now().Add(time.Duration(resp.HeartbeatIntervalMillis)*time.Millisecond)
	}
	if a := resp.Assignment; a != nil {
		c.owned, c.due = []int32{}, time.Now() // to acknowledge it
		for _, t := range a.Topics {
			c.topic, c.owned = t.TopicID, t.Partitions
		}
	}
	return kerr.Code(resp.ErrorCode)
}

// settle sends heartbeats of all members until each has as many partitions as it is to have.
func settle(ctx context.Context, t *testing.T, want int, members ...*rawConsumer) {
	t.Helper()
	testwait.Until(t, "the group settles", func() bool {
		for _, c := range members {
			require.Zero(t, c.beat(true))
		}
		return !slices.ContainsFunc(members, func(c *rawConsumer) bool { return len(c.owned) != want || c.epoch != members[0].epoch })
	})
}

// A group of the consumer protocol goes on when its coordinator dies: members keep their epochs and partitions, and
// commits count.
func TestConsumerGroupSurvivesItsCoordinator(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 3}, 3, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		more := kmsg.NewPtrCreatePartitionsRequest()
		more.TimeoutMillis = 10_000
		more.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "t", Count: 4}}
		first, second := &rawConsumer{r: r, id: "m1"}, &rawConsumer{r: r, id: "m2"}
		settle(ctx, t, 1, first)
		require.Zero(t, r.do(r.any(), more).(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode)
		settle(ctx, t, 4, first) // the group has noticed
		settle(ctx, t, 2, first, second)

		commit := func(c *rawConsumer, epoch int32) kerr.Code {
			req := kmsg.NewPtrOffsetCommitRequest()
			req.SetVersion(9)
			req.Group, req.MemberID, req.Generation = "g", c.id, epoch
			req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: c.owned[0], Offset: 7, LeaderEpoch: -1}}}}
			code := func(x kmsg.Response) int16 { return x.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode }
			return kerr.Code(code(r.ask("g", req, code)))
		}
		require.Zero(t, commit(first, first.epoch))
		require.Equal(t, kerr.StaleMemberEpoch, commit(first, first.epoch+1))
		epoch, owned := first.epoch, slices.Clone(first.owned)
		require.NoError(t, c.Kill(r.coordinator("g")))
		require.Zero(t, first.beat(false))
		require.Zero(t, second.beat(false))
		require.Equal(t, epoch, first.epoch)
		require.Equal(t, owned, first.owned)

		fetch := func(member string, epoch int32) kmsg.OffsetFetchResponseGroup {
			req := kmsg.NewPtrOffsetFetchRequest()
			req.SetVersion(9)
			g := kmsg.NewOffsetFetchRequestGroup()
			g.Group, g.MemberID, g.MemberEpoch = "g", &member, epoch
			g.Topics = []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: first.owned[:1]}}
			req.Groups = append(req.Groups, g)
			return r.ask("g", req, func(x kmsg.Response) int16 { return x.(*kmsg.OffsetFetchResponse).Groups[0].ErrorCode }).(*kmsg.OffsetFetchResponse).Groups[0]
		}
		require.EqualValues(t, 7, fetch("m1", epoch).Topics[0].Partitions[0].Offset)
		require.EqualValues(t, kerr.StaleMemberEpoch, fetch("m1", epoch-1).ErrorCode)
		require.EqualValues(t, kerr.UnknownMemberID, fetch("m3", epoch).ErrorCode)

		describe := kmsg.NewPtrConsumerGroupDescribeRequest()
		describe.SetVersion(1)
		describe.Groups = []string{"g"}
		d := r.ask("g", describe, func(x kmsg.Response) int16 { return x.(*kmsg.ConsumerGroupDescribeResponse).Groups[0].ErrorCode }).(*kmsg.ConsumerGroupDescribeResponse).Groups[0]
		require.Equal(t, "Stable", d.State)
		require.Len(t, d.Members, 2)
		require.Equal(t, "t", d.Members[0].Assignment.TopicPartitions[0].Topic)
		synctest.Wait() // for all partitions to be loaded
		list := kmsg.NewPtrListGroupsRequest()
		list.SetVersion(5)
		list.TypesFilter = []string{"Consumer"}
		l := r.do(r.coordinator("g"), list).(*kmsg.ListGroupsResponse)
		require.Len(t, l.Groups, 1)
		require.Equal(t, "consumer", l.Groups[0].GroupType)
	})
}

// While one live broker's release lacks the consumer protocol, no member joins by it, and it is not advertised.
func TestConsumerGroupsWaitForUpgrades(t *testing.T) {
	withTopic(t, localcluster.Config{Brokers: 1}, 1, func(ctx context.Context, t *testing.T, c *localcluster.Cluster, r *rawClient) {
		knows := func() bool {
			versions := r.do(1, kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse)
			return slices.ContainsFunc(versions.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == 68 })
		}
		finalized := func() bool {
			versions := r.do(1, &kmsg.ApiVersionsRequest{Version: 4, NodeID: -1, ClientSoftwareName: "test", ClientSoftwareVersion: "1"}).(*kmsg.ApiVersionsResponse)
			return slices.ContainsFunc(versions.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
				return f.Name == "group.version" && f.MaxVersionLevel == 1
			})
		}
		require.True(t, knows())
		require.True(t, finalized())
		cl, err := c.Ensemble().Connect(ctx)
		require.NoError(t, err)
		defer func() { require.NoError(t, cl.Close()) }()
		_, err = cl.Set(ctx, zklayout.IncarnationPath(1), zklayout.EncodeIncarnation(zklayout.Incarnation{Release: release.Current}), zk.AnyVersion)
		require.NoError(t, err)
		testwait.Until(t, "the broker has noticed", func() bool { return !knows() })
		require.Equal(t, kerr.UnsupportedVersion, (&rawConsumer{r: r, id: "m"}).beat(false))
		require.False(t, finalized())
	})
}

func TestBoundsOfConsumerGroups(t *testing.T) {
	bounds := map[string]string{"group.consumer.max.size": "1", "group.consumer.min.heartbeat.interval.ms": "4000"}
	withTopic(t, localcluster.Config{Brokers: 1, Servers: 1, Broker: brokercfg.Config{Properties: bounds}}, 1, func(ctx context.Context, t *testing.T, _ *localcluster.Cluster, r *rawClient) {
		first := &rawConsumer{r: r, id: "first"}
		settle(ctx, t, 1, first)
		require.Zero(t, first.beat(true))
		require.Equal(t, 4*time.Second, time.Until(first.due), "the interval that the member is told")
		require.Equal(t, kerr.GroupMaxSizeReached, (&rawConsumer{r: r, id: "second"}).beat(false))
	})
}

// Each member sends heartbeats when it is told to. Time is the bubble's, so the machine's speed does not count.
func TestThousandMembersSettle(t *testing.T) {
	if testing.Short() {
		t.Skip("package consumergroup has the same without a broker")
	}
	inBubble(t, 2*time.Minute, func(ctx context.Context, t *testing.T) {
		r := newRawClient(ctx, t, startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1}))
		defer r.close()
		r.create("t", 2002, 1, nil)
		var members []*rawConsumer
		run := func() (beats int) {
			for slices.ContainsFunc(members, func(c *rawConsumer) bool { return len(c.owned) < 2 || c.epoch != int32(len(members)) }) {
				c := slices.MinFunc(members, func(a, b *rawConsumer) int { return a.due.Compare(b.due) })
				// The helper pause sleeps one nanosecond too long, and this heartbeat must be sent exactly when it is
				// due.
				time.Sleep(time.Until(c.due))
				require.NoError(t, ctx.Err())
				require.Zero(t, c.beat(true))
				beats++
			}
			return beats
		}
		for i := range 1000 {
			members = append(members, &rawConsumer{r: r, id: fmt.Sprint("m", i), due: time.Now().Add(time.Duration(i) * time.Millisecond)})
		}
		run()
		joined := time.Now()
		members = append(members, &rawConsumer{r: r, id: "newcomer"})
		beats := run()
		t.Logf("settled after %v and %d heartbeats", time.Since(joined), beats)
		require.LessOrEqual(t, time.Since(joined), brokercfg.Config{}.WithDefaults().GroupConsumerHeartbeatInterval)
		require.Less(t, beats, 1100)
	})
}
