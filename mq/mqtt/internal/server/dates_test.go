//go:build integration

package server_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
	"github.com/vivarium-go/vivarium/zk"
)

func (s *stage) sessions() []string {
	names, _, err := s.zookeeper().Children(s.ctx, "/mqtt/sessions")
	require.NoError(s, err)
	return names
}

func TestGatewayWithAWrongClockEndsNoSession(t *testing.T) {
	for _, wrong := range []time.Duration{200 * time.Hour, -200 * time.Hour} {
		withStage(t, 1, func(s *stage) {
			right, machine := s.start(1, mqtt.Config{}), clock.NewMachine()
			memnet.Attach(memnet.Of(s.cluster.Network), clock.Machines{0: machine})
			off := s.start(2, mqtt.Config{})
			c := right.connect(durable("before"))
			c.publishWith(&packet.Publish{Topic: "news", Payload: []byte("x"), QoS: 1, Retain: true, Properties: packet.Properties{MessageExpiry: packet.Some[uint32](3600)}})
			c.disconnect()
			machine.Set(wrong)
			off.connect(durable("meanwhile")).disconnect()
			brief := durable("brief")
			brief.Properties.SessionExpiry = packet.Some[uint32](10)
			off.connect(brief).disconnect()
			testwait.Sleep(70 * time.Second)
			require.ElementsMatch(s, []string{"before", "meanwhile"}, s.sessions())
			c = off.connect(clean("reader"))
			c.subscribe("news", 0)
			c.receive("news", "x")
		})
	}
}

func TestSessionLeftInTheFutureEndsAfterItsSpan(t *testing.T) {
	checkSessionEndsAfterItsSpan(t, 48*time.Hour)
}

func TestSessionLeftUnderAResetClockEndsAfterItsSpan(t *testing.T) {
	checkSessionEndsAfterItsSpan(t, -29*365*24*time.Hour)
}

func checkSessionEndsAfterItsSpan(t *testing.T, clockError time.Duration) {
	withStage(t, 1, func(s *stage) {
		require.NoError(s, s.start(1, mqtt.Config{}).Close())
		state := session.State{ClientID: "ahead", Expiry: 10, Left: time.Now().Add(clockError).UnixMilli()}
		_, err := s.zookeeper().Create(s.ctx, "/mqtt/sessions/ahead", state.Encode(), zk.Persistent)
		require.NoError(s, err)
		s.start(2, mqtt.Config{})
		testwait.Sleep(9 * time.Second)
		require.Len(s, s.sessions(), 1)
		testwait.Sleep(2 * time.Second)
		require.Empty(s, s.sessions())
	})
}

// withEnsembleClock runs a test beside one ZooKeeper server, whose clock is the machine's.
func withEnsembleClock(t *testing.T, wrong time.Duration, test func(s *stage, machine *clock.Machine)) {
	synctest.Test(t, func(t *testing.T) {
		network, machine := zk.NewMemoryNetwork(), clock.NewMachine()
		machine.Set(wrong)
		memnet.Attach(memnet.Of(network), clock.Machines{1: machine})
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Network: network})
		test(&stage{t, t.Context(), c, c.Connect(), c.Addrs(), c.Ensemble().Addrs()}, machine)
	})
}

func TestEnsembleWithAWrongClockEndsNoSessionAndDatesNoRecord(t *testing.T) {
	for _, wrong := range []time.Duration{200 * time.Hour, -200 * time.Hour} {
		withEnsembleClock(t, 0, func(s *stage, machine *clock.Machine) {
			first := s.start(1, mqtt.Config{})
			first.connect(durable("before")).disconnect()
			require.NoError(s, first.Close())
			machine.Set(wrong)
			g := s.start(2, mqtt.Config{})
			g.connect(clean("writer")).publish("news", "x", 1)
			require.WithinDuration(s, time.Now(), s.cluster.Records("mqtt.messages")[0].Timestamp, time.Minute)
			brief := durable("brief")
			brief.Properties.SessionExpiry = packet.Some[uint32](10)
			g.connect(brief).disconnect()
			testwait.Sleep(15 * time.Second)
			require.Equal(s, []string{"before"}, s.sessions())
		})
	}
}

func TestGatewayFollowsACorrectionOfTheEnsemblesClock(t *testing.T) {
	withEnsembleClock(t, -200*time.Hour, func(s *stage, machine *clock.Machine) {
		g := s.start(1, mqtt.Config{})
		machine.Set(0)
		testwait.Sleep(70 * time.Second)
		c := g.connect(clean("reader"))
		c.subscribe("news", 0)
		minute := packet.Properties{MessageExpiry: packet.Some[uint32](60)}
		g.connect(clean("writer")).publishWith(&packet.Publish{Topic: "news", Payload: []byte("x"), QoS: 1, Properties: minute})
		require.Equal(s, minute.MessageExpiry, c.receive("news", "x").Properties.MessageExpiry)
	})
}

func TestMessagesExpireOnTimeBesideAWrongEnsembleClock(t *testing.T) {
	for name, c := range map[string]struct {
		before, after time.Duration // how wrong the clock is before and after the publications
		restart       bool
	}{
		"far behind":          {-200 * time.Hour, -200 * time.Hour, true},
		"a little behind":     {-30 * time.Second, -30 * time.Second, true},
		"steps far back":      {0, -200 * time.Hour, true},
		"steps a little back": {0, -30 * time.Second, false},
		"steps ahead":         {0, 200 * time.Hour, true},
		"is corrected":        {-200 * time.Hour, 0, true},
	} {
		t.Run(name, func(t *testing.T) {
			withEnsembleClock(t, c.before, func(s *stage, machine *clock.Machine) {
				g := s.start(1, mqtt.Config{})
				away, publisher := g.connect(durable("away")), g.connect(clean("p"))
				away.subscribe("#", 1)
				away.disconnect()
				publisher.publishWith(retain("brief", "x", 60))
				publisher.publishWith(retain("long", "x", 100))

				machine.Set(c.after)
				testwait.Sleep(70 * time.Second)
				if c.restart {
					g = s.start(2, mqtt.Config{})
				}

				fresh := g.connect(clean("fresh"))
				fresh.subscribe("#", 1)
				for _, reader := range []*client{fresh, g.connect(durable("away"))} {
					require.EqualValues(s, 30, reader.receive("long", "x").Properties.MessageExpiry.Value)
				}
			})
		})
	}
}
