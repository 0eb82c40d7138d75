package amqp

import (
	"fmt"
	"time"
	"unsafe"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// This file assembles a published message from its frames. A channel only speaks the wire protocol: ch.model, its
// counterpart in package exchange, routes and stores the message. ch.c is the channel's connection, and ch.c.g the
// gateway. The connection's intake counts the memory of incomplete messages, and model.Reached reports to the operator
// that a client has hit a limit.

const (
	// assemblingBytesMax bounds a connection's incomplete messages. Only a client that interleaves the frames of
	// several channels has more than one.
	assemblingBytesMax = 64 << 20
	// blockedAfter is how long a publication waits for the cluster before the connection counts as blocked.
	blockedAfter = time.Second
)

// content is a message whose frames are arriving. A client publishes with basic.publish, then a content header with the
// properties and the body's size, and then as many body frames as that size needs.
type content struct {
	message   *exchange.Message // nil between publications
	mandatory bool
	hasHeader bool
	bodySize  int
	counted   int // the bytes that reserve has charged to the connection's memory budget
}

// begin handles basic.publish, which starts a message.
func (ch *channel) begin(m *frame.Publish) error {
	if m.Immediate {
		return exchange.Refuse(exchange.NotImplemented, "immediate=true")
	}
	ch.content = content{message: &exchange.Message{Exchange: m.Exchange, RoutingKey: m.Key}, mandatory: m.Mandatory}
	return nil
}

// assemble takes a frame that follows basic.publish, and publishes the message when it is whole.
func (ch *channel) assemble(f frame.Frame) (err error) {
	in := &ch.content
	if in.hasHeader {
		err = ch.takeBody(f)
	} else {
		err = ch.takeHeader(f)
	}
	if err != nil || len(in.message.Body) < in.bodySize {
		return err
	}
	whole := ch.takeContent()
	ch.c.beginPublishing()
	defer ch.c.endPublishing()
	return ch.model.Publish(ch.c.ctx, whole.message, whole.mandatory)
}

func (ch *channel) takeHeader(f frame.Frame) error {
	if f.Type != frame.TypeHeader {
		return unexpectedFrame("expected content header for class 60, got non content header frame instead")
	}
	header, err := f.Header()
	switch limit := ch.c.g.shell.Settings.MessageBytesMax; {
	case err != nil:
		return err
	case header.Class != frame.ClassBasic:
		return unexpectedFrame("expected content header for class 60, got one for class %d instead", header.Class)
	case header.BodySize > uint64(limit):
		ch.c.model.Reached("MessageBytesMax", limit)
		return exchange.Refuse(exchange.PreconditionFailed, "message size %d is larger than configured max size %d", header.BodySize, limit)
	}
	in := &ch.content
	if in.message.Properties, err = amqpfield.DecodeProperties(header.Properties); err != nil {
		return &frame.Error{Text: fmt.Sprint("cannot decode the properties of a message: ", err)}
	}
	in.hasHeader = true
	in.bodySize = int(header.BodySize)
	tableBytes := cap(in.message.Properties.Headers) * int(unsafe.Sizeof(amqpfield.Entry{}))
	return ch.reserve(len(header.Properties) + tableBytes)
}

// takeBody appends to the body. Its memory grows with what has come, and not with what the header announces.
func (ch *channel) takeBody(f frame.Frame) error {
	in := &ch.content
	body := in.message.Body
	size := len(body) + len(f.Payload)
	switch {
	case f.Type != frame.TypeBody:
		return unexpectedFrame("expected content body, got non content body frame instead")
	case size > in.bodySize:
		return &frame.Error{Text: fmt.Sprintf("the body has more than the %d bytes that its header announces", in.bodySize)}
	case size > cap(body):
		capacity := min(in.bodySize, 8*size) // large steps, so that a long body is copied only a few times
		if err := ch.reserve(capacity - cap(body)); err != nil {
			return err
		}
		body = append(make([]byte, 0, capacity), body...)
	}
	in.message.Body = append(body, f.Payload...)
	return nil
}

// reserve counts memory for the incomplete message.
func (ch *channel) reserve(bytes int) error {
	if err := ch.c.intake.Reserve(bytes); err != nil {
		return err
	}
	ch.content.counted += bytes
	if ch.c.intake.Bytes() > assemblingBytesMax {
		ch.c.model.Reached("incomplete bytes of a connection", assemblingBytesMax)
		return exchange.Refuse(exchange.ResourceError, "the incomplete messages of this connection take more than %d bytes", assemblingBytesMax)
	}
	return nil
}

// takeContent ends the assembly, and returns what it has got.
func (ch *channel) takeContent() (taken content) {
	taken = ch.content
	ch.content = content{}
	ch.c.intake.Release(taken.counted)
	return taken
}

// blocking tells a client when the gateway has stopped reading, because the cluster takes no more publications.
type blocking struct {
	timer *time.Timer   // runs during a publication
	fired chan struct{} // orders connection.unblocked behind connection.blocked
}

// beginPublishing starts the timer that sends connection.blocked.
func (c *conn) beginPublishing() {
	if c.blocking.timer != nil {
		c.blocking.timer.Reset(blockedAfter)
		return
	}
	fired := make(chan struct{}, 1)
	c.blocking = blocking{fired: fired, timer: time.AfterFunc(blockedAfter, func() {
		c.g.blocked.Add(1)
		if c.supportsBlocked {
			c.out.reply(0, &frame.Blocked{Reason: "waiting for the cluster to take publications"})
		}
		fired <- struct{}{}
	})}
}

// endPublishing stops the timer. If the timer has fired, it sends connection.unblocked.
func (c *conn) endPublishing() {
	if c.blocking.timer.Stop() {
		return
	}
	<-c.blocking.fired
	c.g.blocked.Add(-1)
	if c.supportsBlocked {
		c.out.reply(0, frame.Unblocked)
	}
}
