package packet

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
)

// ValidString reports whether a packet may carry s as a string: at most 65,535 bytes of UTF-8 without control
// characters and noncharacters. The protocol forbids only NUL, but lets a receiver refuse the others. A subscriber that
// does so would lose its connection to the same message each time that it returns (MQTT 5, section 5.4.9).
func ValidString(s string) bool {
	return len(s) <= stringMax && utf8.ValidString(s) && !strings.ContainsFunc(s, isDisallowed)
}

func isDisallowed(r rune) bool {
	if r <= 0x9f {
		return r < 0x20 || r >= 0x7f // a control character
	}
	return (r >= 0xfdd0 && r <= 0xfdef) || r&0xfffe == 0xfffe // a noncharacter
}

// Size returns the number of bytes that [Append] writes for p. It returns SizeMax+1 if p, or one of its fields, is too
// long for the protocol.
func Size(v Version, p Packet) int {
	count := encoder{version: v, counting: true}
	count.body(p)
	count.varint(count.size)
	return int(min(1+count.size, SizeMax+1))
}

// Append appends the encoding of p to dst, and allocates only if dst is too small. Version 0, which a [Reader] has
// until it has understood a CONNECT, is written as 3.1.1.
//
// Append does not validate. For a packet with fields from outside, the caller first checks [ValidString] for each
// string, and that [Size] is at most SizeMax.
func Append(dst []byte, v Version, p Packet) []byte {
	count := encoder{version: v, counting: true}
	first := count.body(p)
	invariant.Check(count.size <= varintMax, "an MQTT packet is too long to encode")
	const fixedHeaderMax = 5 // the first byte, and a length of up to four
	e := encoder{version: v, buf: slices.Grow(dst, fixedHeaderMax+int(count.size))}
	e.byte(first)
	e.varint(count.size)
	e.body(p)
	return e.buf
}

// AppendHead is [Append] without the payload, which the caller must write next.
func AppendHead(dst []byte, v Version, p *Publish) []byte {
	count := encoder{version: v, counting: true}
	first := count.body(p)
	invariant.Check(count.size <= varintMax, "an MQTT packet is too long to encode")

	head := *p
	head.Payload = nil
	e := encoder{version: v, buf: dst}
	e.byte(first)
	e.varint(count.size)
	e.publish(&head)
	return e.buf
}

// An encoder appends to buf or, while counting, only adds to size. So the same code yields a packet's size and bytes.
type encoder struct {
	version  Version
	counting bool
	size     int64
	buf      []byte
}

// body writes what follows the fixed header, and returns the packet's first byte. It calls no method of the interface,
// which would move the caller's packet to the heap.
func (e *encoder) body(p Packet) (first byte) {
	var t Type
	switch p := p.(type) {
	case *Publish:
		e.publish(p)
		return byte(TypePublish)<<4 | bit(p.Dup, publishDup) | p.QoS<<publishQoSShift | bit(p.Retain, publishRetain)
	case *Connect:
		t = TypeConnect
		e.connect(p)
	case *Connack:
		t = TypeConnack
		e.connack(p)
	case *Puback:
		t = TypePuback
		e.ack((*Ack)(p))
	case *Pubrec:
		t = TypePubrec
		e.ack((*Ack)(p))
	case *Pubrel:
		t = TypePubrel
		e.ack((*Ack)(p))
	case *Pubcomp:
		t = TypePubcomp
		e.ack((*Ack)(p))
	case *Subscribe:
		t = TypeSubscribe
		e.subscribe(p)
	case *Suback:
		t = TypeSuback
		e.uint16(p.ID)
		e.codes(p.Codes, &p.Properties)
	case *Unsubscribe:
		t = TypeUnsubscribe
		e.unsubscribe(p)
	case *Unsuback:
		t = TypeUnsuback
		e.uint16(p.ID)
		if e.version == V5 {
			e.codes(p.Codes, &p.Properties)
		}
	case *Pingreq:
		t = TypePingreq
	case *Pingresp:
		t = TypePingresp
	case *Disconnect:
		t = TypeDisconnect
		e.outcome(p.Code, &p.Properties)
	case *Auth:
		t = TypeAuth
		e.outcome(p.Code, &p.Properties)
	}
	return byte(t)<<4 | t.flags()
}

func (e *encoder) connect(p *Connect) {
	flags := bit(p.CleanStart, connectCleanStart) | bit(p.Username.Present, connectUsername) |
		bit(p.Password != nil, connectPassword)
	if w := p.Will; w != nil {
		flags |= connectWill | w.QoS<<connectWillQoSShift | bit(w.Retain, connectWillRetain)
	}
	e.string(e.version.protocolName())
	e.byte(byte(e.version) | bit(p.Bridge && e.version != V5, bridgeBit))
	e.byte(flags)
	e.uint16(p.KeepAlive)
	e.properties(&p.Properties)
	e.string(p.ClientID)
	if w := p.Will; w != nil {
		e.properties(&w.Properties)
		e.string(w.Topic)
		e.binary(w.Payload)
	}
	if p.Username.Present {
		e.string(p.Username.Value)
	}
	if p.Password != nil {
		e.binary(p.Password)
	}
}

func (e *encoder) connack(p *Connack) {
	e.byte(bit(p.SessionPresent && e.version != V31, 1)) // MQTT 3.1 has no such flag
	if e.version != V5 {
		e.byte(p.Code.returnCode())
		return
	}
	e.byte(byte(p.Code))
	e.properties(&p.Properties)
}

func (e *encoder) publish(p *Publish) {
	e.string(p.Topic)
	if p.QoS > 0 {
		e.uint16(p.ID)
	}
	e.properties(&p.Properties)
	e.bytes(p.Payload)
}

func (e *encoder) ack(p *Ack) {
	e.uint16(p.ID)
	e.outcome(p.Code, &p.Properties)
}

// outcome writes the reason code and the properties that end a packet of version 5. It omits them if they are defaults.
func (e *encoder) outcome(code ReasonCode, p *Properties) {
	if e.version == V5 && (code != Success || propertiesSize(p) > 0) {
		e.byte(byte(code))
		e.properties(p)
	}
}

func (e *encoder) subscribe(p *Subscribe) {
	e.uint16(p.ID)
	e.properties(&p.Properties)
	for _, s := range p.Subscriptions {
		options := s.QoS
		if e.version == V5 {
			options |= bit(s.NoLocal, optionNoLocal) | bit(s.RetainAsPublished, optionRetainAsPublished) |
				byte(s.RetainHandling)<<optionRetainHandlingShift
		}
		e.string(s.Filter)
		e.byte(options)
	}
}

func (e *encoder) unsubscribe(p *Unsubscribe) {
	e.uint16(p.ID)
	e.properties(&p.Properties)
	for _, f := range p.Filters {
		e.string(f)
	}
}

func (e *encoder) codes(codes []ReasonCode, p *Properties) {
	e.properties(p)
	for _, code := range codes {
		if e.version != V5 && code.Failed() {
			code = UnspecifiedError // 0x80, the only failure code before MQTT 5
		}
		e.byte(byte(code))
	}
}

func bit(set bool, mask byte) byte {
	if set {
		return mask
	}
	return 0
}

func (e *encoder) byte(b byte) {
	if e.counting {
		e.size++
	} else {
		e.buf = append(e.buf, b)
	}
}

func (e *encoder) uint16(n uint16) {
	e.byte(byte(n >> 8))
	e.byte(byte(n))
}

func (e *encoder) varint(n int64) {
	if n > varintMax {
		e.size += SizeMax // makes Size report the packet as too long
	}
	for ; n >= 0x80; n >>= 7 {
		e.byte(byte(n) | 0x80)
	}
	e.byte(byte(n))
}

// length writes the prefix of a string or of binary data.
func (e *encoder) length(n int) {
	if n > stringMax {
		e.size += SizeMax // makes Size report the packet as too long
	}
	e.uint16(uint16(n))
}

func (e *encoder) string(s string) {
	e.length(len(s))
	if e.counting {
		e.size += int64(len(s))
	} else {
		e.buf = append(e.buf, s...)
	}
}

func (e *encoder) binary(b []byte) {
	e.length(len(b))
	e.bytes(b)
}

func (e *encoder) bytes(b []byte) {
	if e.counting {
		e.size += int64(len(b))
	} else {
		e.buf = append(e.buf, b...)
	}
}
