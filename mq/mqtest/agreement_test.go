package mqtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The late broker hears from ZooKeeper later than the controller waits for it after a change.
func TestFixturesAreVisibleOnEveryBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 4, Servers: 1, Broker: mq.Config{ZookeeperSessionTimeout: 30 * time.Second}})
		client := c.Connect()
		others := []int32{1, 2, 3, 4}
		late := c.Controller()%4 + 1
		others = append(others[:late-1], others[late:]...)
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "moving", Assignment: [][]int32{others}}))
		c.Network.Delay(mqtest.Host(late), "zk-1", 2*time.Second)
		askLate := func(topic string) *kmsg.MetadataResponse {
			req := &kmsg.MetadataRequest{Version: 4, Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}}
			resp, err := client.RoundTrip(t.Context(), late, req)
			require.NoError(t, err)
			return resp.(*kmsg.MetadataResponse)
		}

		c.CreateTopic("created", 2)
		require.Len(t, askLate("created").Topics[0].Partitions, 2)
		c.Produce("produced", "tea")
		require.Len(t, askLate("produced").Topics[0].Partitions, 1)

		victim := others[0]
		if victim == c.Controller() {
			victim = others[1]
		}
		c.MoveLeader("moving", 0, others[2])
		require.Equal(t, others[2], askLate("moving").Topics[0].Partitions[0].Leader)
		c.MoveLeader("moving", 0, victim)
		c.Stop(victim)
		leader := c.WaitLeader("moving", 0, victim)
		require.Equal(t, leader, askLate("moving").Topics[0].Partitions[0].Leader)
		c.Restart(victim)
		require.Len(t, askLate("moving").Brokers, 4)
		c.WaitInSync("moving", 0, 3)
		require.Len(t, askLate("moving").Topics[0].Partitions[0].ISR, 3)

		c.Isolate(late) // its session lasts for longer than the Patience
		c.Patience = 10 * time.Second
		c.MoveLeader("moving", 0, victim)
		c.Heal()
	})
}
