//go:build integration

package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
)

// cutOff separates a broker from the ensemble.
func cutOff(c *localcluster.Cluster, id int32) {
	for s := 1; s <= 3; s++ {
		memoryOf(c).Partition(datadir.BrokerName(id), fmt.Sprintf("zk-%d", s))
	}
}

// deleteTopic deletes a topic by asking a broker.
func (r *rawClient) deleteTopic(id int32, name string) {
	r.t.Helper()
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.SetVersion(5)
	req.TimeoutMillis, req.TopicNames = 10_000, []string{name}
	require.Zero(r.t, r.do(id, req).(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode)
}

// createOn creates a topic of one partition with one replica, and returns the error code.
func (r *rawClient) createOn(id int32, name string, replica int32) int16 {
	r.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.SetVersion(4)
	req.TimeoutMillis = 10_000
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, -1, -1
	t.ReplicaAssignment = []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{replica}}}
	req.Topics = append(req.Topics, t)
	return r.do(id, req).(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode
}

// A broker that has not heard yet that a topic was deleted takes what clients send to a new topic of this name for the
// old one's, acknowledges it and deletes it: there is no new topic until it has heard.
func TestNewTopicWaitsForTheOldToGo(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{})
		r := newRawClient(ctx, t, c)
		defer r.close()
		controller := c.Controller()
		late := controller%3 + 1
		require.Zero(t, r.createOn(controller, "t", late))
		r.mustProduce("t", 0, -1, records(nil, "old"))
		cutOff(c, late)
		r.deleteTopic(controller, "t")
		require.Zero(t, r.createOn(controller, "t", late))
		want := []string{"new"}
		if img := c.Broker(controller).View().Image(); img.Leader(img.Partition("t", 0)) == late { // as clients are told
			p, err := r.produce(late, "t", 0, -1, records(nil, "early"))
			require.NoError(t, err)
			require.Zero(t, p.ErrorCode)
			want = []string{"early", "new"}
		}
		memoryOf(c).Heal()
		require.NoError(t, c.Settle(ctx))
		r.mustProduce("t", 0, -1, records(nil, "new"))
		require.Len(t, r.readAll(late, "t", 0), len(want), "acknowledged: %q", want)
	})
}

// What a broker has confirmed to be deleted is not there again after a power failure: nobody would delete it any more.
func TestDeletedTopicsLeaveNoDirectories(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Seed: 1})
		r := newRawClient(ctx, t, c)
		defer r.close()
		for i := range 10 {
			r.create(fmt.Sprint("t", i), 1, 1, nil)
			r.mustProduce(fmt.Sprint("t", i), 0, -1, records(nil, "a"))
		}
		for i := range 10 {
			r.deleteTopic(1, fmt.Sprint("t", i))
		}
		testwait.Until(t, "tombstones go", func() bool { return len(c.Broker(1).View().Image().Tombstones) == 0 })
		topics := dataFile(c.Broker(1), topicsDir)
		require.NoError(t, c.Kill(1))
		left, err := c.Disk(1).ReadDir(topics)
		require.NoError(t, err)
		require.Empty(t, left)
	})
}

// Cluster tells of the new topic, also when a broker has not heard yet that the old one is gone.
func TestClusterKnowsTheNewTopic(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Broker: brokercfg.Config{ZookeeperSessionTimeout: 20 * time.Second}})
		r := newRawClient(ctx, t, c)
		defer r.close()
		if c.Controller() == 1 {
			require.NoError(t, c.Stop(ctx, 1))
			testwait.Until(t, "another broker is the controller", func() bool { return c.Controller() > 1 }) // or 1 may win again
			require.NoError(t, c.Restart(ctx, 1))
		}
		require.NoError(t, c.Settle(ctx))
		controller := c.Controller()
		require.Greater(t, controller, int32(1))
		require.Zero(t, r.createOn(controller, "t", 2))
		testwait.Until(t, "broker 1 knows the topic", func() bool { return c.Broker(1).View().Image().Partition("t", 0) != nil })
		cutOff(c, 1)
		r.deleteTopic(controller, "t")
		require.Zero(t, r.createOn(controller, "t", 3))
		require.Equal(t, int32(3), c.Leader("t", 0))
		require.Equal(t, []int32{3}, c.InSync("t", 0))
	})
}
