// Package kerr has the errors that client and broker share: the error codes of the Kafka protocol, and ErrClosed.
package kerr

import (
	"errors"
	"strconv"
)

// ErrClosed is mq.ErrClosed.
var ErrClosed = errors.New("mq: closed")

// Code is an error code of the Kafka protocol. None, the zero value, is success.
type Code int16

// String returns the protocol's name of the code, for example NOT_LEADER_OR_FOLLOWER.
func (c Code) String() string {
	if name, ok := names[c]; ok {
		return name
	}
	return "UNKNOWN_ERROR_CODE_" + strconv.Itoa(int(c))
}

// Retriable reports whether the protocol calls the error retriable: the same request may succeed later without a
// change.
func (c Code) Retriable() bool { return retriable[c] }
