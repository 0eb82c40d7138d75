package mqtt_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/paho"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

const hour = 3600

// TestVersion5 takes paho.golang through the features of the protocol, on both servers.
func TestVersion5(t *testing.T) {
	t.Parallel()
	for _, server := range servers {
		t.Run(server.name, func(t *testing.T) {
			t.Parallel()
			addr := server.start(t, freePort(t))
			for name, flow := range map[string]func(*testing.T, string){
				"QoS": flowQoS, "wildcards": flowWildcards, "retained": flowRetained, "wills": flowWills,
				"sessions": flowSessions, "takeover": flowTakeover, "expiry": flowExpiry, "shared": flowShared,
				"options": flowOptions, "aliases": flowAliases, "flow control": flowControl,
				"packet size": flowPacketSize, "properties": flowProperties, "reason codes": flowReasonCodes,
			} {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					flow(t, addr)
				})
			}
		})
	}
}

func flowQoS(t *testing.T, addr string) {
	pub, sub := connect(t, addr, "pub"), connect(t, addr, "sub")
	for granted := range byte(3) {
		sub.subscribe("a", granted)
		for qos := range byte(3) {
			payload := fmt.Sprint(qos, " to ", granted)
			pub.send(&paho.Publish{Topic: topic(t, "a"), Payload: []byte(payload), QoS: qos})
			require.Equal(t, min(qos, granted), sub.expect(payload).QoS, payload)
		}
	}
}

func flowWildcards(t *testing.T, addr string) {
	d := connect(t, addr, "d")
	d.subscribe("a/+/c", 1)
	d.subscribe("b/#", 1)
	for _, name := range []string{"a/b/c", "a/c", "a//c", "a/b/b/c", "a/b.b/c", "b", "bb", "b/c/d"} {
		d.publish(name, name)
	}
	require.Equal(t, topic(t, "b/c/d"), d.expect("a/b/c", "a//c", "a/b.b/c", "b", "b/c/d").Topic)
}

func flowRetained(t *testing.T, addr string) {
	pub, sub := connect(t, addr, "pub"), connect(t, addr, "sub")
	pub.retain("kept", "old")
	pub.retain("kept", "new")
	pub.retain("cleared", "gone")
	pub.retain("cleared", "")
	sub.subscribe("+", 1)
	require.True(t, sub.expect("new").Retain)
	pub.retain("kept", "live")
	require.False(t, sub.expect("live").Retain)
}

func flowWills(t *testing.T, addr string) {
	heir := connect(t, addr, "heir")
	heir.subscribe("will", 1)
	connect(t, addr, "polite", will(t, "never", 0)).leave()
	connect(t, addr, "back", will(t, "cancelled", hour), session(hour)).drop()
	connect(t, addr, "back", session(0)).leave()
	connect(t, addr, "abrupt", will(t, "at once", 0)).drop()
	heir.expect("at once")
	require.NoError(t, connect(t, addr, "asking", will(t, "asked for", 0)).Disconnect(&paho.Disconnect{ReasonCode: 4}))
	heir.expect("asked for")
	connect(t, addr, "late", will(t, "delayed", 1), session(hour)).drop()
	heir.expect("delayed")
}

func flowSessions(t *testing.T, addr string) {
	pub, sub := connect(t, addr, "pub"), connect(t, addr, "sub", session(hour))
	require.False(t, sub.connack.SessionPresent)
	sub.subscribe("a", 2)
	sub.leave()
	pub.publish("a", "1")
	pub.send(&paho.Publish{Topic: topic(t, "a"), Payload: []byte("2"), QoS: 2})
	sub = connect(t, addr, "sub", session(hour))
	require.True(t, sub.connack.SessionPresent)
	sub.expect("1", "2")
	sub.leave()

	sub = connect(t, addr, "sub")
	require.False(t, sub.connack.SessionPresent)
	sub.subscribe("b", 1)
	pub.publish("a", "for the old session")
	pub.publish("b", "for the new one")
	sub.expect("for the new one")
}

func flowTakeover(t *testing.T, addr string) {
	first := connect(t, addr, "d", session(hour))
	first.subscribe("a", 1)
	second := connect(t, addr, "d", session(hour))
	receive(t, first.Done(), "the end of the first connection")
	require.True(t, second.connack.SessionPresent)
	second.publish("a", "inherited")
	second.expect("inherited")
}

// A delayed will is the clock: when it comes, the shorter intervals that began before it are over.
func flowExpiry(t *testing.T, addr string) {
	pub, away := connect(t, addr, "pub"), connect(t, addr, "away", session(hour))
	pub.subscribe("will", 1)
	away.subscribe("a", 1)
	away.drop()
	for _, seconds := range []uint32{1, hour} {
		pub.send(&paho.Publish{
			Topic: topic(t, "a"), Payload: fmt.Append(nil, seconds), QoS: 1, Properties: &paho.PublishProperties{MessageExpiry: &seconds},
		})
	}
	connect(t, addr, "brief", session(1), will(t, "brief has left", 0)).drop()
	pub.expect("brief has left")
	connect(t, addr, "clock", session(hour), will(t, "later", 3)).drop()
	pub.expect("later")

	left := connect(t, addr, "away", session(hour)).expect("3600").Properties.MessageExpiry
	require.NotNil(t, left)
	require.Less(t, *left, uint32(hour))
	require.False(t, connect(t, addr, "brief", session(1)).connack.SessionPresent)
}

func flowShared(t *testing.T, addr string) {
	join := func(name, group string) *device {
		d := connect(t, addr, name)
		d.subscribeWith(paho.SubscribeOptions{Topic: "$share/" + group + "/" + topic(t, "+"), QoS: 1}, nil)
		return d
	}
	pub, a, b, alone := connect(t, addr, "pub"), join("a", "pair"), join("b", "pair"), join("alone", "single")
	var sent, toPair, toSingle []string
	for i := range 20 {
		sent = append(sent, fmt.Sprint(i))
		pub.publish("job", sent[i])
	}
	for len(toPair) < len(sent) || len(toSingle) < len(sent) {
		select {
		case m := <-a.messages:
			toPair = append(toPair, string(m.Payload))
		case m := <-b.messages:
			toPair = append(toPair, string(m.Payload))
		case m := <-alone.messages:
			toSingle = append(toSingle, string(m.Payload))
		case <-time.After(patience):
			t.Fatalf("the groups have received only %v and %v", toPair, toSingle)
		}
	}
	require.ElementsMatch(t, sent, toPair)
	require.ElementsMatch(t, sent, toSingle)
}

func flowOptions(t *testing.T, addr string) {
	d, other := connect(t, addr, "d"), connect(t, addr, "other")
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(t, "a"), QoS: 1, NoLocal: true, RetainAsPublished: true}, new(268_435_455))
	d.publish("a", "its own")
	other.retain("a", "kept")
	m := d.expect("kept")
	require.True(t, m.Retain)
	require.Equal(t, new(268_435_455), m.Properties.SubscriptionIdentifier)

	other.retain("b", "b")
	other.retain("c", "c")
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(t, "a"), QoS: 1, RetainHandling: 1}, nil) // if new: it is not
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(t, "b"), QoS: 1, RetainHandling: 2}, nil) // never
	d.subscribeWith(paho.SubscribeOptions{Topic: topic(t, "c"), QoS: 1, RetainHandling: 1}, nil)
	d.expect("c")
	other.publish("a", "the identifier was replaced")
	require.Nil(t, d.expect("the identifier was replaced").Properties.SubscriptionIdentifier)
}

// Paho resolves the server's aliases, and ends the connection at one that is wrong.
func flowAliases(t *testing.T, addr string) {
	d := connect(t, addr, "d", func(c *paho.Connect, _ *paho.ClientConfig) { c.Properties.TopicAliasMaximum = new(uint16(1)) })
	require.NotNil(t, d.connack.Properties.TopicAliasMaximum)
	d.subscribe("+", 1)
	for _, name := range []string{"a", "b", "a"} {
		for _, sent := range []string{topic(t, name), ""} {
			d.send(&paho.Publish{Topic: sent, Payload: []byte(name), QoS: 1, Properties: &paho.PublishProperties{TopicAlias: new(uint16(1))}})
			require.Equal(t, topic(t, name), d.expect(name).Topic)
		}
	}
}

func flowControl(t *testing.T, addr string) {
	quick := connect(t, addr, "quick")
	slow := connect(t, addr, "slow", func(c *paho.Connect, cfg *paho.ClientConfig) {
		c.Properties.ReceiveMaximum, cfg.EnableManualAcknowledgment = new(uint16(1)), true
	})
	quick.subscribe("a", 1)
	slow.subscribe("a", 1)
	payloads := []string{"1", "2", "3"}
	for _, payload := range payloads {
		quick.publish("a", payload)
	}
	quick.expect(payloads...)
	for _, payload := range payloads {
		m := slow.expect(payload)
		slow.subscribe("round trip", 0)
		require.Empty(t, slow.messages, "a second message in flight")
		require.NoError(t, slow.Ack(m))
	}
}

func flowPacketSize(t *testing.T, addr string) {
	pub := connect(t, addr, "pub")
	sub := connect(t, addr, "sub", func(c *paho.Connect, _ *paho.ClientConfig) { c.Properties.MaximumPacketSize = new(uint32(200)) })
	sub.subscribe("a", 1)
	pub.publish("a", strings.Repeat("x", 200))
	pub.publish("a", "small")
	sub.expect("small")
}

func flowProperties(t *testing.T, addr string) {
	want := &paho.PublishProperties{
		PayloadFormat: new(byte(1)), ContentType: "text/plain", ResponseTopic: "replies/1", CorrelationData: []byte{0, 0xff},
		User: paho.UserProperties{{Key: "b", Value: "1"}, {Key: "a", Value: ""}, {Key: "b", Value: "ü"}, {Key: "mqtt.qos", Value: "0"}},
	}
	d := connect(t, addr, "d")
	d.subscribe("a", 1)
	d.send(&paho.Publish{Topic: topic(t, "a"), Payload: []byte("x"), QoS: 1, Retain: true, Properties: want})
	require.Equal(t, want, d.expect("x").Properties)
	d.subscribe("a", 1)
	require.Equal(t, want, d.expect("x").Properties, "of the retained message")
}

func flowReasonCodes(t *testing.T, addr string) {
	d := connect(t, addr, "", func(c *paho.Connect, _ *paho.ClientConfig) { c.ClientID = "" })
	require.NotEmpty(t, d.connack.Properties.AssignedClientID)
	d.subscribe("a", 1)
	ack, err := d.Unsubscribe(harness.Context(t), &paho.Unsubscribe{Topics: []string{topic(t, "a"), topic(t, "b")}})
	require.NoError(t, err)
	require.Equal(t, []byte{0, 0x11}, ack.Reasons, "success, and no subscription existed")

	d, err = connectOver(t, dial(t, addr), "d", func(c *paho.Connect, _ *paho.ClientConfig) { c.Properties.AuthMethod = "unknown" })
	require.Error(t, err)
	require.NotNil(t, d.connack, err)
	require.EqualValues(t, 0x8c, d.connack.ReasonCode, "bad authentication method")
}
