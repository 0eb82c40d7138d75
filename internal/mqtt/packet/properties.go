package packet

import "github.com/vivarium-go/vivarium/internal/mqtt/filter"

// connectUserPropertiesMax bounds the user properties of a CONNECT and of its will, which arrive before any login. An
// empty property takes six times as much memory as it takes in the packet.
const connectUserPropertiesMax = 1024

// userPropertiesMax bounds the user properties of a client's other packets.
const userPropertiesMax = 16_384

// Optional is a value whose absence means something other than its zero.
type Optional[T any] struct {
	Value   T
	Present bool
}

// Some returns a present value.
func Some[T any](value T) Optional[T] { return Optional[T]{value, true} }

// UserProperty is a name and a value. A name may repeat, and the order counts.
type UserProperty struct{ Name, Value string }

// Properties holds the properties of version 5 (section 2.2.2.2). A field with its zero value is absent. The caller of
// [Append] sets only those that the packet may carry. Intervals are in seconds.
type Properties struct {
	// In a PUBLISH or a will.
	PayloadIsUTF8   Optional[bool]
	MessageExpiry   Optional[uint32]
	ContentType     Optional[string]
	ResponseTopic   string
	CorrelationData []byte

	WillDelay       uint32   // will
	TopicAlias      uint16   // PUBLISH
	SubscriptionIDs []uint32 // one in a SUBSCRIBE, any number in a server's PUBLISH

	// In a CONNECT or a CONNACK.
	SessionExpiry     Optional[uint32] // also in a client's DISCONNECT
	ReceiveMaximum    uint16           // 65,535 if absent
	TopicAliasMaximum uint16
	MaximumPacketSize uint32 // no limit if absent
	AuthMethod        string // also in an AUTH
	AuthData          []byte // also in an AUTH

	// In a CONNECT.
	RequestProblemInfo  Optional[bool] // true if absent
	RequestResponseInfo bool

	// In a CONNACK. A feature is available unless the server says otherwise.
	AssignedClientID         string
	ServerKeepAlive          Optional[uint16]
	MaximumQoS               Optional[bool] // true for QoS 1, false for QoS 0; QoS 2 if absent
	RetainAvailable          Optional[bool]
	WildcardsAvailable       Optional[bool]
	SubscriptionIDsAvailable Optional[bool]
	SharedAvailable          Optional[bool]
	ResponseInfo             string
	ServerReference          string // also in a DISCONNECT

	ReasonString string         // wherever there is a reason code
	User         []UserProperty // everywhere
}

const (
	propPayloadFormat            = 0x01
	propMessageExpiry            = 0x02
	propContentType              = 0x03
	propResponseTopic            = 0x08
	propCorrelationData          = 0x09
	propSubscriptionID           = 0x0b
	propSessionExpiry            = 0x11
	propAssignedClientID         = 0x12
	propServerKeepAlive          = 0x13
	propAuthMethod               = 0x15
	propAuthData                 = 0x16
	propRequestProblemInfo       = 0x17
	propWillDelay                = 0x18
	propRequestResponseInfo      = 0x19
	propResponseInfo             = 0x1a
	propServerReference          = 0x1c
	propReasonString             = 0x1f
	propReceiveMaximum           = 0x21
	propTopicAliasMaximum        = 0x22
	propTopicAlias               = 0x23
	propMaximumQoS               = 0x24
	propRetainAvailable          = 0x25
	propUser                     = 0x26
	propMaximumPacketSize        = 0x27
	propWildcardsAvailable       = 0x28
	propSubscriptionIDsAvailable = 0x29
	propSharedAvailable          = 0x2a
)

// propertyRules holds the name of each property, and the packets that may carry it.
var propertyRules = [...]struct {
	name string
	in   typeSet // a bit for each packet type, and one for a will; 0 for an id that MQTT does not define
}{
	propPayloadFormat:            {"payload format indicator", inPublish | inWill},
	propMessageExpiry:            {"message expiry interval", inPublish | inWill},
	propContentType:              {"content type", inPublish | inWill},
	propResponseTopic:            {"response topic", inPublish | inWill},
	propCorrelationData:          {"correlation data", inPublish | inWill},
	propSubscriptionID:           {"subscription identifier", inPublish | inSubscribe},
	propSessionExpiry:            {"session expiry interval", inConnect | inConnack | inDisconnect},
	propAssignedClientID:         {"assigned client identifier", inConnack},
	propServerKeepAlive:          {"server keep alive", inConnack},
	propAuthMethod:               {"authentication method", inConnect | inConnack | inAuth},
	propAuthData:                 {"authentication data", inConnect | inConnack | inAuth},
	propRequestProblemInfo:       {"request problem information", inConnect},
	propWillDelay:                {"will delay interval", inWill},
	propRequestResponseInfo:      {"request response information", inConnect},
	propResponseInfo:             {"response information", inConnack},
	propServerReference:          {"server reference", inConnack | inDisconnect},
	propReasonString:             {"reason string", ^(inWill | inPublish | onlyFromClient)},
	propReceiveMaximum:           {"receive maximum", inConnect | inConnack},
	propTopicAliasMaximum:        {"topic alias maximum", inConnect | inConnack},
	propTopicAlias:               {"topic alias", inPublish},
	propMaximumQoS:               {"maximum QoS", inConnack},
	propRetainAvailable:          {"retain available", inConnack},
	propUser:                     {"user property", ^typeSet(0)},
	propMaximumPacketSize:        {"maximum packet size", inConnect | inConnack},
	propWildcardsAvailable:       {"wildcard subscription available", inConnack},
	propSubscriptionIDsAvailable: {"subscription identifiers available", inConnack},
	propSharedAvailable:          {"shared subscription available", inConnack},
}

// properties reads the properties of a packet of type t, or of a will, if the version has them.
func (d *decoder) properties(t Type, p *Properties) {
	if d.version != V5 {
		return
	}
	list := d.take(int(d.varint("property length")), "properties")
	// The decoder's input is narrowed to the list, so that no property can reach beyond it.
	after := d.rest
	var seen uint64 // a bit for each property id
	for d.rest = list; len(d.rest) > 0 && d.err == nil; {
		id := d.byte("property")
		if int(id) >= len(propertyRules) || propertyRules[id].in == 0 {
			d.fail(MalformedPacket, "unknown property %#02x", id)
			break
		}
		rule := propertyRules[id]
		mayRepeat := id == propUser || (id == propSubscriptionID && t == TypePublish)
		switch {
		case !rule.in.has(t):
			d.fail(MalformedPacket, "misplaced property: %s", rule.name)
		case seen&(1<<id) != 0 && !mayRepeat:
			d.fail(ProtocolError, "repeated property: %s", rule.name)
		}
		seen |= 1 << id
		d.property(id, rule.name, p)
		if d.packetType == TypeConnect && len(p.User) > connectUserPropertiesMax {
			d.fail(PacketTooLarge, "more than %d user properties", connectUserPropertiesMax)
		}
		if !d.fromServer && len(p.User) > userPropertiesMax {
			d.fail(PacketTooLarge, "more than %d user properties", userPropertiesMax)
		}
	}
	d.rest = after
	needsMethod := p.AuthData != nil || (t == TypeAuth && seen != 0)
	if p.AuthMethod == "" && needsMethod {
		d.fail(ProtocolError, "no authentication method")
	}
}

func (d *decoder) property(id byte, name string, p *Properties) {
	switch id {
	case propPayloadFormat:
		p.PayloadIsUTF8 = Some(d.bool(name))
	case propMessageExpiry:
		p.MessageExpiry = Some(d.uint32(name))
	case propContentType:
		p.ContentType = Some(d.string(name))
	case propResponseTopic:
		p.ResponseTopic = d.string(name)
		d.checkTopic(ProtocolError, name, p.ResponseTopic, filter.CheckName)
	case propCorrelationData:
		p.CorrelationData = d.binary(name)
	case propSubscriptionID:
		p.SubscriptionIDs = append(p.SubscriptionIDs, nonzero(d, ProtocolError, name, d.varint(name)))
	case propTopicAlias:
		p.TopicAlias = nonzero(d, TopicAliasInvalid, name, d.uint16(name))
	case propWillDelay:
		p.WillDelay = d.uint32(name)
	case propReasonString:
		p.ReasonString = d.string(name)
	case propUser:
		p.User = append(p.User, UserProperty{d.string(name), d.string(name)})
	default:
		d.connectionProperty(id, name, p)
	}
}

func (d *decoder) connectionProperty(id byte, name string, p *Properties) {
	switch id {
	case propSessionExpiry:
		p.SessionExpiry = Some(d.uint32(name))
	case propAssignedClientID:
		p.AssignedClientID = d.string(name)
	case propServerKeepAlive:
		p.ServerKeepAlive = Some(d.uint16(name))
	case propAuthMethod:
		p.AuthMethod = d.string(name)
	case propAuthData:
		p.AuthData = d.binary(name)
	case propRequestProblemInfo:
		p.RequestProblemInfo = Some(d.bool(name))
	case propRequestResponseInfo:
		p.RequestResponseInfo = d.bool(name)
	case propResponseInfo:
		p.ResponseInfo = d.string(name)
	case propServerReference:
		p.ServerReference = d.string(name)
	case propReceiveMaximum:
		p.ReceiveMaximum = nonzero(d, ProtocolError, name, d.uint16(name))
	case propTopicAliasMaximum:
		p.TopicAliasMaximum = d.uint16(name)
	case propMaximumQoS:
		p.MaximumQoS = Some(d.bool(name))
	case propRetainAvailable:
		p.RetainAvailable = Some(d.bool(name))
	case propMaximumPacketSize:
		p.MaximumPacketSize = nonzero(d, ProtocolError, name, d.uint32(name))
	case propWildcardsAvailable:
		p.WildcardsAvailable = Some(d.bool(name))
	case propSubscriptionIDsAvailable:
		p.SubscriptionIDsAvailable = Some(d.bool(name))
	case propSharedAvailable:
		p.SharedAvailable = Some(d.bool(name))
	}
}

// properties writes the length of p and then p, if the version has properties.
func (e *encoder) properties(p *Properties) {
	if e.version != V5 {
		return
	}
	size := propertiesSize(p)
	e.varint(size)
	if e.counting { // this encoder only measures the packet, and writes nothing
		e.size += size
	} else if size > 0 {
		e.propertyList(p)
	}
}

func propertiesSize(p *Properties) int64 {
	count := encoder{counting: true}
	count.propertyList(p)
	return count.size
}

func (e *encoder) propertyList(p *Properties) {
	e.boolProperty(propPayloadFormat, p.PayloadIsUTF8)
	e.uint32Property(propMessageExpiry, p.MessageExpiry)
	if p.ContentType.Present {
		e.byte(propContentType)
		e.string(p.ContentType.Value)
	}
	e.stringProperty(propResponseTopic, p.ResponseTopic)
	e.binaryProperty(propCorrelationData, p.CorrelationData)
	for _, id := range p.SubscriptionIDs {
		e.byte(propSubscriptionID)
		e.varint(int64(id))
	}
	e.uint32Property(propSessionExpiry, p.SessionExpiry)
	e.stringProperty(propAssignedClientID, p.AssignedClientID)
	e.uint16Property(propServerKeepAlive, p.ServerKeepAlive)
	e.stringProperty(propAuthMethod, p.AuthMethod)
	e.binaryProperty(propAuthData, p.AuthData)
	e.boolProperty(propRequestProblemInfo, p.RequestProblemInfo)
	e.uint32Property(propWillDelay, unlessZero(p.WillDelay))
	e.boolProperty(propRequestResponseInfo, unlessZero(p.RequestResponseInfo))
	e.stringProperty(propResponseInfo, p.ResponseInfo)
	e.stringProperty(propServerReference, p.ServerReference)
	e.stringProperty(propReasonString, p.ReasonString)
	e.uint16Property(propReceiveMaximum, unlessZero(p.ReceiveMaximum))
	e.uint16Property(propTopicAliasMaximum, unlessZero(p.TopicAliasMaximum))
	e.uint16Property(propTopicAlias, unlessZero(p.TopicAlias))
	e.boolProperty(propMaximumQoS, p.MaximumQoS)
	e.boolProperty(propRetainAvailable, p.RetainAvailable)
	for _, user := range p.User {
		e.byte(propUser)
		e.string(user.Name)
		e.string(user.Value)
	}
	e.uint32Property(propMaximumPacketSize, unlessZero(p.MaximumPacketSize))
	e.boolProperty(propWildcardsAvailable, p.WildcardsAvailable)
	e.boolProperty(propSubscriptionIDsAvailable, p.SubscriptionIDsAvailable)
	e.boolProperty(propSharedAvailable, p.SharedAvailable)
}

func unlessZero[T comparable](value T) Optional[T] {
	var zero T
	return Optional[T]{value, value != zero}
}

func (e *encoder) boolProperty(id byte, o Optional[bool]) {
	if o.Present {
		e.byte(id)
		e.byte(bit(o.Value, 1))
	}
}

func (e *encoder) uint16Property(id byte, o Optional[uint16]) {
	if o.Present {
		e.byte(id)
		e.uint16(o.Value)
	}
}

func (e *encoder) uint32Property(id byte, o Optional[uint32]) {
	if o.Present {
		e.byte(id)
		e.uint16(uint16(o.Value >> 16))
		e.uint16(uint16(o.Value))
	}
}

func (e *encoder) stringProperty(id byte, s string) {
	if s != "" {
		e.byte(id)
		e.string(s)
	}
}

func (e *encoder) binaryProperty(id byte, b []byte) {
	if b != nil {
		e.byte(id)
		e.binary(b)
	}
}
