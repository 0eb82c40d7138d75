// Package packet reads and writes the control packets of MQTT 3.1, 3.1.1 and 5, for servers and for clients.
//
// One set of structs, with the names of version 5, serves all versions. [Append] leaves out what an older version
// lacks, and translates reason codes to its return codes. A [Reader] refuses whatever the specifications forbid within
// one packet. What depends on other packets, such as an unknown topic alias, is left to the caller.
package packet

import "strconv"

// Version is the protocol level of a CONNECT packet.
type Version byte

// The versions. Version 3.1 has the protocol name MQIsdp.
const (
	V31  Version = 3
	V311 Version = 4
	V5   Version = 5
)

// bridgeBit is added to the protocol level by a Mosquitto that connects as a bridge. No specification has it.
const bridgeBit = 0x80

// String returns "3.1", "3.1.1" or "5".
func (v Version) String() string {
	switch v {
	case V31:
		return "3.1"
	case V311:
		return "3.1.1"
	}
	return strconv.Itoa(int(v))
}

func (v Version) protocolName() string {
	if v == V31 {
		return "MQIsdp"
	}
	return "MQTT"
}

// SizeMax is the size of the largest packet that the protocol can express, with its fixed header.
const SizeMax = 5 + varintMax

const (
	varintMax = 1<<28 - 1
	stringMax = 1<<16 - 1
)

// Type is the kind of a packet: the upper half of its first byte.
type Type byte

// The types.
const (
	TypeConnect Type = iota + 1
	TypeConnack
	TypePublish
	TypePuback
	TypePubrec
	TypePubrel
	TypePubcomp
	TypeSubscribe
	TypeSuback
	TypeUnsubscribe
	TypeUnsuback
	TypePingreq
	TypePingresp
	TypeDisconnect
	TypeAuth
)

var typeNames = [16]string{
	"packet type 0", "CONNECT", "CONNACK", "PUBLISH", "PUBACK", "PUBREC", "PUBREL", "PUBCOMP",
	"SUBSCRIBE", "SUBACK", "UNSUBSCRIBE", "UNSUBACK", "PINGREQ", "PINGRESP", "DISCONNECT", "AUTH",
}

// String returns the name that the specifications use, such as "PUBLISH".
func (t Type) String() string { return typeNames[t&15] }

// flags returns the lower half of the first byte, which is fixed for every type but PUBLISH.
func (t Type) flags() byte {
	if t == TypePubrel || t == TypeSubscribe || t == TypeUnsubscribe {
		return 2
	}
	return 0
}

// typeSet has a bit for each Type.
type typeSet uint16

func (s typeSet) has(t Type) bool { return s&(1<<t) != 0 }

const (
	inWill    typeSet = 1 << iota // the will of a CONNECT, whose properties have rules of their own
	inConnect                     // 1 << TypeConnect, and so on
	inConnack
	inPublish
	inPuback
	inPubrec
	inPubrel
	inPubcomp
	inSubscribe
	inSuback
	inUnsubscribe
	inUnsuback
	inPingreq
	inPingresp
	inDisconnect
	inAuth

	typeWill Type = 0

	onlyFromClient = inConnect | inSubscribe | inUnsubscribe | inPingreq
	onlyFromServer = inConnack | inSuback | inUnsuback | inPingresp
)

// Bits of a PUBLISH's first byte, of a CONNECT's flags, and of a subscription's options.
const (
	publishRetain   = 0x01
	publishQoSShift = 1
	publishDup      = 0x08

	connectReserved     = 0x01
	connectCleanStart   = 0x02
	connectWill         = 0x04
	connectWillQoSShift = 3
	connectWillRetain   = 0x20
	connectPassword     = 0x40
	connectUsername     = 0x80

	optionNoLocal             = 0x04
	optionRetainAsPublished   = 0x08
	optionRetainHandlingShift = 4
)

// Packet is a pointer to one of this package's 15 packet structs.
type Packet interface{ Type() Type }

// Connect is a client's first packet.
type Connect struct {
	Version    Version // set by a Reader; Append writes the version that it is given
	Bridge     bool    // the client is another broker; before version 5 only
	CleanStart bool    // "clean session" before version 5
	KeepAlive  uint16  // seconds
	ClientID   string
	Will       *Will
	Username   Optional[string]
	Password   []byte // nil if absent
	Properties Properties
}

// Will is the message that a server publishes for a client whose connection has ended abnormally.
type Will struct {
	Topic      string
	Payload    []byte
	QoS        byte
	Retain     bool
	Properties Properties
}

// Connack is the response to a Connect.
type Connack struct {
	SessionPresent bool // not in version 3.1
	Code           ReasonCode
	Properties     Properties
}

// Publish carries a message in either direction.
type Publish struct {
	Topic      string // empty only with a topic alias
	Payload    []byte
	ID         uint16 // absent at QoS 0
	QoS        byte
	Retain     bool
	Dup        bool
	Properties Properties
}

// Ack holds the fields of the four packets that follow a Publish.
type Ack struct {
	ID         uint16
	Code       ReasonCode // version 5 only
	Properties Properties
}

type (
	// Puback is the response to a Publish of QoS 1.
	Puback Ack
	// Pubrec is the response to a Publish of QoS 2.
	Pubrec Ack
	// Pubrel is the response to a Pubrec.
	Pubrel Ack
	// Pubcomp is the response to a Pubrel.
	Pubcomp Ack
)

// Subscribe asks for one subscription or more.
type Subscribe struct {
	ID            uint16
	Subscriptions []Subscription
	Properties    Properties
}

// Subscription is a filter with its options. Before version 5 the only option is QoS.
type Subscription struct {
	Filter            string // with the prefix of a shared subscription, if it is one
	QoS               byte
	NoLocal           bool
	RetainAsPublished bool
	RetainHandling    RetainHandling
}

// RetainHandling says when a subscription receives the retained messages.
type RetainHandling byte

// The values of RetainHandling.
const (
	SendRetained RetainHandling = iota
	SendRetainedIfNew
	SendNoRetained
)

// Suback is the response to a Subscribe.
type Suback struct {
	ID         uint16
	Codes      []ReasonCode // for each subscription the granted QoS, or a failure
	Properties Properties
}

// Unsubscribe ends one subscription or more.
type Unsubscribe struct {
	ID         uint16
	Filters    []string
	Properties Properties
}

// Unsuback is the response to an Unsubscribe.
type Unsuback struct {
	ID         uint16
	Codes      []ReasonCode // one for each filter; version 5 only
	Properties Properties
}

// Pingreq keeps a connection alive.
type Pingreq struct{}

// Pingresp is the response to a Pingreq.
type Pingresp struct{}

// Disconnect is the last packet of a connection. Before version 5 it has no fields, and a server must not send it.
type Disconnect struct {
	Code       ReasonCode
	Properties Properties
}

// Auth is a step of version 5's enhanced authentication.
type Auth struct {
	Code       ReasonCode
	Properties Properties
}

// Type returns TypeConnect.
func (*Connect) Type() Type { return TypeConnect }

// Type returns TypeConnack.
func (*Connack) Type() Type { return TypeConnack }

// Type returns TypePublish.
func (*Publish) Type() Type { return TypePublish }

// Type returns TypePuback.
func (*Puback) Type() Type { return TypePuback }

// Type returns TypePubrec.
func (*Pubrec) Type() Type { return TypePubrec }

// Type returns TypePubrel.
func (*Pubrel) Type() Type { return TypePubrel }

// Type returns TypePubcomp.
func (*Pubcomp) Type() Type { return TypePubcomp }

// Type returns TypeSubscribe.
func (*Subscribe) Type() Type { return TypeSubscribe }

// Type returns TypeSuback.
func (*Suback) Type() Type { return TypeSuback }

// Type returns TypeUnsubscribe.
func (*Unsubscribe) Type() Type { return TypeUnsubscribe }

// Type returns TypeUnsuback.
func (*Unsuback) Type() Type { return TypeUnsuback }

// Type returns TypePingreq.
func (*Pingreq) Type() Type { return TypePingreq }

// Type returns TypePingresp.
func (*Pingresp) Type() Type { return TypePingresp }

// Type returns TypeDisconnect.
func (*Disconnect) Type() Type { return TypeDisconnect }

// Type returns TypeAuth.
func (*Auth) Type() Type { return TypeAuth }
