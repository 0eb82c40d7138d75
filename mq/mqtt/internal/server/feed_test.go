//go:build integration

package server_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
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
		g = s.start(2, mqtt.Config{}) // whose index is empty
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

// A leader that is cut off does not know yet that it has been replaced, and gives an end that the session has passed.
func TestSessionResumesBesideReplacedLeader(t *testing.T) {
	for _, inFlight := range []bool{false, true} {
		t.Run(fmt.Sprint("in flight ", inFlight), func(t *testing.T) {
			withStage(t, 3, func(s *stage) {
				require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "mqtt.messages", Assignment: [][]int32{{3, 1}}}))
				a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
				c, publisher := a.connect(durable("c")), a.connect(clean("p"))
				c.subscribe("t", 2)
				s.cluster.Isolate(3)
				s.cluster.WaitLeader("mqtt.messages", 0, 3)
				publisher.publish("t", "once", 2)
				if inFlight {
					expect[*packet.Publish](c)
				} else {
					c.receive("t", "once")
				}
				c.disconnect()
				for _, id := range []int32{1, 2} { // so that the gateway hears from broker 3 who leads
					s.cluster.Inject(kmsg.Metadata, mqtest.Fault{Broker: id, Drop: true, Times: mqtest.Always, Optional: true})
				}
				c = b.dial(packet.V5)
				c.send(durable("c"))
				synctest.Wait()
				s.cluster.Heal()
				require.True(s, expect[*packet.Connack](c).SessionPresent)
				if inFlight {
					c.receive("t", "once")
				}
				publisher.publish("t", "next", 2)
				c.receive("t", "next")
			})
		})
	}
}

func TestSessionResumesInALogThatHasLostRecords(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		info, err := s.kafka.DescribeTopic(s.ctx, "mqtt.messages")
		require.NoError(s, err)
		log := fmt.Sprintf("%s@%x", info.Name, info.ID[:6])
		s.plant(session.State{
			ClientID: "c", Expiry: 60, Subscriptions: []session.Subscription{{Filter: "t", QoS: 1}},
			Next: session.Offsets{log: {10}}, Sent: []session.Sent{{Log: log, Offset: 9, ID: 1, QoS: 1}},
		})
		c := g.connect(durable("c"))
		g.connect(clean("p")).publish("t", "new", 1)
		c.receive("t", "new")
	})
}

// More sessions than a gateway resumes at a time have a message in flight that it cannot read.
func TestSessionsThatWaitForALeaderKeepNoOtherOut(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs 35 clients and three nodes")
	}
	withStage(t, 3, func(s *stage) {
		for topic, broker := range map[string]int32{"mqtt.messages": 1, "sick": 3} {
			require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{{broker}}}))
		}
		g := s.start(1, mqtt.Config{Routes: []mqtt.Route{{Filter: "sick", Topic: "sick"}}})
		well, waiting := g.connect(durable("well")), make([]*client, 33)
		well.subscribe("well", 1)
		for i := range waiting {
			waiting[i] = g.connect(durable(fmt.Sprint(i)))
			waiting[i].subscribe("sick", 1)
		}
		publisher := g.connect(clean("p"))
		publisher.publish("sick", "x", 1)
		publisher.publish("well", "x", 1)
		for _, c := range append(waiting, well) {
			expect[*packet.Publish](c)
			c.disconnect()
		}
		g = s.start(2, mqtt.Config{Routes: []mqtt.Route{{Filter: "sick", Topic: "sick"}}}) // whose index is empty
		s.cluster.Stop(3)
		s.eventually("the gateway notices", func() bool { return g.Health() != nil })
		for i := range waiting {
			waiting[i] = g.dial(packet.V5)
			waiting[i].send(durable(fmt.Sprint(i)))
		}
		time.Sleep(1700 * time.Millisecond)
		g.connect(durable("well")).receive("well", "x")
		s.cluster.Restart(3)
		for _, c := range waiting {
			require.Equal(s, packet.Success, expect[*packet.Connack](c).Code)
			c.receive("sick", "x")
		}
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
		synctest.Sleep(2500 * time.Millisecond) // the stuck ones have taken all that they get
		quick := g.connect(clean("quick"))
		quick.subscribe("$share/g/t", 1)
		for range len(jobs) / 2 {
			quick.receive("t", "job")
		}
	})
}

func TestGatewayStartsBesideLeaderlessPartition(t *testing.T) {
	withStage(t, 3, func(s *stage) {
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "mqtt.messages", Assignment: [][]int32{{1}, {3}}}))
		require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: "sick", Assignment: [][]int32{{3}}}))
		spec := mq.TopicSpec{Name: "mqtt.retained", Assignment: [][]int32{{3}}, Configs: map[string]string{"cleanup.policy": "compact"}}
		require.NoError(s, s.kafka.CreateTopic(s.ctx, spec))
		const well, sick = "a", "sick"
		require.Zero(s, mq.DefaultPartitioner(&mq.Record{Key: []byte(well)}, 2, 0))
		cfg := mqtt.Config{Routes: []mqtt.Route{{Filter: sick, Topic: "sick"}}}
		g := s.start(1, cfg)
		old, publisher := g.connect(durable("old")), g.connect(clean("p"))
		publisher.publishWith(&packet.Publish{Topic: "state", Payload: []byte("kept"), QoS: 1, Retain: true})
		publisher.publish(sick, "history", 1)
		old.subscribe(sick, 1)
		old.disconnect()
		publisher.publish(sick, "not kept", 0)
		publisher.publish(sick, "missed", 1)
		require.NoError(s, g.Shutdown(s.ctx))
		s.cluster.Stop(3)

		g = s.start(1, cfg)
		old, publisher = g.connect(durable("old")), g.connect(clean("p"))
		require.ErrorContains(s, g.Health(), "has no leader")
		present, absent, late := g.connect(clean("present")), g.connect(durable("absent")), g.connect(clean("late"))
		late.subscribe("state", 1)
		for _, c := range []*client{present, absent, late} {
			c.subscribe(well, 1)
		}
		present.subscribe(sick, 1)
		absent.subscribe(sick, 1)
		absent.disconnect()
		publisher.publish(well, "served", 1)
		present.receive(well, "served")
		late.receive(well, "served")
		member := g.connect(clean("member"))
		member.send(&packet.Subscribe{ID: 1, Subscriptions: []packet.Subscription{{Filter: "$share/g/sick", QoS: 1}}})
		member.closed(packet.ServerBusy)
		publisher.send(&packet.Publish{Topic: sick, Payload: []byte("waited"), QoS: 1, ID: 9})

		s.cluster.Restart(3)
		expect[*packet.Puback](publisher)
		old.receive(sick, "missed")
		old.receive(sick, "waited")
		present.receive(sick, "waited")
		require.True(s, late.receive("state", "kept").Retain)
		absent = s.start(2, cfg).connect(durable("absent"))
		got := []string{string(expect[*packet.Publish](absent).Payload), string(expect[*packet.Publish](absent).Payload)}
		require.ElementsMatch(s, []string{"served", "waited"}, got)
		s.eventually("the gateway is healthy", func() bool { return g.Health() == nil })
		require.EqualValues(s, 1, g.connect(clean("member")).subscribe("$share/g/sick", 1))
	})
}

// Stored sessions begin at the end of a newly routed topic, so only they make a gateway wait for that end.
func TestNewRouteToLeaderlessPartition(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for leaders several times")
	}
	withStage(t, 3, func(s *stage) {
		for _, topic := range []string{"first", "second"} {
			require.NoError(s, s.kafka.CreateTopic(s.ctx, mq.TopicSpec{Name: topic, Assignment: [][]int32{{3}}}))
			s.cluster.Produce(topic, "history")
		}
		s.cluster.Stop(3)
		c := s.start(1, mqtt.Config{Routes: []mqtt.Route{{Filter: "t", Topic: "first"}}}).connect(durable("c"))
		c.subscribe("#", 1)
		g := s.start(2, mqtt.Config{Routes: []mqtt.Route{{Filter: "t", Topic: "second"}}})
		s.eventually("the gateway says why it waits", func() bool { return strings.Contains(fmt.Sprint(g.Health()), "new route") })
		s.cluster.Restart(3)
		s.eventually("the gateway serves", func() bool { return g.Health() == nil })
		s.cluster.Produce("first", "new")
		c.receive("first", "new")
		c.disconnect()
		g.connect(durable("c")).quiet(2 * time.Second)
	})
}
