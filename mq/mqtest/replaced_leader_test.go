package mqtest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// leaderCluster has the topic "t" with one record, led by broker 3.
func leaderCluster(t *testing.T) *mqtest.Cluster {
	c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
	require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{3, 1, 2}}}))
	c.Produce("t", "before")
	return c
}

func TestReplacedLeaderListsNoStaleEnd(t *testing.T) {
	for name, cut := range map[string]func(*mqtest.Cluster){
		"from all":          func(c *mqtest.Cluster) { c.Isolate(3) },
		"from the ensemble": func(c *mqtest.Cluster) { c.Network.Partition(mqtest.Host(3), "zk-1") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := leaderCluster(t)
				reader := c.Connect()
				cut(c)
				defer c.Heal()
				c.WaitLeader("t", 0, 3)
				c.Produce("t", "after")

				for _, id := range []int32{1, 2} { // so that the reader hears from broker 3 who leads
					c.Inject(kmsg.Metadata, mqtest.Fault{Broker: id, Drop: true, Times: mqtest.Always, Optional: true})
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				ends, err := reader.ListOffsets(ctx, "t", mq.OffsetLatest)
				require.Error(t, err, "the end is 2, and the replaced leader has listed %v", ends)
			})
		})
	}
}

func TestLeaderListsOffsetsWithoutTheEnsemble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaderCluster(t)
		reader := c.Connect()
		for _, id := range c.IDs() {
			c.Network.Partition(mqtest.Host(id), "zk-1")
		}
		defer c.Heal()
		for i := range 8 {
			testwait.Sleep(700 * time.Millisecond)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			ends, err := reader.ListOffsets(ctx, "t", mq.OffsetLatest)
			cancel()
			require.NoError(t, err, "call %d", i)
			require.EqualValues(t, 1, ends[0].Offset)
		}
	})
}
