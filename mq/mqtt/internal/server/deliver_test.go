//go:build integration

package server_test

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

func TestEachVersionAndQoS(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		for _, version := range []packet.Version{packet.V31, packet.V311, packet.V5} {
			for _, hello := range []func(string) *packet.Connect{clean, durable} {
				from, to := hello(fmt.Sprint("from", version)), hello(fmt.Sprint("to", version))
				from.Version, to.Version = version, version
				publisher, subscriber := a.connect(from), b.connect(to)
				for granted := range byte(3) {
					require.EqualValues(s, granted, subscriber.subscribe("a/+", granted))
					for qos := range byte(3) {
						publisher.publish("a/b", "x", qos)
						require.Equal(s, min(qos, granted), subscriber.receive("a/b", "x").QoS)
					}
				}
				subscriber.send(&packet.Unsubscribe{ID: 1, Filters: []string{"a/+"}})
				expect[*packet.Unsuback](subscriber)
				publisher.publish("a/b", "y", 1)
				subscriber.quiet(time.Second)
			}
		}
	})
}

func TestPublicationIsPlainRecord(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{Routes: []mqtt.Route{{Filter: "plant/#", Topic: "plant"}}})
		subscriber := g.connect(clean("s"))
		subscriber.subscribe("#", 1)
		properties := packet.Properties{
			PayloadIsUTF8: packet.Some(true), MessageExpiry: packet.Some[uint32](60), ContentType: packet.Some("text/plain"), ResponseTopic: "re", CorrelationData: []byte{0, 255},
			User: []packet.UserProperty{{Name: "k", Value: "1"}, {Name: "mqtt.client", Value: "boss"}, {Name: "k", Value: "2"}, {Name: "vivarium.id", Value: "7"}},
		}
		publisher := g.connect(clean("p"))
		publisher.publishWith(&packet.Publish{Topic: "plant/v1.2/heat", Payload: []byte("21"), QoS: 1, Properties: properties})
		require.Equal(s, properties, subscriber.receive("plant/v1.2/heat", "21").Properties)

		r := s.cluster.WaitRecords("plant", 1)[0]
		text := fmt.Appendf(nil, "%s=%s", r.Key, r.Value)
		for _, h := range r.Headers {
			text = fmt.Appendf(text, " %s=%s", h.Key, h.Value)
		}
		require.Equal(s, "plant/v1.2/heat=21 mqtt.qos=1 mqtt.client=p vivarium.subject=plant.v1/2.heat mqtt.expiry=60 mqtt.utf8=1 "+
			"mqtt.content-type=text/plain mqtt.response-topic=re mqtt.correlation-data=\x00\xff k=1 mqtt.user.mqtt.client=boss k=2 mqtt.user.vivarium.id=7", string(text))

		publisher.publish("other", "", 1)
		require.NotNil(s, s.cluster.WaitRecords("mqtt.messages", 1)[0].Value, "an empty payload is no tombstone")
	})
}

func TestKafkaRecordsReachSubscribers(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		away, subscriber := g.connect(durable("away")), g.connect(clean("s"))
		away.subscribe("#", 1)
		away.disconnect()
		subscriber.subscribe("#", 1)
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{TransactionalID: "t"})
		require.NoError(s, err)
		transact := func(value string, outcome error) {
			require.ErrorIs(s, producer.Transact(s.ctx, func(tx *mq.Transaction) error {
				require.NoError(s, tx.Send(&mq.Record{Topic: "mqtt.messages", Key: []byte("tx"), Value: []byte(value)}))
				time.Sleep(time.Second)
				return outcome
			}), outcome)
		}
		keys := [][]byte{nil, {}, []byte("a/#"), {0xff}, {'a', 0}, {1, 2}, []byte("\uffff"), []byte(strings.Repeat("x", 70_000))}
		for i, key := range keys {
			s.cluster.ProduceRecords(&mq.Record{Topic: "mqtt.messages", Key: key, Value: fmt.Append(nil, i), Headers: []mq.Header{
				{Key: "binary", Value: []byte{0xff}},
				{Key: "mqtt.qos", Value: []byte("9")},
				{Key: "mqtt.response-topic", Value: []byte("#")},
				{Key: "text", Value: []byte("t")},
				{Key: "lines", Value: []byte("a\nb")},
				{Key: "\u0085", Value: []byte("t")},
			}})
		}
		transact("aborted", errors.New("no"))
		transact("committed", nil)
		transact("aborted", errors.New("no"))
		for _, c := range []*client{subscriber, g.connect(durable("away"))} {
			for i := range keys {
				p := c.receive("mqtt.messages", fmt.Sprint(i))
				require.Equal(s, packet.Properties{User: []packet.UserProperty{{Name: "text", Value: "t"}}}, p.Properties)
			}
			require.EqualValues(s, 1, c.receive("tx", "committed").QoS)
			c.quiet(time.Second)
		}
		require.Zero(s, g.metric("clients_behind"))
	})
}

func TestSubscriptionOptions(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c, other := g.connect(clean("c")), g.connect(clean("other"))
		for i, sub := range []packet.Subscription{{Filter: "a/#", NoLocal: true}, {Filter: "+/b", QoS: 1, NoLocal: true, RetainAsPublished: true}} {
			c.subscribeWith(&packet.Subscribe{Subscriptions: []packet.Subscription{sub}, Properties: packet.Properties{SubscriptionIDs: []uint32{uint32(i + 7)}}})
		}
		c.publish("a/b", "own", 1)
		other.publish("$a/b", "hidden", 1)
		other.publishWith(&packet.Publish{Topic: "a/b", Payload: []byte("both"), QoS: 2, Retain: true})
		p := c.receive("a/b", "both")
		require.ElementsMatch(s, []uint32{7, 8}, p.Properties.SubscriptionIDs)
		require.True(s, p.QoS == 1 && p.Retain)
		other.publishWith(&packet.Publish{Topic: "a", Payload: []byte("one"), QoS: 2, Retain: true})
		require.False(s, c.receive("a", "one").Retain)
		c.quiet(time.Second)
	})
}

func TestAliasesAndClientLimits(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		hello := clean("s")
		hello.Properties = packet.Properties{TopicAliasMaximum: 1, ReceiveMaximum: 2, MaximumPacketSize: 64}
		subscriber, publisher := g.connect(hello), g.connect(clean("p"))
		subscriber.subscribe("#", 1)
		publisher.publishWith(&packet.Publish{Topic: "a", Payload: make([]byte, 64), QoS: 1, Properties: packet.Properties{TopicAlias: 3}})
		for i := range 3 {
			publisher.publishWith(&packet.Publish{Payload: fmt.Append(nil, i), QoS: 1, Properties: packet.Properties{TopicAlias: 3}})
		}
		first, second := expect[*packet.Publish](subscriber), expect[*packet.Publish](subscriber)
		require.Equal(s, "a 1 0,  1 1", fmt.Sprintf("%s %d %s, %s %d %s",
			first.Topic, first.Properties.TopicAlias, first.Payload, second.Topic, second.Properties.TopicAlias, second.Payload))
		subscriber.quiet(time.Second)
		subscriber.send(&packet.Puback{ID: second.ID})
		subscriber.receive("", "2")
		publisher.send(&packet.Publish{Properties: packet.Properties{TopicAlias: 4}})
		publisher.closed(packet.ProtocolError)
	})
}

func retain(topic, payload string, expiry uint32) *packet.Publish {
	p := &packet.Publish{Topic: topic, Payload: []byte(payload), QoS: 1, Retain: true}
	p.Properties.MessageExpiry = packet.Optional[uint32]{Value: expiry, Present: expiry > 0}
	return p
}

func TestRetained(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		publisher := s.start(1, mqtt.Config{}).connect(clean("p"))
		for _, p := range []*packet.Publish{retain("a", "old", 0), retain("b", "gone", 0), retain("a", "new", 0), retain("b", "", 0), retain("c", "c", 0)} {
			publisher.publishWith(p)
		}
		hello := durable("s")
		hello.Properties.ReceiveMaximum = 1
		g := s.start(2, mqtt.Config{})
		c := g.connect(hello)
		c.subscribe("#", 1)
		require.True(s, expect[*packet.Publish](c).Retain)
		c.disconnect()
		c = g.connect(hello) // the session has one in flight, and is owed the other
		p := c.receive("a", "new")
		require.True(s, p.Retain && p.Dup)
		require.True(s, c.receive("c", "c").Retain)
		for _, handling := range []packet.RetainHandling{packet.SendRetainedIfNew, packet.SendNoRetained} {
			c.subscribeWith(&packet.Subscribe{Subscriptions: []packet.Subscription{{Filter: "#", RetainHandling: handling}}})
			c.quiet(time.Second)
		}
		c.subscribeWith(&packet.Subscribe{Subscriptions: []packet.Subscription{{Filter: "c", RetainHandling: packet.SendRetainedIfNew}}})
		c.receive("c", "c")
	})
}

func TestExpiredRetainedMessagesLeaveTheirTopic(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(clean("c"))
		for _, p := range []*packet.Publish{retain("a", "old", 0), retain("a", "brief", 3), retain("b", "brief", 3), retain("b", "stays", 0)} {
			c.publishWith(p)
		}
		time.Sleep(1500 * time.Millisecond)
		c.subscribe("a", 0)
		require.EqualValues(s, 2, c.receive("a", "brief").Properties.MessageExpiry.Value)
		time.Sleep(2 * time.Second)
		c.subscribe("#", 0)
		c.receive("b", "stays")
		c.quiet(5 * time.Second)
		compacted := map[string]string{}
		for _, r := range s.cluster.Records("mqtt.retained") {
			compacted[string(r.Key)] = string(r.Value)
			if r.Value == nil {
				delete(compacted, string(r.Key))
			}
		}
		require.Equal(s, map[string]string{"b": "stays"}, compacted)
		require.Equal(s, 1, g.metric("retained_messages"))
	})
}

func TestSlowSubscriberLosesNothingAndDelaysNobody(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("mqtt.messages", 3)
		g := s.start(1, mqtt.Config{})
		slow, quick, publisher := g.connect(clean("slow")), g.connect(clean("quick")), g.connect(clean("p"))
		slow.subscribe("#", 1)
		quick.subscribe("#", 1)
		const messages, topics = 400, 5
		padding := strings.Repeat(" ", 16<<10)
		for i := range messages {
			publisher.publish(fmt.Sprint(i%topics), fmt.Sprint(i/topics+1, padding), 1)
			quick.receive(fmt.Sprint(i%topics), fmt.Sprint(i/topics+1, padding))
		}
		synctest.Wait()
		require.Equal(s, 1, g.metric("clients_behind"))
		require.LessOrEqual(s, g.metric("queued_bytes"), 1<<20+144<<10, "a full queue, one write buffer and the flights")
		got := map[string][]int{}
		for range messages {
			p := expect[*packet.Publish](slow)
			n, _ := strconv.Atoi(strings.TrimSpace(string(p.Payload)))
			got[p.Topic] = append(got[p.Topic], n)
			slow.send(&packet.Puback{ID: p.ID})
		}
		for topic, numbers := range got {
			checkNumbers(s, topic, numbers, messages/topics, false)
		}
		slow.quiet(time.Second)
		require.Zero(s, g.metric("clients_behind")+g.metric("queued_bytes"))
	})
}

func TestGatewayWithoutSubscribersFetchesNoPublications(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(durable("c"))
		c.subscribe("t", 1)
		c.disconnect()
		g.connect(clean("c")).disconnect() // ends the stored session, for which the gateway would read
		time.Sleep(2500 * time.Millisecond)
		before := s.cluster.Broker(1).Stats().Topics["mqtt.messages"].BytesOut
		publisher := g.connect(clean("p"))
		for i := range 3 {
			publisher.publish("t", fmt.Sprint(i), 1)
			time.Sleep(700 * time.Millisecond)
		}
		publisher.publish("t", "missed", 0)
		synctest.Wait()
		require.Equal(s, before, s.cluster.Broker(1).Stats().Topics["mqtt.messages"].BytesOut)
		s.plant(session.State{ClientID: "c", Expiry: 60, Subscriptions: []session.Subscription{{Filter: "t", QoS: 1}}})
		c = g.connect(durable("c"))
		for i := range 3 {
			c.receive("t", fmt.Sprint(i))
		}
		c.quiet(2 * time.Second)
	})
}

// The fetches that are under way when the last subscriber leaves are the last.
func TestGatewayStopsFetchingWithItsLastSubscriber(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c, publisher := g.connect(clean("c")), g.connect(clean("p"))
		c.subscribe("t", 1)
		publisher.publish("t", "read", 1)
		c.receive("t", "read")
		c.disconnect()
		fetchedAfter := func(messages int) int64 {
			for range messages {
				synctest.Wait()
				publisher.publish("t", "unread", 1)
			}
			synctest.Wait()
			return s.cluster.Broker(1).Stats().Topics["mqtt.messages"].BytesOut
		}
		require.Equal(s, fetchedAfter(3), fetchedAfter(3))
		c = g.connect(clean("c"))
		c.subscribe("t", 1)
		publisher.publish("t", "read again", 1)
		c.receive("t", "read again")
	})
}

func TestNewPartitionsAndNewTopics(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(durable("c"))
		c.subscribe("#", 1)
		require.NoError(s, s.kafka.CreatePartitions(s.ctx, "mqtt.messages", 2))
		producer, err := s.kafka.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
		require.NoError(s, err)
		require.NoError(s, producer.SendSync(s.ctx, &mq.Record{Topic: "mqtt.messages", Partition: 1, Key: []byte("a"), Value: []byte("1")}))
		c.receive("a", "1")

		require.NoError(s, s.kafka.DeleteTopics(s.ctx, "mqtt.messages"))
		c.closed(packet.ServerShuttingDown)
		g.connect(clean("p")).publish("a", "2", 1)
		g.connect(durable("c")).receive("a", "2")
	})
}

func TestSharedSubscription(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		publisher := a.connect(clean("p"))
		publisher.publish("jobs/0", "before", 1)
		x, y := a.connect(clean("x")), a.connect(clean("y"))
		require.Equal(s, packet.GrantedQoS1, x.subscribe("$share/g/jobs/+", 2))
		y.subscribe("$share/g/jobs/+", 1)
		for _, topic := range []string{"jobs/1", "other", "jobs/1"} {
			publisher.publish(topic, "job", 1)
		}
		x.receive("jobs/1", "job")
		expect[*packet.Publish](y)
		x.quiet(time.Second)

		z := b.connect(durable("z"))
		z.subscribe("$share/g/jobs/+", 1)
		x.disconnect()
		require.NoError(s, y.conn.Close()) // without having acknowledged
		z.receive("jobs/1", "job")
		z.quiet(time.Second)
		z.disconnect()
		publisher.publish("jobs/2", "kept", 1)
		z = a.connect(durable("z"))
		z.receive("jobs/2", "kept")

		a.connect(clean("z")).subscribe("$share/h/#", 1)
		a.kill()
		s.awaitZnodes("/mqtt/shares", 0)
		testwait.Within(s, 2*time.Minute, "the queues are deleted", func() bool {
			groups, err := s.kafka.ListGroups(s.ctx)
			return err == nil && len(groups) == 1 && groups[0].Group == "mqtt.sessions"
		})
	})
}

func TestStuckMemberHoldsOnlyWhatItWasSent(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		hello := clean("stuck")
		hello.Properties.ReceiveMaximum = 1
		stuck, publisher := a.connect(hello), a.connect(clean("p"))
		stuck.subscribe("$share/g/t", 1)
		const messages = 100
		for range messages {
			publisher.publish("t", "job", 1)
		}
		expect[*packet.Publish](stuck)
		time.Sleep(300 * time.Millisecond) // its gateway has fetched them all
		idle, began := b.connect(clean("idle")), time.Now()
		idle.subscribe("$share/g/t", 1)
		for range messages - 1 {
			idle.receive("t", "job")
		}
		require.Less(s, time.Since(began), 40*time.Second)
	})
}

func TestManyStuckSubscribersLeaveSpaceForABurst(t *testing.T) {
	if testing.Short() {
		t.Skip("it needs 280 clients")
	}
	withStage(t, 1, func(s *stage) {
		s.cluster.CreateTopic("mqtt.messages", 2)
		g := s.start(1, mqtt.Config{})
		connect := func(id string, topics ...string) *client {
			hello := clean(id)
			hello.Properties.ReceiveMaximum = 1
			c := g.connect(hello)
			for _, topic := range topics {
				c.subscribe(topic, 1)
			}
			return c
		}
		publisher, quick, padding := connect("p"), connect("quick", "burst"), strings.Repeat(" ", 8<<10)
		stuck := make([]*client, 280)
		for i := range stuck {
			stuck[i] = connect(fmt.Sprint("stuck", i), "stuck/+")
		}
		const messages, topics = 120, 4 // nearly fill a queue
		for i := range messages {
			publisher.publish(fmt.Sprint("stuck/", i%topics), fmt.Sprint(i/topics+1, padding), 1)
		}
		synctest.Sleep(12 * time.Second)
		before := g.metric("fell_behind_total")
		for range 10 {
			publisher.publish("burst", padding, 1)
		}
		for range 10 {
			quick.receive("burst", padding)
		}
		require.Equal(s, before, g.metric("fell_behind_total"))

		got := map[string][]int{}
		for range messages {
			p := expect[*packet.Publish](stuck[0])
			n, _ := strconv.Atoi(strings.TrimSpace(string(p.Payload)))
			got[p.Topic] = append(got[p.Topic], n)
			stuck[0].send(&packet.Puback{ID: p.ID})
		}
		for topic, numbers := range got {
			checkNumbers(s, topic, numbers, messages/topics, false)
		}
		stuck[0].quiet(time.Second)
	})
}
