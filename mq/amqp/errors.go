package amqp

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

var errShutdown = exchange.Refuse(exchange.ConnectionForced, "broker forced connection closure with reason 'shutdown'")

// isRefusal reports whether a client can be told of an error, which is so unless the connection itself has failed.
func isRefusal(err error) bool {
	return errors.As(err, new(*exchange.Error)) || errors.As(err, new(*frame.Error))
}

// refusal returns what a client is told of an error.
func refusal(err error) *exchange.Error {
	if e, ok := errors.AsType[*frame.Error](err); ok {
		return exchange.Refuse(exchange.FrameError, "%s", e.Text)
	}
	return exchange.AsError(err)
}

// closeMethod returns the arguments of the connection.close or channel.close that reports an error. cause is the
// method that the gateway was handling, or noMethod.
func closeMethod(e *exchange.Error, cause frame.ID) *frame.Close {
	return &frame.Close{Code: uint16(e.Code), Text: e.Text, Method: cause}
}

func unexpectedFrame(format string, args ...any) error {
	return exchange.Refuse(exchange.UnexpectedFrame, format, args...)
}

func unexpectedMethod(state string) error {
	return exchange.Refuse(exchange.ChannelError, "unexpected method in connection state %s", state)
}

// decodeTable decodes the table of a method.
func decodeTable(encoded frame.Table) (amqpfield.Table, error) {
	if encoded == nil {
		return nil, nil
	}
	t, _, err := amqpfield.DecodeTable(encoded)
	if err != nil {
		return nil, &frame.Error{Text: fmt.Sprint("cannot decode a table: ", err)}
	}
	return t, nil
}
