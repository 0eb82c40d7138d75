package mqtt_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func TestSessionResumesBesideLeaderlessPartition(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "mqtt.messages", Assignment: [][]int32{{3}, {1}}}))
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(s, err)
		write := func(partition int32, value string) {
			require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "mqtt.messages", Partition: partition, Key: []byte("t"), Value: []byte(value)}))
		}
		g := s.start(1, mqtt.Config{})
		c := g.connect(durable("c"))
		c.subscribe("t", 1)
		write(0, "acknowledged")
		c.receive("t", "acknowledged")
		write(1, "in flight")
		expect[*packet.Publish](c)
		c.disconnect()
		write(0, "late")
		s.cluster.Stop(3)
		write(1, "missed")

		c = g.connect(durable("c"))
		require.True(s, c.receive("t", "in flight").Dup)
		c.receive("t", "missed")
		s.eventually("the gateway notices", func() bool { return g.Health() != nil })
		began := time.Now()
		g.connect(clean("new")).subscribe("other", 1)
		require.Less(s, time.Since(began), 2*time.Second)
		write(1, "new")
		c.receive("t", "new")
		s.cluster.Restart(3)
		c.receive("t", "late")
		c.quiet(2 * time.Second)
	})
}

func TestRetentionPassesSession(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c, publisher := g.connect(durable("c")), g.connect(clean("p"))
		c.subscribe("t", 1)
		publisher.publish("t", "in flight", 1)
		expect[*packet.Publish](c)
		c.disconnect()
		publisher.publish("t", "missed", 1)
		time.Sleep(3500 * time.Millisecond) // the tail has passed it
		_, err := s.kafka.DeleteRecords(s.ctx, "mqtt.messages", map[int32]int64{0: -1})
		require.NoError(s, err)
		c = g.connect(durable("c"))
		s.eventually("the client has caught up", func() bool { return g.metric("clients_behind") == 0 })
		publisher.publish("t", "new", 1)
		c.receive("t", "new")
	})
}

func TestRouteAddedByRollingDeploy(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("plant", 1)
		s.cluster.ProduceRecords(&mq.Record{Topic: "plant", Key: []byte("t"), Value: []byte("history")})
		old := s.start(1, mqtt.Config{})
		plain, member := old.connect(durable("plain")), old.connect(durable("member"))
		plain.subscribe("t", 2)
		member.subscribe("$share/g/t", 1)
		upgraded := s.start(2, mqtt.Config{Routes: []mqtt.Route{{Filter: "t", Topic: "plant"}}})
		publisher := upgraded.connect(clean("p"))
		for _, payload := range []string{"first", "second"} {
			publisher.publish("t", payload, 2)
			time.Sleep(300 * time.Millisecond)
			for id, c := range map[string]*client{"plain": plain, "member": member} {
				c.disconnect()
				c = upgraded.connect(durable(id))
				c.receive("t", payload)
				c.quiet(time.Second)
				c.disconnect()
			}
			plain, member = old.connect(durable("plain")), old.connect(durable("member"))
		}
		plain.disconnect()
		plain = upgraded.connect(durable("plain"))
		publisher.publish("t", "in flight", 1)
		expect[*packet.Publish](plain)
		plain.disconnect()
		require.True(s, old.connect(durable("plain")).receive("t", "in flight").Dup)
	})
}

func TestMembersWorkTogetherAfterGatewayIsKilled(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		lost, publisher := a.connect(durable("lost")), b.connect(clean("p"))
		lost.subscribe("$share/g/t", 1)
		const jobs = 10
		for i := range jobs {
			publisher.publish("t", fmt.Sprint(i), 1)
			expect[*packet.Publish](lost)
		}
		a.kill()
		heir, got := b.connect(clean("heir")), map[string]bool{}
		heir.subscribe("$share/g/t", 1)
		for range jobs { // no message waits for the acknowledgement of another
			got[string(expect[*packet.Publish](heir).Payload)] = true
		}
		require.Len(s, got, jobs)
	})
}

func TestEndedSharedSubscriptionLeavesNothing(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		c := s.start(1, mqtt.Config{}).connect(clean("c"))
		c.subscribe("$share/g/t", 1)
		s.cluster.ProduceRecords(&mq.Record{Topic: "mqtt.messages", Key: []byte("t"), Value: []byte("job")})
		c.receive("t", "job")
		s.awaitZnodes("/config/groups", 1)
		c.disconnect()
		s.awaitZnodes("/config/groups", 0)
	})
}

func TestManyStuckMembersDoNotStopAnother(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		for i := range 40 {
			g.connect(clean(fmt.Sprint("stuck", i))).subscribe("$share/g/t", 1)
		}
		jobs := make([]*mq.Record, 700)
		for i := range jobs {
			jobs[i] = &mq.Record{Topic: "mqtt.messages", Key: []byte("t"), Value: []byte("job")}
		}
		s.cluster.ProduceRecords(jobs...)
		time.Sleep(2500 * time.Millisecond) // the stuck ones have taken all that they get
		synctest.Wait()
		quick := g.connect(clean("quick"))
		quick.subscribe("$share/g/t", 1)
		for range len(jobs) / 2 {
			quick.receive("t", "job")
		}
	})
}
