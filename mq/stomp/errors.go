package stomp

import (
	"errors"
	"fmt"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// Several refusals share these summaries. Programs compare summaries, so the gateway uses RabbitMQ's where one exists.
const (
	badConnect    = "Bad CONNECT"
	invalidHeader = "Invalid header"
	limitExceeded = "Limit exceeded"
)

// failure is the content of an ERROR frame.
type failure struct {
	summary string // the header "message"
	detail  string // the body
	fatal   bool   // the connection ends
	headers []frame.Header
}

func (f *failure) Error() string { return f.summary + ": " + f.detail }

// refusal returns the error for a frame that has had no effect. The connection goes on, as it does in RabbitMQ.
func refusal(summary, format string, args ...any) error {
	return &failure{summary: summary, detail: fmt.Sprintf(format, args...)}
}

// fatal returns an error that ends the connection.
func fatal(summary, format string, args ...any) error {
	return &failure{summary: summary, detail: fmt.Sprintf(format, args...), fatal: true}
}

// failureOf converts an error to the failure that the client receives. The caller may change the result. An error that
// would close an AMQP channel ends a STOMP connection.
func failureOf(err error) *failure {
	if f, ok := errors.AsType[*failure](err); ok {
		return new(*f)
	}
	if e, ok := errors.AsType[*frame.Error](err); ok {
		return &failure{summary: "Malformed frame", detail: e.Text, fatal: true}
	}
	e := exchange.AsError(err)
	return &failure{summary: strings.ToLower(e.Code.String()), detail: e.Text, fatal: true}
}

// about makes the failure name the frame that caused it, if the frame has asked for a receipt.
func (f *failure) about(cause *frame.Frame) *failure {
	if id, found := cause.Get("receipt"); found {
		f.headers = []frame.Header{{Name: "receipt-id", Value: id}}
	}
	return f
}

func (f *failure) frame() *frame.Frame {
	return &frame.Frame{Command: "ERROR", Body: []byte(f.detail), Headers: append([]frame.Header{
		{Name: "message", Value: f.summary}, {Name: "content-type", Value: "text/plain"}, {Name: "version", Value: versions},
	}, f.headers...)}
}
