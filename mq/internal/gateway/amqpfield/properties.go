package amqpfield

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Flags is a set of properties, with the bits of a content header.
type Flags uint16

// The flag of each property.
const (
	HasContentType Flags = 1 << (15 - iota)
	HasContentEncoding
	HasHeaders
	HasDeliveryMode
	HasPriority
	HasCorrelationID
	HasReplyTo
	HasExpiration
	HasMessageID
	HasTimestamp
	HasType
	HasUserID
	HasAppID
	HasClusterID
)

// Properties are the properties of a message of class basic. A string has at most ShortMax bytes.
//
// A property is present if it is not zero or empty, or if Zero names it: a client can tell a priority of 0 from none.
type Properties struct {
	ContentType     string
	ContentEncoding string
	Headers         Table
	DeliveryMode    uint8 // 1 for transient, 2 for persistent
	Priority        uint8
	CorrelationID   string
	ReplyTo         string
	Expiration      string // milliseconds, in decimal
	MessageID       string
	Timestamp       uint64 // seconds since 1970
	Type            string
	UserID          string
	AppID           string
	ClusterID       string

	// Zero names the properties that are present although they are zero or empty.
	Zero Flags
}

// texts returns the properties that are strings, in the order of textFlags.
func (p *Properties) texts() [len(textFlags)]string {
	return [...]string{
		p.ContentType, p.ContentEncoding, p.CorrelationID, p.ReplyTo, p.Expiration, p.MessageID,
		p.Type, p.UserID, p.AppID, p.ClusterID,
	}
}

var textFlags = [...]Flags{
	HasContentType, HasContentEncoding, HasCorrelationID, HasReplyTo, HasExpiration, HasMessageID,
	HasType, HasUserID, HasAppID, HasClusterID,
}

// Present returns the properties that are present.
func (p *Properties) Present() Flags { return p.Zero | p.nonzero() }

func (p *Properties) nonzero() Flags {
	flags := HasHeaders.when(len(p.Headers) > 0) | HasDeliveryMode.when(p.DeliveryMode != 0) |
		HasPriority.when(p.Priority != 0) | HasTimestamp.when(p.Timestamp != 0)
	for i, s := range p.texts() {
		flags |= textFlags[i].when(s != "")
	}
	return flags
}

func (f Flags) when(condition bool) Flags {
	if condition {
		return f
	}
	return 0
}

// Size returns the number of bytes in the strings and the table.
func (p *Properties) Size() int {
	size := p.Headers.Size()
	for _, s := range p.texts() {
		size += len(s)
	}
	return size
}

// Append appends the flags and the properties that are present, as they stand at the end of a content header.
func (p *Properties) Append(b []byte) []byte {
	flags := p.Present()
	b = binary.BigEndian.AppendUint16(b, uint16(flags))
	short := func(f Flags, s string) {
		if flags&f != 0 {
			b = AppendShort(b, s)
		}
	}

	short(HasContentType, p.ContentType)
	short(HasContentEncoding, p.ContentEncoding)
	if flags&HasHeaders != 0 {
		b = p.Headers.Append(b)
	}

	if flags&HasDeliveryMode != 0 {
		b = append(b, p.DeliveryMode)
	}
	if flags&HasPriority != 0 {
		b = append(b, p.Priority)
	}

	short(HasCorrelationID, p.CorrelationID)
	short(HasReplyTo, p.ReplyTo)
	short(HasExpiration, p.Expiration)
	short(HasMessageID, p.MessageID)
	if flags&HasTimestamp != 0 {
		b = binary.BigEndian.AppendUint64(b, p.Timestamp)
	}

	short(HasType, p.Type)
	short(HasUserID, p.UserID)
	short(HasAppID, p.AppID)
	short(HasClusterID, p.ClusterID)
	return b
}

// DecodeProperties decodes all of b, as [Properties.Append] wrote it.
func DecodeProperties(b []byte) (Properties, error) {
	if len(b) > SizeMax {
		return Properties{}, fmt.Errorf("the properties have %d bytes, more than %d", len(b), SizeMax)
	}
	d := decoder{rest: string(b)}
	flags := Flags(d.uint(2))
	const undefined = HasClusterID - 1 // the bits below the last property's
	if flags&undefined != 0 {
		return Properties{}, errors.New("the flags name a property that class basic does not have")
	}

	number := func(f Flags, width int) uint64 {
		if flags&f == 0 {
			return 0
		}
		return d.uint(width)
	}

	short := func(f Flags) string { return d.take(number(f, 1)) }
	var p Properties
	p.ContentType = short(HasContentType)
	p.ContentEncoding = short(HasContentEncoding)
	if flags&HasHeaders != 0 {
		p.Headers = d.table()
	}

	p.DeliveryMode = uint8(number(HasDeliveryMode, 1))
	p.Priority = uint8(number(HasPriority, 1))
	p.CorrelationID = short(HasCorrelationID)
	p.ReplyTo = short(HasReplyTo)
	p.Expiration = short(HasExpiration)
	p.MessageID = short(HasMessageID)
	p.Timestamp = number(HasTimestamp, 8)
	p.Type = short(HasType)
	p.UserID = short(HasUserID)
	p.AppID = short(HasAppID)
	p.ClusterID = short(HasClusterID)
	if d.more() {
		d.fail(errors.New("bytes follow the last property"))
	}

	if d.err != nil {
		return Properties{}, d.err
	}
	p.Zero = flags &^ p.nonzero()
	return p, nil
}
