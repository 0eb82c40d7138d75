package mqtest_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// Whatever a test does next to a broker whose disk hangs or is full, virtual time goes on and the test ends.
func TestSickDisk(t *testing.T) {
	faults := map[string]func(*mqtest.Cluster, int32){"hang": (*mqtest.Cluster).HangDisk, "full": (*mqtest.Cluster).FillDisk}
	endings := map[string]func(c *mqtest.Cluster, id int32) (healthy bool){
		"cleanup": func(*mqtest.Cluster, int32) bool { return false },
		"heal":    func(c *mqtest.Cluster, id int32) bool { c.HealDisk(id); return true },
		"kill":    func(c *mqtest.Cluster, id int32) bool { c.Kill(id); c.Restart(id); c.Heal(); return true },
		"stop":    func(c *mqtest.Cluster, id int32) bool { c.Stop(id); c.Restart(id); c.Heal(); return true },
	}
	for fault, inject := range faults {
		for ending, end := range endings {
			t.Run(fault+"/"+ending, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := mqtest.Start(t)
					client := c.Connect()
					require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 3}))
					p, err := client.NewProducer(mq.ProducerConfig{})
					require.NoError(t, err)
					send := func(within time.Duration) error {
						ctx, cancel := context.WithTimeout(t.Context(), within)
						defer cancel()
						return p.SendSync(ctx, &mq.Record{Topic: "t", Value: []byte(strconv.Itoa(int(within)))})
					}
					require.NoError(t, send(time.Minute))
					sick := c.WaitLeader("t", 0)
					inject(c, sick)
					if send(3*time.Second) == nil && fault == "hang" {
						require.NotEqual(t, sick, c.Leader("t", 0), "a leader whose disk hangs acknowledges nothing")
					}
					if end(c, sick) {
						require.NoError(t, send(time.Minute))
						c.WaitInSync("t", 0, 3)
					}
				})
			})
		}
	}
}
