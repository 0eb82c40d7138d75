package mqtt_test

import (
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

// TestScripts plays seeded scripts on Mosquitto and on the gateway. After each step, every client must have received
// the same from both, but for the differences below.
func TestScripts(t *testing.T) {
	t.Parallel()
	for _, seed := range sim.Seeds(t, "1-6", "1-6") {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			reference, gateway := newStage(t, servers[0].start(t, freePort(t))), newStage(t, servers[1].start(t, freePort(t)))
			script, met := drawScript(seed, 120), map[string]int{}
			for i, s := range script {
				want, got := reference.play(s), gateway.play(s)
				for _, d := range differences {
					before := want.String()
					if d.remove(&want); before != want.String() {
						met[d.name]++
					}
				}
				met["repeated messages"] += strings.Count(got.String(), "dup=true")
				require.Equal(t, want.String(), got.String(), "Mosquitto is expected. Replay: -run 'TestScripts$' "+
					"-seeds %d\n%v", seed, script[:i+1])
			}
			t.Log("met:", met)
		})
	}
}

// differences lists where the gateway may depart from Mosquitto. The gateway's side follows the specification.
// remove turns Mosquitto's outcome into the gateway's, without looking at that. TestDifferences has those that scripts
// avoid.
var differences = []struct {
	name   string
	remove func(mosquitto *outcome)
}{
	// MQTT 5, section 3.3.4. Mosquitto sends a copy for each subscription that matches. The gateway sends one message,
	// with the highest QoS and all subscription identifiers.
	{"overlapping subscriptions", func(mosquitto *outcome) {
		for client, copies := range mosquitto.received {
			mosquitto.received[client] = merged(copies)
		}
	}},
	// Section 4.1. Mosquitto, as it is configured here, keeps messages of QoS 0 for an absent client. The gateway does
	// not.
	{"QoS 0 for an absent client", func(mosquitto *outcome) {
		if client := mosquitto.client; strings.HasPrefix(mosquitto.response, "CONNACK") {
			mosquitto.received[client] = slices.DeleteFunc(mosquitto.received[client], func(m *packet.Publish) bool { return m.QoS == 0 })
		}
	}},
	// Section 3.3.1.1. Mosquitto 2.0.20, unlike 2.0.11, sets DUP on messages that have waited for an absent client. The
	// gateway sets it on those that it may have sent.
	{"DUP on a first attempt", func(mosquitto *outcome) {
		for _, m := range mosquitto.received[mosquitto.client] {
			m.Dup = m.Dup && indexOf(mosquitto.unacknowledged, m) >= 0
		}
	}},
	// This follows from the first. Mosquitto does not repeat its copies of QoS 0, so what their subscriptions add is
	// missing: an identifier, or the retain flag. The gateway repeats its one message as it was.
	{"repeating for overlapping subscriptions", func(mosquitto *outcome) {
		for _, m := range mosquitto.received[mosquitto.client] {
			if i := indexOf(mosquitto.unacknowledged, m); m.Dup && i >= 0 {
				first := mosquitto.unacknowledged[i]
				m.Retain, m.Properties.SubscriptionIDs = first.Retain, first.Properties.SubscriptionIDs
			}
		}
	}},
}

func indexOf(messages []*packet.Publish, c *packet.Publish) int {
	return slices.IndexFunc(messages, func(m *packet.Publish) bool { return m.Topic == c.Topic && slices.Equal(m.Payload, c.Payload) })
}

func merged(copies []*packet.Publish) (messages []*packet.Publish) {
	for _, c := range copies {
		i := indexOf(messages, c)
		if i < 0 {
			messages = append(messages, new(*c))
			continue
		}
		m := messages[i]
		m.QoS, m.Retain, m.Dup = max(m.QoS, c.QoS), m.Retain || c.Retain, m.Dup || c.Dup
		m.Properties.SubscriptionIDs = slices.Concat(m.Properties.SubscriptionIDs, c.Properties.SubscriptionIDs)
	}
	return messages
}

// clientVersions has the version of each client of a script.
var clientVersions = [...]packet.Version{packet.V5, packet.V5, packet.V311, packet.V31}

// A step is what one client sends.
type step struct {
	client int
	packet packet.Packet // nil: the client closes its connection without a DISCONNECT
	// will is the will that the step sets off.
	will *packet.Will
	// deaf has the client acknowledge none of the messages that it receives.
	deaf bool
}

func (s step) String() string {
	what := "closes"
	switch p := s.packet.(type) {
	case *packet.Connect:
		what = fmt.Sprintf("CONNECT clean=%v expiry=%d will=%v", p.CleanStart, p.Properties.SessionExpiry.Value, p.Will != nil)
	case *packet.Publish:
		what = "PUBLISH " + describe(p)
	case *packet.Subscribe:
		what = fmt.Sprintf("SUBSCRIBE %+v ids=%v", p.Subscriptions, p.Properties.SubscriptionIDs)
	case *packet.Unsubscribe:
		what = fmt.Sprint("UNSUBSCRIBE ", p.Filters)
	case *packet.Disconnect:
		what = fmt.Sprint("DISCONNECT ", p.Code)
	}
	if s.will != nil {
		what += fmt.Sprintf(", will %s %q qos=%d retain=%v", s.will.Topic, s.will.Payload, s.will.QoS, s.will.Retain)
	}
	return fmt.Sprintf("client %d deaf=%v %s\n", s.client, s.deaf, what)
}

// An author draws the steps of a script. It knows who is connected, and never sees a response.
type author struct {
	*rand.Rand
	seed      uint64
	steps     []step
	connected [len(clientVersions)]*packet.Connect
}

func drawScript(seed uint64, steps int) []step {
	a := author{seed: seed, Rand: rand.New(rand.NewPCG(seed, 0))}
	for len(a.steps) < steps {
		client := a.IntN(len(clientVersions))
		switch n := a.IntN(20); {
		case a.connected[client] == nil || n == 0:
			a.connect(client)
		case n < 5:
			a.add(step{client: client, packet: a.subscribe(client)})
		case n < 7:
			a.add(step{client: client, packet: &packet.Unsubscribe{ID: a.id(), Filters: []string{a.filter(), a.filter()}}})
		case n < 9:
			a.leave(client, choose[packet.Packet](a.Rand, nil, &packet.Disconnect{}, &packet.Disconnect{Code: packet.DisconnectWithWill}))
		case n < 11:
			p := a.publish()
			p.Topic, p.QoS = "a/b", max(p.QoS, 1) // most filters match it
			a.add(step{client: client, packet: a.subscribe(client)})
			a.add(step{client: client, packet: p, deaf: true})
			a.leave(client, nil)
		case n < 12:
			a.add(step{client: client, packet: &packet.Publish{Topic: a.topic(), ID: a.id(), QoS: 1, Retain: true}})
		default:
			a.add(step{client: client, packet: a.publish()})
		}
	}
	return a.steps
}

func (a *author) add(s step) { a.steps = append(a.steps, s) }

// connect takes over from the client's last connection, if that is still open and has no will.
func (a *author) connect(client int) {
	if old := a.connected[client]; old != nil && old.Will != nil {
		a.leave(client, nil)
	}
	p := &packet.Connect{ClientID: fmt.Sprint("client", client), KeepAlive: hour, CleanStart: a.IntN(5) == 0}
	if a.IntN(5) > 0 {
		p.Properties.SessionExpiry = packet.Some[uint32](hour)
	}
	if a.IntN(3) == 0 {
		m := a.publish()
		// Only one filter matches the topic, since Mosquitto 2.0.20 drops the copies of QoS 0 of a client's own will.
		p.Will = &packet.Will{Topic: "$x/a", Payload: m.Payload, QoS: m.QoS, Retain: m.Retain, Properties: m.Properties}
	}
	a.connected[client] = p
	a.add(step{client: client, packet: p})
}

func (a *author) leave(client int, last packet.Packet) {
	s := step{client: client, packet: last}
	if p, ok := last.(*packet.Disconnect); !ok || p.Code == packet.DisconnectWithWill && clientVersions[client] == packet.V5 {
		s.will = a.connected[client].Will
	}
	a.connected[client] = nil
	a.add(s)
}

// subscribe keeps two options the same for a client and a filter, since Mosquitto does not replace them: see
// TestDifferences.
func (a *author) subscribe(client int) *packet.Subscribe {
	s := packet.Subscription{Filter: a.filter(), QoS: byte(a.IntN(3)), RetainHandling: packet.RetainHandling(a.IntN(3))}
	fixed := crc32.ChecksumIEEE(fmt.Append(nil, a.seed, client, s.Filter))
	s.NoLocal, s.RetainAsPublished = fixed%4 == 0, fixed%3 == 0
	p := &packet.Subscribe{ID: a.id(), Subscriptions: []packet.Subscription{s}}
	p.Properties.SubscriptionIDs = choose(a.Rand, nil, []uint32{uint32(a.id())})
	return p
}

func (a *author) publish() *packet.Publish {
	p := &packet.Publish{
		Topic: a.topic(), Payload: fmt.Append(nil, "step ", len(a.steps)),
		ID: a.id(), QoS: byte(a.IntN(3)), Retain: a.IntN(3) == 0,
	}
	if a.IntN(3) == 0 {
		p.Properties = packet.Properties{
			PayloadIsUTF8: packet.Some(true), ContentType: packet.Some("text/plain"), ResponseTopic: "r", CorrelationData: []byte{0xff},
			User: []packet.UserProperty{{Name: "k", Value: "2"}, {Name: "k", Value: "1"}},
		}
	}
	return p
}

func (a *author) topic() string {
	return choose(a.Rand, "a", "a/b", "a/", "a/b/c", "/a", "b.c", "$x/a")
}

func (a *author) filter() string {
	return choose(a.Rand, "#", "+", "a", "a/#", "a/+", "+/+", "+/b/#", "/+", "b.c", "$x/#", "$x/#")
}

func (a *author) id() uint16 { return uint16(1 + len(a.steps)) }

func choose[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }
