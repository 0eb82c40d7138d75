package mqtt_test

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	paho5 "github.com/eclipse/paho.golang/packets"
	paho3 "github.com/eclipse/paho.mqtt.golang/packets"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/mqtt/packettest"
)

var versions = []packet.Version{packet.V31, packet.V311, packet.V5}

func decode(data []byte, v packet.Version, fromServer bool) (packet.Packet, error) {
	if len(data) > 0 && packet.Type(data[0]>>4) == packet.TypeConnect {
		v = 0
	}
	return (&packet.Reader{Source: bytes.NewReader(data), Version: v, FromServer: fromServer}).Read()
}

// beyondPaho reports whether p is a valid packet that paho.golang cannot handle.
func beyondPaho(p packet.Packet, v packet.Version) bool {
	// It has room for one subscription identifier, and leaves out properties that are empty.
	beyond := func(p packet.Properties) bool {
		empty := func(b []byte) bool { return b != nil && len(b) == 0 }
		hasEmpty := empty(p.CorrelationData) || empty(p.AuthData) || p.ContentType == packet.Some("")
		return len(p.SubscriptionIDs) > 1 || hasEmpty
	}
	switch p := p.(type) {
	case *packet.Connect:
		return p.Bridge || beyond(p.Properties)
	case *packet.Connack:
		return beyond(p.Properties)
	case *packet.Publish:
		return beyond(p.Properties)
	case *packet.Auth:
		return beyond(p.Properties)
	case *packet.Disconnect:
		return v == packet.V5 && packet.Size(v, p) == 2 // it insists on the reason code
	}
	return false
}

// requireAgreement copies p field by field into Paho's struct. Our codec must read Paho's encoding of that struct as p,
// and so it must read what Paho makes of our encoding of p.
func requireAgreement(t *testing.T, p packet.Packet, v packet.Version, fromServer bool) {
	t.Helper()
	ours := packet.Append(nil, v, p)
	var copied, recoded bytes.Buffer
	if v == packet.V5 {
		_, err := toPaho5(p).WriteTo(&copied)
		require.NoError(t, err)
		theirs, err := paho5.ReadPacket(bytes.NewReader(ours))
		require.NoError(t, err, "%v %x", p.Type(), ours)
		_, err = theirs.WriteTo(&recoded)
		require.NoError(t, err)
		if connect, ok := p.(*packet.Connect); ok && connect.Will != nil {
			// paho.golang reads all properties of a will, but writes only these two.
			will := &connect.Will.Properties
			require.Equal(t, properties(*will).String(), theirs.Content.(*paho5.Connect).WillProperties.String())
			*will = packet.Properties{WillDelay: will.WillDelay, User: will.User}
		}
	} else {
		require.NoError(t, toPaho3(p, v).Write(&copied))
		require.Equal(t, copied.Bytes(), ours, "before version 5 a packet has only one encoding")
		theirs, err := paho3.ReadPacket(bytes.NewReader(ours))
		require.NoError(t, err, "%v %x", p.Type(), ours)
		require.NoError(t, theirs.Write(&recoded))
	}
	for _, data := range [][]byte{copied.Bytes(), recoded.Bytes()} {
		got, err := decode(data, v, fromServer)
		require.NoError(t, err, "%x", data)
		require.Equal(t, p, got)
	}
}

func TestCodecAgreesWithPaho(t *testing.T) {
	t.Parallel()
	rng, compared := rand.New(rand.NewPCG(1, 0)), map[packet.Type]bool{}
	for i := range 6000 {
		v, fromServer := versions[i%3], i%2 == 0
		if p := packettest.Random(rng, v, fromServer); !beyondPaho(p, v) {
			requireAgreement(t, p, v, fromServer)
			compared[p.Type()] = true
		}
	}
	require.Len(t, compared, 15)
}

// Paho's codecs accept much that ours refuses, so only the packets that ours accepts are compared.
func FuzzCodecAgreesWithPaho(f *testing.F) {
	rng := rand.New(rand.NewPCG(2, 0))
	for i := range 60 {
		v, fromServer := versions[i%3], i%2 == 0
		f.Add(packet.Append(nil, v, packettest.Random(rng, v, fromServer)), byte(i%3), fromServer)
	}
	f.Fuzz(func(t *testing.T, data []byte, version byte, fromServer bool) {
		v := versions[version%3]
		p, err := decode(data, v, fromServer)
		if connect, ok := p.(*packet.Connect); ok {
			v = connect.Version
		}
		if err == nil && !beyondPaho(p, v) {
			requireAgreement(t, p, v, fromServer)
		}
	})
}

func toPaho3(p packet.Packet, v packet.Version) paho3.ControlPacket {
	theirs := paho3.NewControlPacket(byte(p.Type()))
	switch q := theirs.(type) {
	case *paho3.ConnectPacket:
		p := p.(*packet.Connect)
		q.ProtocolName, q.ProtocolVersion = map[packet.Version]string{packet.V31: "MQIsdp", packet.V311: "MQTT"}[v], byte(v)
		q.CleanSession, q.Keepalive, q.ClientIdentifier = p.CleanStart, p.KeepAlive, p.ClientID
		q.UsernameFlag, q.Username, q.PasswordFlag, q.Password = p.Username.Present, p.Username.Value, p.Password != nil, p.Password
		if w := p.Will; w != nil {
			q.WillFlag, q.WillTopic, q.WillMessage, q.WillQos, q.WillRetain = true, w.Topic, w.Payload, w.QoS, w.Retain
		}
	case *paho3.ConnackPacket:
		p := p.(*packet.Connack)
		q.SessionPresent, q.ReturnCode = p.SessionPresent, map[packet.ReasonCode]byte{
			packet.UnsupportedProtocolVersion: paho3.ErrRefusedBadProtocolVersion,
			packet.ClientIdentifierNotValid:   paho3.ErrRefusedIDRejected,
			packet.ServerUnavailable:          paho3.ErrRefusedServerUnavailable,
			packet.BadUsernameOrPassword:      paho3.ErrRefusedBadUsernameOrPassword,
			packet.NotAuthorized:              paho3.ErrRefusedNotAuthorised,
		}[p.Code]
	case *paho3.PublishPacket:
		p := p.(*packet.Publish)
		q.TopicName, q.Payload, q.MessageID, q.Qos, q.Retain, q.Dup = p.Topic, p.Payload, p.ID, p.QoS, p.Retain, p.Dup
	case *paho3.PubackPacket:
		q.MessageID = p.(*packet.Puback).ID
	case *paho3.PubrecPacket:
		q.MessageID = p.(*packet.Pubrec).ID
	case *paho3.PubrelPacket:
		q.MessageID = p.(*packet.Pubrel).ID
	case *paho3.PubcompPacket:
		q.MessageID = p.(*packet.Pubcomp).ID
	case *paho3.SubscribePacket:
		q.MessageID = p.(*packet.Subscribe).ID
		for _, s := range p.(*packet.Subscribe).Subscriptions {
			q.Topics, q.Qoss = append(q.Topics, s.Filter), append(q.Qoss, s.QoS)
		}
	case *paho3.SubackPacket:
		q.MessageID, q.ReturnCodes = p.(*packet.Suback).ID, codeBytes(p.(*packet.Suback).Codes)
	case *paho3.UnsubscribePacket:
		q.MessageID, q.Topics = p.(*packet.Unsubscribe).ID, p.(*packet.Unsubscribe).Filters
	case *paho3.UnsubackPacket:
		q.MessageID = p.(*packet.Unsuback).ID
	}
	return theirs
}

func toPaho5(p packet.Packet) io.WriterTo {
	switch p := p.(type) {
	case *packet.Connect:
		q := &paho5.Connect{
			ProtocolName: "MQTT", ProtocolVersion: 5, CleanStart: p.CleanStart, KeepAlive: p.KeepAlive, ClientID: p.ClientID,
			UsernameFlag: p.Username.Present, Username: p.Username.Value, PasswordFlag: p.Password != nil, Password: p.Password,
			Properties: properties(p.Properties),
		}
		if w := p.Will; w != nil {
			q.WillFlag, q.WillTopic, q.WillMessage, q.WillQOS, q.WillRetain = true, w.Topic, w.Payload, w.QoS, w.Retain
			q.WillProperties = properties(w.Properties)
		}
		return q
	case *packet.Connack:
		return &paho5.Connack{SessionPresent: p.SessionPresent, ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Publish:
		return &paho5.Publish{
			Topic: p.Topic, Payload: p.Payload, PacketID: p.ID, QoS: p.QoS, Retain: p.Retain, Duplicate: p.Dup,
			Properties: properties(p.Properties),
		}
	case *packet.Puback:
		return &paho5.Puback{PacketID: p.ID, ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Pubrec:
		return &paho5.Pubrec{PacketID: p.ID, ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Pubrel:
		return &paho5.Pubrel{PacketID: p.ID, ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Pubcomp:
		return &paho5.Pubcomp{PacketID: p.ID, ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Subscribe:
		q := &paho5.Subscribe{PacketID: p.ID, Properties: properties(p.Properties)}
		for _, s := range p.Subscriptions {
			q.Subscriptions = append(q.Subscriptions, paho5.SubOptions{
				Topic: s.Filter, QoS: s.QoS, NoLocal: s.NoLocal, RetainAsPublished: s.RetainAsPublished,
				RetainHandling: byte(s.RetainHandling),
			})
		}
		return q
	case *packet.Suback:
		return &paho5.Suback{PacketID: p.ID, Reasons: codeBytes(p.Codes), Properties: properties(p.Properties)}
	case *packet.Unsubscribe:
		return &paho5.Unsubscribe{PacketID: p.ID, Topics: p.Filters, Properties: properties(p.Properties)}
	case *packet.Unsuback:
		return &paho5.Unsuback{PacketID: p.ID, Reasons: codeBytes(p.Codes), Properties: properties(p.Properties)}
	case *packet.Disconnect:
		return &paho5.Disconnect{ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	case *packet.Auth:
		return &paho5.Auth{ReasonCode: byte(p.Code), Properties: properties(p.Properties)}
	}
	return paho5.NewControlPacket(byte(p.Type()))
}

func properties(p packet.Properties) *paho5.Properties {
	q := &paho5.Properties{
		PayloadFormat: flagByte(p.PayloadIsUTF8), MessageExpiry: ifPresent(p.MessageExpiry),
		ContentType: p.ContentType.Value, ResponseTopic: p.ResponseTopic, CorrelationData: p.CorrelationData,
		WillDelayInterval: unlessZero(p.WillDelay), TopicAlias: unlessZero(p.TopicAlias),
		SessionExpiryInterval: ifPresent(p.SessionExpiry), ReceiveMaximum: unlessZero(p.ReceiveMaximum),
		TopicAliasMaximum: unlessZero(p.TopicAliasMaximum), MaximumPacketSize: unlessZero(p.MaximumPacketSize),
		AuthMethod: p.AuthMethod, AuthData: p.AuthData, RequestProblemInfo: flagByte(p.RequestProblemInfo),
		RequestResponseInfo: flagByte(packet.Optional[bool]{Value: true, Present: p.RequestResponseInfo}),
		AssignedClientID:    p.AssignedClientID, ServerKeepAlive: ifPresent(p.ServerKeepAlive), MaximumQOS: flagByte(p.MaximumQoS),
		RetainAvailable: flagByte(p.RetainAvailable), WildcardSubAvailable: flagByte(p.WildcardsAvailable),
		SubIDAvailable: flagByte(p.SubscriptionIDsAvailable), SharedSubAvailable: flagByte(p.SharedAvailable),
		ResponseInfo: p.ResponseInfo, ServerReference: p.ServerReference, ReasonString: p.ReasonString,
	}
	for _, id := range p.SubscriptionIDs {
		q.SubscriptionIdentifier = new(int(id))
	}
	for _, user := range p.User {
		q.User = append(q.User, paho5.User{Key: user.Name, Value: user.Value})
	}
	return q
}

func ifPresent[T any](o packet.Optional[T]) *T {
	if !o.Present {
		return nil
	}
	return &o.Value
}

func unlessZero[T uint16 | uint32](n T) *T {
	return ifPresent(packet.Optional[T]{Value: n, Present: n != 0})
}

func flagByte(o packet.Optional[bool]) *byte {
	return ifPresent(packet.Optional[byte]{Value: map[bool]byte{true: 1}[o.Value], Present: o.Present})
}

func codeBytes(codes []packet.ReasonCode) (b []byte) {
	for _, code := range codes {
		b = append(b, byte(code))
	}
	return b
}
