package mqtest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestRunningJobOutlivesAConnectionThatItsLeaderCloses(t *testing.T) {
	hangDisk := func(c *mqtest.Cluster) {
		c.HangDisk(3)
		c.Produce("other", "blocked") // the broker resigns, and closes all connections to end this request
	}
	for name, test := range map[string]struct {
		replicas []int32
		fault    func(*mqtest.Cluster)
	}{
		"kill":                    {[]int32{3, 1, 2}, func(c *mqtest.Cluster) { c.Kill(3) }},
		"hung disk":               {[]int32{3, 1, 2}, hangDisk},
		"hung disk, no successor": {[]int32{3}, hangDisk},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := mqtest.Start(t, mq.ClusterConfig{Brokers: 3, Servers: 1})
				defer c.Heal()
				for topic, replicas := range map[string][]int32{"t": test.replicas, "other": {3, 1, 2}} {
					require.NoError(t, c.Connect().CreateTopic(t.Context(), mq.TopicSpec{Name: topic, Assignment: [][]int32{replicas}}))
					c.Produce(topic, "job")
				}

				var jobs longJobs
				jobs.receive(t, c, mq.QueueConfig{})
				for partition := range int32(4) { // so that the failing leader could still save a release
					c.MoveLeader("__share_group_state", partition, 2)
				}
				jobs.receive(t, c, mq.QueueConfig{})

				test.fault(c)
				c.WaitLeader("other", 0, 3)
				c.Heal()
				testwait.Sleep(35 * time.Second)
				require.Zero(t, jobs.cancelled.Load())
				require.EqualValues(t, 1, jobs.begun.Load())
			})
		})
	}
}
