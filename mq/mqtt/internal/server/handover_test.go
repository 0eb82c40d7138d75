//go:build integration

package server_test

import (
	"bytes"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

// plant stores a session, as another gateway would have left it.
func (s *stage) plant(state session.State) {
	synctest.Wait() // the sweepers have had their first look
	_, err := s.zookeeper().Create(s.ctx, "/mqtt/sessions/"+state.ClientID, state.Encode(), zk.Persistent)
	require.NoError(s, err)
}

func storedWill(payload string) *session.Will {
	return &session.Will{Packet: packet.Append(nil, packet.V5, &packet.Publish{Topic: "wills", Payload: []byte(payload)})}
}

func (s *stage) values() []string { return mqtest.Values(s.cluster.Records("mqtt.messages")) }

// The topic of a sequence id has been deleted, or created anew with fewer partitions.
func TestSequenceIDOfALostPartitionLocksNobodyOut(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g, will := s.start(1, mqtt.Config{}), storedWill("will")
		will.SequenceID = &session.SequenceID{Topic: "mqtt.messages", Partition: 7, Producer: 1 << 40}
		s.plant(session.State{ClientID: "c", Expiry: 60, Will: will, Received: map[uint16]*session.SequenceID{1: {Topic: "gone", Producer: 1 << 40}}})
		g.connect(durable("c")).publish("t", "again", 2)
		require.Equal(s, []string{"will", "again"}, s.values())
	})
}

// A gateway has died while it wrote three publications of QoS 2. Their clients return when the brokers have forgotten
// the producer.
func TestQoS2OutlastsItsProducerID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)}
		cfg.Broker.Properties = map[string]string{"producer.id.expiration.ms": "40000", "producer.id.expiration.check.interval.ms": "1000"}
		cluster := mqtest.Start(t, cfg)
		s := &stage{t, t.Context(), cluster, cluster.Connect(), cluster.Addrs(), cluster.Ensemble().Addrs()}
		s.start(1, mqtt.Config{}).kill()
		producer, err := s.kafka.NewProducerID(s.ctx)
		require.NoError(s, err)
		ids := []string{"passed", "written", "unwritten"}
		for i, id := range ids {
			sequenceID := &session.SequenceID{Topic: "mqtt.messages", Producer: producer, Sequence: int32(i)}
			s.plant(session.State{ClientID: id, Expiry: 3600, Received: map[uint16]*session.SequenceID{1: sequenceID}})
			if id != "unwritten" {
				require.NoError(s, s.kafka.SendSequenced(s.ctx, &mq.Record{Topic: sequenceID.Topic, Value: []byte(id)}, producer, sequenceID.Sequence))
			}
		}
		g := s.start(2, mqtt.Config{})
		g.connect(clean("bystander")).quiet(50 * time.Second)
		for _, id := range []string{"passed", "unwritten", "written"} {
			g.connect(durable(id)).publish("t", id, 2)
		}
		require.Equal(s, ids, s.values())
	})
}

// The gateway that saw the clients leave has a clock that is ahead, and could not finish.
func TestWhatIsDueAtOnceNeedsNoClock(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g, left, begun := s.start(1, mqtt.Config{}), time.Now().Add(time.Hour).UnixMilli(), storedWill("begun")
		begun.Delay, begun.SequenceID = 5, &session.SequenceID{Topic: "mqtt.messages", Producer: 1 << 40}
		s.plant(session.State{ClientID: "a", Left: left, Will: storedWill("no delay"), Expiry: 60})
		s.plant(session.State{ClientID: "b", Left: left, Will: begun, Expiry: 60})
		s.plant(session.State{ClientID: "c", Left: left})
		g.connect(durable("a"))
		g.connect(durable("b"))
		require.False(s, g.connect(durable("c")).ack.SessionPresent)
		require.Equal(s, []string{"no delay", "begun"}, s.values())
	})
}

// The first gateway's attempt to send the will reaches the broker after the client has returned elsewhere.
func TestLateWillReplacesNoRetainedMessage(t *testing.T) {
	for _, expiry := range []packet.Properties{{}, {MessageExpiry: packet.Some[uint32](600)}} {
		withStage(t, 1, func(s *stage) {
			a, b, hello := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{}), clean("c")
			hello.Will = &packet.Will{Topic: "status", Payload: []byte("offline"), QoS: 1, Retain: true, Properties: expiry}
			online := &packet.Publish{Topic: "status", Payload: []byte("online"), QoS: 1, Retain: true}
			c := a.connect(hello)
			c.publishWith(online)
			s.cluster.Network.Partition(a.host, mqtest.Host(1))
			require.NoError(s, c.conn.Close())
			time.Sleep(time.Second)
			c = b.connect(hello)
			c.publishWith(online)
			s.cluster.Heal()
			time.Sleep(15 * time.Second)
			c.subscribe("status", 1)
			c.receive("status", "online")
			require.Equal(s, []string{"online", "offline", "online"}, s.values())
		})
	}
}

// The first gateway is cut off when it gets a publication, or reads it only after the client has gone on elsewhere.
func TestLatePublicationReplacesNoRetainedMessage(t *testing.T) {
	for _, unreachable := range []string{"mq-1", "zk-1"} {
		t.Run(unreachable, func(t *testing.T) {
			withStage(t, 1, func(s *stage) {
				status := func(payload string) *packet.Publish {
					return &packet.Publish{Topic: "status", Payload: []byte(payload), QoS: 1, ID: 9, Retain: true}
				}
				a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
				old := a.connect(clean("c"))
				old.publishWith(status("first"))
				s.cluster.Network.Partition(a.host, unreachable)
				old.quiet(time.Second / 2)
				if unreachable == "mq-1" {
					old.send(status("late"))
				}
				c := b.connect(clean("c"))
				c.publishWith(status("last"))
				if unreachable == "zk-1" {
					old.send(status("late"))
				}
				synctest.Wait()
				s.cluster.Heal()
				c.quiet(5 * time.Second)
				c.subscribe("status", 1)
				c.receive("status", "last")
			})
		})
	}
}

// A client publishes, disconnects and returns at once, while its first gateway is still writing the publication.
func TestTakeoverLetsADisconnectArrive(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		old := g.connect(withWill(clean("c"), 0))
		old.publishWith(&packet.Publish{Topic: "t", Payload: []byte("first"), QoS: 1, Retain: true})
		s.cluster.Network.Delay(g.host, mqtest.Host(1), 5*time.Millisecond)
		old.publishWith(&packet.Publish{Topic: "t", Payload: []byte("last"), Retain: true})
		old.send(&packet.Disconnect{})
		g.connect(clean("c"))
		time.Sleep(time.Second)
		require.Equal(s, []string{"first", "last"}, s.values())
	})
}

// An orderly Shutdown leaves nothing half acknowledged, so the next gateway repeats nothing.
func TestShutdownDoublesNothing(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		a, b := s.start(1, mqtt.Config{}), s.start(2, mqtt.Config{})
		publisher, subscriber := a.connect(withWill(durable("p"), 10)), a.connect(withWill(durable("s"), 0))
		subscriber.subscribe("t", 1)
		publisher.publish("t", "0", 1)
		unacknowledged := expect[*packet.Publish](subscriber)
		s.cluster.Network.Delay(a.host, mqtest.Host(1), 50*time.Millisecond)
		publisher.send(&packet.Publish{Topic: "t", Payload: []byte("1"), QoS: 1, ID: 9})
		time.Sleep(10 * time.Millisecond)
		done := make(chan error, 1)
		go func() { done <- a.Shutdown(s.ctx) }()
		synctest.Wait()
		publisher.send(&packet.Publish{Topic: "t", Payload: []byte("2"), QoS: 1, ID: 10})
		require.EqualValues(s, 9, expect[*packet.Puback](publisher).ID)
		publisher.closed(packet.ServerShuttingDown)
		subscriber.send(&packet.Puback{ID: unacknowledged.ID})
		subscriber.closed(packet.ServerShuttingDown)
		require.NoError(s, <-done)

		b.connect(durable("p")).publish("t", "2", 1)
		subscriber = b.connect(durable("s"))
		subscriber.receive("t", "1")
		subscriber.receive("t", "2")
		subscriber.quiet(15 * time.Second)
		require.Equal(s, []string{"0", "1", "s", "2"}, s.values(), "the will with a delay is spared")
	})
}

// The client has finished its exchange with the original cluster, and uses the packet id again.
func TestRestoredSessionSwallowsNoPublication(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		c := g.connect(durable("c"))
		c.send(&packet.Publish{Topic: "t", Payload: []byte("before"), QoS: 2, ID: 1})
		expect[*packet.Pubrec](c)
		var stream bytes.Buffer
		_, err := backup.Write(s.ctx, s.kafka, &stream, backup.Config{})
		require.NoError(s, err)

		restored := mqtest.Start(s, mq.ClusterConfig{Brokers: 1, Servers: 1, Backup: &stream, Logger: slog.New(slog.DiscardHandler)})
		s = &stage{s.T, s.ctx, restored, restored.Connect(), restored.Addrs(), restored.Ensemble().Addrs()}
		c = s.start(1, mqtt.Config{}).connect(durable("c"))
		require.True(s, c.ack.SessionPresent)
		c.publish("t", "after", 2)
		require.Equal(s, []string{"before", "after"}, s.values())
	})
}

func TestSubscribeDuringShutdownStartsNoDelivery(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, mqtt.Config{})
		publisher, subscriber := g.connect(clean("p")), g.connect(clean("s"))
		publisher.send(&packet.Publish{Topic: "retained", Payload: []byte("r"), QoS: 1, ID: 9, Retain: true})
		expect[*packet.Puback](publisher)
		subscriber.subscribe("t", 1)
		publisher.publish("t", "0", 1)
		expect[*packet.Publish](subscriber) // unacknowledged, it keeps the connection open

		done := make(chan error, 1)
		go func() { done <- g.Shutdown(s.ctx) }()
		synctest.Wait()
		subscriber.subscribe("retained", 1)
		subscriber.closed(packet.ServerShuttingDown)
		require.NoError(s, <-done)
	})
}
