package packet

import (
	"encoding/binary"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
)

// A decoder reads the body of one packet. It keeps its first error, and from then on reads zeros.
type decoder struct {
	version    Version
	fromServer bool
	packetType Type
	rest       []byte
	err        error
}

func (d *decoder) fail(code ReasonCode, format string, args ...any) {
	if d.err == nil {
		d.err = violation(code, d.packetType, fmt.Sprintf(format, args...))
	}
}

func (d *decoder) packet(flags byte) Packet {
	switch d.packetType {
	case TypeConnect:
		return d.connect()
	case TypeConnack:
		return d.connack()
	case TypePublish:
		return d.publish(flags)
	case TypePuback:
		return (*Puback)(d.ack())
	case TypePubrec:
		return (*Pubrec)(d.ack())
	case TypePubrel:
		return (*Pubrel)(d.ack())
	case TypePubcomp:
		return (*Pubcomp)(d.ack())
	case TypeSubscribe:
		return d.subscribe()
	case TypeSuback:
		p := &Suback{ID: d.id()}
		p.Codes = d.codes(&p.Properties)
		return p
	case TypeUnsubscribe:
		return d.unsubscribe()
	case TypeUnsuback:
		p := &Unsuback{ID: d.id()}
		if d.version == V5 {
			p.Codes = d.codes(&p.Properties)
		}
		return p
	case TypePingreq:
		return &Pingreq{}
	case TypePingresp:
		return &Pingresp{}
	case TypeDisconnect:
		return d.disconnect()
	default:
		p := &Auth{}
		p.Code = d.outcome(&p.Properties)
		return p
	}
}

func (d *decoder) connect() *Connect {
	name := d.string("protocol name")
	version := Version(d.byte("protocol level"))
	// Mosquitto adds bridgeBit to the protocol level when it connects as a bridge.
	bridge := version == V31|bridgeBit || version == V311|bridgeBit
	if bridge {
		version &^= bridgeBit
	}
	switch {
	case d.err != nil:
		return nil
	case name != V31.protocolName() && name != V5.protocolName():
		d.fail(MalformedPacket, "unknown protocol %.16q", name)
		return nil
	case version < V31 || version > V5 || name != version.protocolName():
		d.fail(UnsupportedProtocolVersion, "unknown level %d of protocol %s", byte(version), name)
		return nil
	}
	d.version = version
	flags := d.byte("flags")
	switch {
	case flags&connectReserved != 0:
		d.fail(MalformedPacket, "the reserved flag is set")
	case version != V5 && flags&(connectUsername|connectPassword) == connectPassword:
		d.fail(MalformedPacket, "a password without a user name")
	}
	p := &Connect{Version: version, Bridge: bridge, CleanStart: flags&connectCleanStart != 0, KeepAlive: d.uint16("keep alive")}
	d.properties(TypeConnect, &p.Properties)
	p.ClientID = d.string("client identifier")
	p.Will = d.will(flags)
	if flags&connectUsername != 0 {
		p.Username = Some(d.string("user name"))
	}
	if flags&connectPassword != 0 {
		p.Password = d.binary("password")
	}
	needsID := version == V31 || (version == V311 && !p.CleanStart)
	if p.ClientID == "" && needsID {
		d.fail(ClientIdentifierNotValid, "an empty client identifier needs version 5, or 3.1.1 and a clean session")
	}
	return p
}

func (d *decoder) will(flags byte) *Will {
	qos := d.qos(flags >> connectWillQoSShift)
	retain := flags&connectWillRetain != 0
	if flags&connectWill == 0 {
		if qos > 0 || retain {
			d.fail(MalformedPacket, "will QoS or will retain without a will")
		}
		return nil
	}
	w := &Will{QoS: qos, Retain: retain}
	d.properties(typeWill, &w.Properties)
	w.Topic = d.string("will topic")
	d.checkTopic(TopicNameInvalid, "will topic", w.Topic, filter.CheckName)
	w.Payload = d.binary("will payload")
	return w
}

func (d *decoder) connack() *Connack {
	p := &Connack{}
	flags := d.byte("flags")
	if flags > 1 {
		d.fail(MalformedPacket, "a reserved flag is set")
	}
	p.SessionPresent = flags == 1 && d.version != V31 // MQTT 3.1 has no such flag
	if d.version == V5 {
		p.Code = d.code()
		d.properties(TypeConnack, &p.Properties)
	} else if code := d.byte("return code"); int(code) < len(returnCodes) {
		p.Code = returnCodes[code]
	} else {
		d.fail(ProtocolError, "unknown return code %d", code)
	}
	if p.SessionPresent && p.Code.Failed() {
		d.fail(ProtocolError, "a refusal says that a session is present")
	}
	return p
}

func (d *decoder) publish(flags byte) *Publish {
	p := &Publish{QoS: d.qos(flags >> publishQoSShift), Retain: flags&publishRetain != 0, Dup: flags&publishDup != 0}
	p.Topic = d.string("topic name")
	if p.QoS > 0 {
		p.ID = d.id()
	} else if p.Dup {
		d.fail(MalformedPacket, "DUP is set at QoS 0")
	}
	d.properties(TypePublish, &p.Properties)
	switch {
	case p.Topic != "":
		d.checkTopic(TopicNameInvalid, "topic name", p.Topic, filter.CheckName)
	case p.Properties.TopicAlias == 0:
		d.fail(ProtocolError, "neither a topic name nor a topic alias")
	}
	if !d.fromServer && p.Properties.SubscriptionIDs != nil {
		d.fail(ProtocolError, "only a server may send a subscription identifier")
	}
	p.Payload = clone(d.take(len(d.rest), "payload"))
	return p
}

func (d *decoder) ack() *Ack {
	p := &Ack{ID: d.id()}
	p.Code = d.outcome(&p.Properties)
	return p
}

func (d *decoder) disconnect() *Disconnect {
	p := &Disconnect{}
	p.Code = d.outcome(&p.Properties)
	if d.fromServer && p.Properties.SessionExpiry.Present {
		d.fail(ProtocolError, "only a client may send a session expiry interval")
	}
	return p
}

// outcome reads the reason code and the properties with which a packet of version 5 may end.
func (d *decoder) outcome(p *Properties) ReasonCode {
	if d.version != V5 || len(d.rest) == 0 {
		return Success
	}
	code := d.code()
	if len(d.rest) > 0 {
		d.properties(d.packetType, p)
	}
	return code
}

func (d *decoder) subscribe() *Subscribe {
	p := &Subscribe{ID: d.id()}
	d.properties(TypeSubscribe, &p.Properties)
	reserved := byte(0b1111_1100)
	if d.version == V5 {
		reserved = 0b1100_0000
	}
	for d.more(len(p.Subscriptions), "topic filter") {
		f := d.filter()
		options := d.byte("subscription options")
		s := Subscription{
			Filter: f, QoS: d.qos(options), NoLocal: options&optionNoLocal != 0,
			RetainAsPublished: options&optionRetainAsPublished != 0,
			RetainHandling:    RetainHandling(options >> optionRetainHandlingShift),
		}
		switch group, _ := filter.SplitShared(f); {
		case options&reserved != 0:
			d.fail(MalformedPacket, "a reserved subscription option is set")
		case s.RetainHandling > SendNoRetained:
			d.fail(ProtocolError, "retain handling is 3")
		case s.NoLocal && group != "":
			d.fail(ProtocolError, "a shared subscription has the option no local")
		}
		p.Subscriptions = append(p.Subscriptions, s)
	}
	return p
}

func (d *decoder) unsubscribe() *Unsubscribe {
	p := &Unsubscribe{ID: d.id()}
	d.properties(TypeUnsubscribe, &p.Properties)
	for d.more(len(p.Filters), "topic filter") {
		p.Filters = append(p.Filters, d.filter())
	}
	return p
}

func (d *decoder) codes(p *Properties) (codes []ReasonCode) {
	d.properties(d.packetType, p)
	for d.more(len(codes), "reason code") {
		codes = append(codes, d.code())
	}
	return codes
}

// more reports whether the packet's final list has another element. n elements have been read; an empty list fails.
func (d *decoder) more(n int, element string) bool {
	if n == 0 && len(d.rest) == 0 {
		d.fail(ProtocolError, "no %s", element)
	}
	return d.err == nil && len(d.rest) > 0
}

func (d *decoder) code() ReasonCode {
	code := ReasonCode(d.byte("reason code"))
	fitsPacket := reasons[code].in.has(d.packetType)
	needsV5 := code > UnspecifiedError // earlier versions have only this one code for a failure
	if !fitsPacket || (needsV5 && d.version != V5) {
		d.fail(ProtocolError, "reason code %#02x is not allowed", byte(code))
	}
	return code
}

func (d *decoder) filter() string {
	f := d.string("topic filter")
	d.checkTopic(TopicFilterInvalid, "topic filter", f, filter.Check)
	return f
}

func (d *decoder) checkTopic(code ReasonCode, field, topic string, check func(string) error) {
	if err := check(topic); err != nil {
		d.fail(code, "%s %.64q: %v", field, topic, err)
	}
}

// qos returns the lowest two bits.
func (d *decoder) qos(bits byte) byte {
	if bits&3 == 3 {
		d.fail(MalformedPacket, "QoS is 3")
	}
	return bits & 3
}

func (d *decoder) id() uint16 {
	return nonzero(d, ProtocolError, "packet identifier", d.uint16("packet identifier"))
}

func nonzero[T uint16 | uint32](d *decoder, code ReasonCode, field string, n T) T {
	if n == 0 {
		d.fail(code, "%s is 0", field)
	}
	return n
}

// take returns the next n bytes without copying them, or nil after an error.
func (d *decoder) take(n int, field string) []byte {
	if n > len(d.rest) {
		d.fail(MalformedPacket, "%s is cut short", field)
	}
	if d.err != nil {
		return nil
	}
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) byte(field string) byte {
	if b := d.take(1, field); b != nil {
		return b[0]
	}
	return 0
}

func (d *decoder) bool(field string) bool {
	b := d.byte(field)
	if b > 1 {
		d.fail(ProtocolError, "%s is %d instead of 0 or 1", field, b)
	}
	return b == 1
}

func (d *decoder) uint16(field string) uint16 {
	if b := d.take(2, field); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (d *decoder) uint32(field string) uint32 {
	if b := d.take(4, field); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (d *decoder) varint(field string) uint32 {
	value, size := parseVarint(d.rest)
	if size == varintIncomplete || size == varintOverlong {
		d.fail(MalformedPacket, "%s is cut short or encoded in too many bytes", field)
		return 0
	}
	d.take(size, field)
	return value
}

func (d *decoder) binary(field string) []byte { return clone(d.take(int(d.uint16(field)), field)) }

func (d *decoder) string(field string) string {
	s := string(d.take(int(d.uint16(field)), field))
	if !ValidString(s) {
		d.fail(MalformedPacket, "%s is not UTF-8 without control characters", field)
	}
	return s
}

// clone returns a copy that is never nil: empty data differs from absent data.
func clone(b []byte) []byte { return append([]byte{}, b...) }
