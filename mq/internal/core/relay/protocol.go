package relay

import (
	"encoding/binary"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file encodes the request by which clients publish and subscribe through a broker, without storage. A request and
// its response each carry a list of operations. The package documentation has the layout.

const (
	// Key is the request's API key, far above Kafka's.
	Key = 22_000
	// Software is the name, in ApiVersions, of the clients to which brokers list Key.
	Software = "vivarium"
	// PollMillis is how long a broker holds a Response back at most.
	PollMillis = 1000
	// MessageBytesMax bounds the body of a message.
	MessageBytesMax = 1 << 20
	// RepliesSuffix makes the name of the topic on which a client needs Write to reply to a topic's requests. Stored
	// responses are in that topic.
	RepliesSuffix = ".replies"
)

// Kind is the type of an Op. The numbers are part of the wire format. In the comments below, ID, Peer, Meta and Body
// are the fields of the Op.
type Kind uint64

const (
	// Subscribe begins the subscription ID in the group Meta, with the filter Body. The broker responds with Done.
	Subscribe Kind = iota
	// Unsubscribe ends the subscription ID.
	Unsubscribe
	// Publish sends the message Body. If ID is not 0, the message is a request with that id.
	Publish
	// Flush asks for Done.
	Flush
	// Reply answers request ID of member Peer with the message Body. Both sides send it; only the broker sends the
	// kinds below.
	Reply
	// Deliver is a Publish of the member Peer, for the subscriptions whose ids are in Meta as unsigned varints.
	Deliver
	// Done reports the result of the subscription, request or flush ID, with the error code in Peer. An error may end a
	// subscription at any time.
	Done
	// Unheard says that no subscription wants the request ID.
	Unheard
	// Lost says that messages for the member were dropped.
	Lost
)

// Op is one operation. Its slices alias what it was read from.
type Op struct {
	Kind       Kind
	ID, Peer   uint64
	Meta, Body []byte
}

// opBytes bounds what an Op takes beside Meta and Body.
const opBytes = 32

// Ops are encoded operations.
type Ops []byte

// Add appends an operation.
func (o *Ops) Add(op Op) {
	b := *o
	for _, n := range [...]uint64{uint64(op.Kind), op.ID, op.Peer, uint64(len(op.Meta)), uint64(len(op.Body))} {
		b = binary.AppendUvarint(b, n)
	}
	*o = append(append(b, op.Meta...), op.Body...)
}

// Next removes the first operation. It returns false at the end, and at one that is cut short.
func (o *Ops) Next() (Op, bool) {
	var head [5]uint64 // kind, id, peer, length of meta, length of body
	b := *o
	for i := range head {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return Op{}, false
		}
		head[i] = v
		b = b[n:]
	}
	meta, end := head[3], head[3]+head[4] // end is below meta if the sum overflows
	if end < meta || end > uint64(len(b)) {
		return Op{}, false
	}
	*o = b[end:]
	return Op{Kind(head[0]), head[1], head[2], b[:meta:meta], b[meta:end:end]}, true
}

var (
	errShort   = errors.New("relay: cut short")
	errKind    = errors.New("relay: an operation of a kind that the sender may not use")
	errMessage = errors.New("relay: a message is too large, or not one record")
)

// check reads all operations, which must be of the kinds from first to last.
func (o Ops) check(first, last Kind) error {
	for len(o) > 0 {
		switch op, ok := o.Next(); {
		case !ok:
			return errShort
		case op.Kind < first || op.Kind > last:
			return errKind
		case op.Kind == Publish || op.Kind == Reply || op.Kind == Deliver:
			if r := batch.NewReader(batch.Header{Count: 1}, op.Body); len(op.Body) > MessageBytesMax || !r.Next() || len(r.Rest()) > 0 {
				return errMessage
			}
		}
	}
	return nil
}

// Encode returns the body of a message. It is valid until the builder is used again.
func Encode(b *batch.Builder, key, value []byte, headers []batch.RecordHeader) []byte {
	b.Reset()
	_ = b.Append(0, key, value, headers) // callers bound the size
	r := b.Records()
	return r.Rest()
}

// Decode reads the body of a message that ReadFrom has validated.
func Decode(body []byte) batch.Record {
	r := batch.NewReader(batch.Header{Count: 1}, body)
	r.Next()
	return r.Record()
}

// message has the methods that Request and Response share as messages of kmsg. There is one version.
type message struct{}

var _ wire.SelfChecker = message{}

func (message) Key() int16        { return Key }
func (message) MaxVersion() int16 { return 0 }
func (message) GetVersion() int16 { return 0 }
func (message) SetVersion(int16)  {}
func (message) IsFlexible() bool  { return false }

// ChecksItself tells package wire that ReadFrom is safe for any bytes, and allocates nothing.
func (message) ChecksItself() {}

// Request is a kmsg.Request. All requests of a connection name the same topic.
type Request struct {
	message
	Topic []byte
	Ops   Ops
}

// ResponseKind implements kmsg.Request.
func (*Request) ResponseKind() kmsg.Response { return new(Response) }

// AppendTo implements kmsg.Request.
func (r *Request) AppendTo(b []byte) []byte {
	return append(append(binary.BigEndian.AppendUint16(b, uint16(len(r.Topic))), r.Topic...), r.Ops...)
}

// ReadFrom implements kmsg.Request. The request aliases b.
func (r *Request) ReadFrom(b []byte) error {
	if len(b) < 2 || len(b)-2 < int(binary.BigEndian.Uint16(b)) {
		return errShort
	}
	end := 2 + int(binary.BigEndian.Uint16(b))
	r.Topic = b[2:end]
	r.Ops = b[end:]
	return r.Ops.check(Subscribe, Reply)
}

// Refusals say why a client may not publish, and why it may not reply. Neither operation is confirmed, so the client
// is told beforehand.
type Refusals struct{ Publish, Reply kerr.Code }

// Response is a kmsg.Response. With a Code, none of the request's operations was carried out.
type Response struct {
	message
	ThrottleMillis int32
	Code           kerr.Code
	Refusals       Refusals
	Ops            Ops
}

// RequestKind implements kmsg.Response.
func (*Response) RequestKind() kmsg.Request { return new(Request) }

// AppendTo implements kmsg.Response.
func (r *Response) AppendTo(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(r.ThrottleMillis))
	for _, code := range [...]kerr.Code{r.Code, r.Refusals.Publish, r.Refusals.Reply} {
		b = binary.BigEndian.AppendUint16(b, uint16(code))
	}
	return append(b, r.Ops...)
}

// ReadFrom implements kmsg.Response. The response aliases b.
func (r *Response) ReadFrom(b []byte) error {
	if len(b) < 10 { // ThrottleMillis and three codes
		return errShort
	}
	code := func(at int) kerr.Code { return kerr.Code(binary.BigEndian.Uint16(b[at:])) }
	r.ThrottleMillis = int32(binary.BigEndian.Uint32(b))
	r.Code = code(4)
	r.Refusals = Refusals{Publish: code(6), Reply: code(8)}
	r.Ops = b[10:]
	return r.Ops.check(Reply, Lost)
}
