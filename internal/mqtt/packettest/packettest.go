// Package packettest draws valid MQTT packets, for the codec's own tests and for its comparison with other codecs.
package packettest

import (
	"math/rand/v2"
	"strings"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
)

// Random returns a packet of any type that a client, or a server, may send in version v. It is equal to what a
// [packet.Reader] makes of its encoding.
func Random(rng *rand.Rand, v packet.Version, fromServer bool) packet.Packet {
	g := generator{rng, v, fromServer}
	for {
		if p := g.packet(packet.Type(1 + rng.IntN(15))); p != nil {
			return p
		}
	}
}

// generator draws packets and their fields. Each method returns a random valid value of what it is named after.
type generator struct {
	*rand.Rand
	version    packet.Version
	fromServer bool
}

// packet returns nil for a type that the version or the direction lacks.
func (g generator) packet(t packet.Type) packet.Packet {
	v5 := g.version == packet.V5
	switch {
	case t == packet.TypePublish:
		return g.publish()
	case t == packet.TypePuback:
		return (*packet.Puback)(g.ack(packet.NoMatchingSubscribers, packet.QuotaExceeded))
	case t == packet.TypePubrec:
		return (*packet.Pubrec)(g.ack(packet.NotAuthorized, packet.PacketIdentifierInUse))
	case t == packet.TypePubrel:
		return (*packet.Pubrel)(g.ack(packet.PacketIdentifierNotFound))
	case t == packet.TypePubcomp:
		return (*packet.Pubcomp)(g.ack(packet.PacketIdentifierNotFound))
	case t == packet.TypeDisconnect && v5:
		p := &packet.Disconnect{Code: one(g, packet.Success, packet.ProtocolError), Properties: g.outcome()}
		if g.fromServer {
			p.Properties.ServerReference = g.text()
		} else {
			p.Properties.SessionExpiry = maybe(g, packet.Some(g.Uint32()))
		}
		return p
	case t == packet.TypeAuth && v5:
		p := &packet.Auth{Code: one(g, packet.Success, packet.ContinueAuthentication), Properties: g.outcome()}
		p.Properties.AuthMethod = "SCRAM-SHA-256"
		p.Properties.AuthData = maybe(g, g.data())
		return p
	case g.fromServer:
		return g.serverPacket(t)
	}
	return g.clientPacket(t)
}

func (g generator) clientPacket(t packet.Type) packet.Packet {
	switch t {
	case packet.TypeConnect:
		return g.connect()
	case packet.TypeSubscribe:
		p := &packet.Subscribe{ID: g.id(), Subscriptions: several(g, g.subscription)}
		p.Properties = g.ifV5(packet.Properties{SubscriptionIDs: maybe(g, []uint32{g.subscriptionID()})})
		return p
	case packet.TypeUnsubscribe:
		return &packet.Unsubscribe{ID: g.id(), Filters: several(g, g.filter), Properties: g.ifV5(packet.Properties{})}
	case packet.TypePingreq:
		return &packet.Pingreq{}
	case packet.TypeDisconnect:
		return &packet.Disconnect{}
	}
	return nil
}

func (g generator) serverPacket(t packet.Type) packet.Packet {
	switch t {
	case packet.TypeConnack:
		return g.connack()
	case packet.TypeSuback:
		return &packet.Suback{ID: g.id(), Properties: g.outcome(), Codes: several(g, func() packet.ReasonCode {
			return one(g, packet.Success, packet.GrantedQoS1, packet.GrantedQoS2, packet.UnspecifiedError)
		})}
	case packet.TypeUnsuback:
		p := &packet.Unsuback{ID: g.id(), Properties: g.outcome()}
		if g.version == packet.V5 {
			p.Codes = several(g, func() packet.ReasonCode { return one(g, packet.Success, packet.NoSubscriptionExisted) })
		}
		return p
	case packet.TypePingresp:
		return &packet.Pingresp{}
	}
	return nil
}

func (g generator) connect() *packet.Connect {
	p := &packet.Connect{
		Version: g.version, CleanStart: g.coin(), KeepAlive: maybe(g, g.id()), ClientID: "c" + g.text(),
		Will: maybe(g, &packet.Will{
			Topic: g.name(), Payload: g.data(), QoS: g.qos(), Retain: g.coin(), Properties: g.message(),
		}),
		Username: maybe(g, packet.Some(g.text())), Properties: g.connection(),
	}
	if p.Username.Present || g.version == packet.V5 {
		p.Password = maybe(g, g.data())
	}
	if g.version == packet.V5 {
		p.Properties.RequestProblemInfo = g.flag()
		p.Properties.RequestResponseInfo = g.coin()
		if p.Will != nil {
			p.Will.Properties.WillDelay = maybe(g, g.Uint32())
		}
	}
	return p
}

func (g generator) connack() *packet.Connack {
	p := &packet.Connack{Properties: g.connection(), Code: maybe(g, one(g, packet.UnsupportedProtocolVersion,
		packet.ClientIdentifierNotValid, packet.ServerUnavailable, packet.BadUsernameOrPassword, packet.NotAuthorized))}
	p.SessionPresent = p.Code == packet.Success && g.version != packet.V31 && g.coin()
	q := &p.Properties
	if g.version == packet.V5 {
		q.AssignedClientID = g.text()
		q.ResponseInfo = g.text()
		q.ServerReference = g.text()
		q.ReasonString = g.text()
		q.ServerKeepAlive = maybe(g, packet.Some(maybe(g, g.id())))
		q.MaximumQoS = g.flag()
		q.RetainAvailable = g.flag()
		q.WildcardsAvailable = g.flag()
		q.SubscriptionIDsAvailable = g.flag()
		q.SharedAvailable = g.flag()
	}
	return p
}

func (g generator) publish() *packet.Publish {
	p := &packet.Publish{Topic: g.name(), Payload: g.data(), QoS: g.qos(), Retain: g.coin(), Properties: g.message()}
	if p.QoS > 0 {
		p.ID = g.id()
		p.Dup = g.coin()
	}
	if g.version == packet.V5 && g.coin() {
		p.Topic = maybe(g, p.Topic) // an alias may stand in for the topic
		p.Properties.TopicAlias = g.id()
	}
	if g.version == packet.V5 && g.fromServer {
		p.Properties.SubscriptionIDs = maybe(g, several(g, g.subscriptionID))
	}
	return p
}

func (g generator) ack(codes ...packet.ReasonCode) *packet.Ack {
	p := &packet.Ack{ID: g.id(), Properties: g.outcome()}
	if g.version == packet.V5 {
		p.Code = maybe(g, one(g, codes...))
	}
	return p
}

func (g generator) subscription() packet.Subscription {
	s := packet.Subscription{Filter: g.filter(), QoS: g.qos()}
	if g.version == packet.V5 {
		s.NoLocal = g.coin() && !strings.HasPrefix(s.Filter, "$share/") // forbidden for a shared subscription
		s.RetainAsPublished = g.coin()
		s.RetainHandling = packet.RetainHandling(g.IntN(3))
	}
	return s
}

// ifV5 adds user properties to p, or drops p if the version has no properties.
func (g generator) ifV5(p packet.Properties) packet.Properties {
	if g.version != packet.V5 {
		return packet.Properties{}
	}
	p.User = maybe(g, several(g, func() packet.UserProperty { return packet.UserProperty{Name: g.text(), Value: g.text()} }))
	return p
}

// outcome draws the properties of a packet that reports a result.
func (g generator) outcome() packet.Properties {
	return g.ifV5(packet.Properties{ReasonString: g.text()})
}

// message draws the properties of a publication or a will.
func (g generator) message() packet.Properties {
	return g.ifV5(packet.Properties{
		PayloadIsUTF8: maybe(g, packet.Some(g.coin())), MessageExpiry: maybe(g, packet.Some(maybe(g, g.Uint32()))),
		ContentType:   maybe(g, packet.Some(g.text())),
		ResponseTopic: maybe(g, g.name()), CorrelationData: maybe(g, g.data()),
	})
}

// connection draws the properties that CONNECT and CONNACK have in common.
func (g generator) connection() packet.Properties {
	p := packet.Properties{
		SessionExpiry: maybe(g, packet.Some(maybe(g, g.Uint32()))), ReceiveMaximum: maybe(g, g.id()),
		TopicAliasMaximum: maybe(g, g.id()), MaximumPacketSize: maybe(g, g.Uint32()), AuthMethod: g.text(),
	}
	if p.AuthMethod != "" {
		p.AuthData = maybe(g, g.data())
	}
	return g.ifV5(p)
}

func (g generator) coin() bool                  { return g.IntN(2) == 0 }
func (g generator) flag() packet.Optional[bool] { return maybe(g, packet.Some(g.coin())) }
func (g generator) qos() byte                   { return byte(g.IntN(3)) }
func (g generator) id() uint16                  { return uint16(1 + g.IntN(1<<16-1)) }
func (g generator) name() string                { return one(g, "a", "/", "$a/", "a//b c/") + g.text() }

// subscriptionID draws ids of every encoded length: one to four bytes, of seven bits each.
func (g generator) subscriptionID() uint32 { return 1 + g.Uint32N(1<<(7*(1+g.IntN(4)))-1) }

func (g generator) filter() string {
	return one(g, "", "+/", "$share/g/") + one(g, "#", "+", g.name(), g.name()+"/#")
}

func (g generator) text() string {
	return maybe(g, strings.Repeat(one(g, "x", "ü", "\ufeff", "𝄞"), g.IntN(40)))
}

// data has a size at which the remaining length takes one, two or, rarely, three bytes.
func (g generator) data() []byte {
	size := maybe(g, g.IntN(200))
	if g.IntN(50) == 0 {
		size += 16_200
	}
	b := make([]byte, size)
	for i := range min(size, 200) {
		b[i] = byte(g.Uint32())
	}
	return b
}

// one picks one of the values.
func one[T any](g generator, values ...T) T { return values[g.IntN(len(values))] }

// maybe returns value or, as often, the zero value.
func maybe[T any](g generator, value T) T {
	var zero T
	return one(g, zero, value)
}

func several[T any](g generator, draw func() T) (values []T) {
	for range 1 + g.IntN(3) {
		values = append(values, draw())
	}
	return values
}
