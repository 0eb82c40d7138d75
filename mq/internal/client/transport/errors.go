package transport

import (
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/mqerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Errors that package mq exports under the same names.
var (
	// ErrProtocol means that a broker sent bytes that the Kafka protocol does not allow.
	ErrProtocol = errors.New("mq: protocol violation")
	// ErrVersion means that client and broker have no version of a request in common.
	ErrVersion = errors.New("mq: no common version of the request")
)

var (
	errBrokerFull      = errors.New("the broker has reached max.connections, max.connections.per.ip or its limit of file descriptors")
	errRequestTooLarge = errors.New("vivarium's brokers take requests of 4 MiB at most, Apache's of socket.request.max.bytes")
)

// notSentError marks the error of a request that was not sent, and so had no effect.
type notSentError struct{ err error }

func (e *notSentError) Error() string { return e.err.Error() }
func (e *notSentError) Unwrap() error { return e.err }

// NotSent wraps err so that WasSent reports false for it.
func NotSent(err error) error { return &notSentError{err} }

// WasSent reports whether the request that failed with err may have reached a broker.
func WasSent(err error) bool {
	_, notSent := errors.AsType[*notSentError](err)
	return !notSent
}

// Temporary reports whether a retry may help: err is a retriable code, or a failure to reach a broker.
func Temporary(err error) bool {
	if code, ok := mqerr.CodeOf(err); ok {
		return code.Retriable() || code == kerr.BrokerNotAvailable
	}
	permanent := []error{kerr.ErrClosed, ErrVersion, ErrProtocol, errors.ErrUnsupported, errRequestTooLarge, wire.ErrTooLong}
	for _, target := range permanent {
		if errors.Is(err, target) {
			return false
		}
	}
	return !tlsconn.Refused(err)
}

// AuthenticationFailed reports whether the broker rejected the client's credentials, or the client the broker's.
func AuthenticationFailed(err error) bool {
	if code, ok := mqerr.CodeOf(err); ok {
		switch code {
		case kerr.SASLAuthenticationFailed, kerr.UnsupportedSASLMechanism, kerr.IllegalSASLState:
			return true
		}
	}
	return tlsconn.Refused(err)
}

// otherRequestBytesMax is the limit of vivarium's brokers for every request but Produce. Apache's brokers accept more,
// so the client sends larger requests anyway.
const otherRequestBytesMax = 4 << 20

// explainOversized makes err permanent if the broker closed the connection on an oversized request. That is how brokers
// reject one, so a retry would fail in the same way.
func explainOversized(err error, req kmsg.Request, size int) error {
	oversized := err != nil && size > otherRequestBytesMax && req.Key() != int16(kmsg.Produce)
	// After a timeout or net.ErrClosed, it was this client that gave up the connection.
	if !oversized || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return err
	}
	return fmt.Errorf("%s of %d bytes: %w: %w", kmsg.NameForKey(req.Key()), size, errRequestTooLarge, err)
}
