package zk

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk/internal/server"
)

// Error is an error code of the ZooKeeper protocol. Test for one with
// errors.Is(err, zk.ErrNoNode).
type Error int32

// The codes of the protocol (org.apache.zookeeper.KeeperException.Code).
const (
	ErrSystem               Error = -1
	ErrRuntimeInconsistency Error = -2 // an operation of a multi that was not executed because another one failed
	ErrDataInconsistency    Error = -3
	// ErrConnectionLoss means that a request was sent and its response was lost with the connection. A read fails with
	// it only after ten attempts. For a write the outcome is unknown: it was executed either once or not at all.
	ErrConnectionLoss      Error = -4
	ErrMarshalling         Error = -5 // the server could not decode the request
	ErrUnimplemented       Error = -6
	ErrOperationTimeout    Error = -7
	ErrBadArguments        Error = -8
	ErrUnknownSession      Error = -12
	ErrNewConfigNoQuorum   Error = -13
	ErrReconfigInProgress  Error = -14
	ErrAPI                 Error = -100
	ErrNoNode              Error = -101
	ErrNoAuth              Error = -102 // the ACL does not allow it
	ErrBadVersion          Error = -103
	ErrEphemeralParent     Error = -108 // ephemerals have no children (NOCHILDRENFOREPHEMERALS)
	ErrNodeExists          Error = -110
	ErrNotEmpty            Error = -111 // it has children
	ErrSessionExpired      Error = -112 // the ensemble has ended the session; ephemerals and watches are gone
	ErrInvalidCallback     Error = -113
	ErrInvalidACL          Error = -114
	ErrAuthFailed          Error = -115 // the server refused a credential
	ErrSessionMoved        Error = -118
	ErrNotReadOnly         Error = -119 // a write on a read-only server
	ErrEphemeralOnLocal    Error = -120 // EPHEMERALONLOCALSESSION
	ErrNoWatcher           Error = -121
	ErrRequestTimeout      Error = -122
	ErrReconfigDisabled    Error = -123
	ErrSessionRequiresSASL Error = -124
	ErrQuotaExceeded       Error = -125
	ErrThrottled           Error = -127
)

// ErrClosed is returned by every call on a client, a server or an ensemble that
// has been closed.
var ErrClosed = errClosed

// The internal server returns these errors. With a name here, go doc shows no package that users cannot import.
var (
	errClosed       = server.ErrClosed
	errServerClosed = server.ErrServerClosed
	errNoState      = server.ErrNoState
	errNotServing   = server.ErrNotServing
)

// ErrTooLarge is returned for a request above ClientConfig.RequestBytesMax, which is not sent, and for a reply above
// ReplyBytesMax, which is skipped. If the result of a read is above a vivarium server's Config.OutputBytesMax, the
// error matches both ErrTooLarge and ErrBadArguments. The error names the limit, and the connection stays open.
var ErrTooLarge = errors.New("too large")

var errorText = map[Error]string{
	ErrSystem:               "system error",
	ErrRuntimeInconsistency: "not executed: another operation of the multi failed",
	ErrDataInconsistency:    "data inconsistency",
	ErrConnectionLoss:       "connection lost",
	ErrMarshalling:          "the server could not decode the request",
	ErrUnimplemented:        "unimplemented",
	ErrOperationTimeout:     "operation timeout",
	ErrBadArguments:         "bad arguments",
	ErrUnknownSession:       "unknown session",
	ErrNewConfigNoQuorum:    "no quorum of the new configuration is in sync",
	ErrReconfigInProgress:   "a reconfiguration is in progress",
	ErrAPI:                  "api error",
	ErrNoNode:               "no such znode",
	ErrNoAuth:               "not authorized",
	ErrBadVersion:           "version conflict",
	ErrEphemeralParent:      "an ephemeral znode has no children",
	ErrNodeExists:           "znode exists",
	ErrNotEmpty:             "znode has children",
	ErrSessionExpired:       "session expired",
	ErrInvalidCallback:      "invalid callback",
	ErrInvalidACL:           "invalid ACL",
	ErrAuthFailed:           "authentication failed",
	ErrSessionMoved:         "session moved to another server",
	ErrNotReadOnly:          "the server is read-only",
	ErrEphemeralOnLocal:     "an ephemeral znode needs a global session",
	ErrNoWatcher:            "no such watch",
	ErrRequestTimeout:       "request timeout",
	ErrReconfigDisabled:     "reconfiguration is disabled",
	ErrSessionRequiresSASL:  "the session must authenticate by SASL",
	ErrQuotaExceeded:        "quota exceeded",
	ErrThrottled:            "request throttled",
}

// Error describes the code.
func (e Error) Error() string {
	if s, ok := errorText[e]; ok {
		return s
	}
	return fmt.Sprintf("error code %d", int32(e))
}

// OpError says which operation failed, where and why.
type OpError struct {
	Op   string // "create", "get", …; "multi create" for an operation of a multi
	Path string // as the caller wrote it; may be empty
	Err  error  // an Error, a context's error, ErrClosed, ErrTooLarge, …

	// Unknown reports that the outcome is unknown: the request was sent, but its response was lost or the caller
	// stopped waiting. The request was executed either once or not at all. errors.Is(err, ErrConnectionLoss) is then
	// true, whatever Err is.
	Unknown bool
}

// Error returns "zk: op path: reason". It escapes control characters in the path, and shortens a very long path.
func (e *OpError) Error() string {
	s := "zk: " + e.Op
	if e.Path != "" {
		s += " " + escape.Brief(e.Path)
	}
	s += ": " + e.Err.Error() + e.limit()
	if e.Unknown {
		s += ": outcome unknown, it may or may not have been executed"
	}
	return s
}

// limit names the server's limit or setting that the error may stand for, since the protocol carries only a code.
func (e *OpError) limit() string {
	const pathBytesMax, sequenceSuffixBytes = 4096, 10
	switch op := strings.TrimPrefix(e.Op, "multi read "); {
	case errors.Is(e.Err, ErrQuotaExceeded) && slices.Contains([]string{"get", "exists", "children", "add watch"}, op):
		return ": the connection has all the watches that the server's WatchBytesMax allows"
	case errors.Is(e.Err, ErrQuotaExceeded):
		return ": the servers' disks are full, or the znodes have reached TreeBytesMax or a hard quota"
	case errors.Is(e.Err, ErrBadArguments) && len(e.Path)+sequenceSuffixBytes > pathBytesMax:
		return ": the path of a new znode has 4096 bytes at most"
	case e.Err == error(ErrInvalidACL): // a wrapped one has its reason
		return ": an ACL has 1024 entries at most, each with a known scheme and a valid id; auth needs a login"
	case e.Err == error(ErrUnimplemented) && (op == "create" || op == "multi create"): // a wrapped one has its reason
		return ": for a time to live, the servers need Config.ExtendedTypes (extendedTypesEnabled=true)"
	}
	return ""
}

// Unwrap returns Err.
func (e *OpError) Unwrap() error { return e.Err }

// Is reports an unknown outcome as ErrConnectionLoss.
func (e *OpError) Is(target error) bool {
	return e.Unknown && target == error(ErrConnectionLoss)
}
