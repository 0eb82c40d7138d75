package console

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file has the HTTP plumbing of the console's API: status codes, request bodies, JSON responses and server-sent
// events.

const (
	// transferTimeout is how long a browser may take to send a request's body, or to take a response or an event.
	transferTimeout = 15 * time.Second
	// bodyBytesMax has space for a record of 1 MB in hex, with blanks.
	bodyBytesMax = 4 << 20
)

// httpError is an error that comes from the console itself, not from the cluster.
type httpError struct {
	error
	status int
}

func statusError(status int, format string, args ...any) error {
	return &httpError{fmt.Errorf(format, args...), status}
}

func badRequest(format string, args ...any) error {
	return statusError(http.StatusBadRequest, format, args...)
}

var (
	errNotFound = statusError(http.StatusNotFound, "not found: the console is at the path that ends in a slash")
	errClosed   = statusError(http.StatusServiceUnavailable, "the console is closed")
)

func statusOf(err error) int {
	if r, ok := errors.AsType[*httpError](err); ok {
		return r.status
	}
	switch code, _ := errors.AsType[mq.Error](err); code {
	case mq.ErrUnknownTopicOrPartition:
		return http.StatusNotFound
	case mq.ErrTopicAlreadyExists, mq.ErrNonEmptyGroup:
		return http.StatusConflict
	case mq.ErrInvalidConfig, mq.ErrInvalidRequest, mq.ErrInvalidTopicException, mq.ErrInvalidPartitions, mq.ErrInvalidReplicationFactor:
		return http.StatusBadRequest
	}
	return http.StatusBadGateway
}

// readBody decodes a request's JSON. It insists on the content type, which an HTML form of another site cannot send.
func readBody(w http.ResponseWriter, r *http.Request, into any) error {
	if kind, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); kind != "application/json" {
		return statusError(http.StatusUnsupportedMediaType, "the body is %q, not application/json", kind)
	}
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(transferTimeout))
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, bodyBytesMax))
	if _, large := errors.AsType[*http.MaxBytesError](err); large {
		return statusError(http.StatusRequestEntityTooLarge, "the request is larger than %d bytes", bodyBytesMax)
	}
	if err != nil {
		return badRequest("the request's body: %v", err)
	}

	_ = control.SetReadDeadline(time.Time{})
	if err := json.Unmarshal(body, into); err != nil {
		return badRequest("the request's body: %v", err)
	}
	return nil
}

// writeAndFlush sends bytes at once, and says whether the browser is still there. Its deadline replaces the server's,
// which would end a stream.
func writeAndFlush(w http.ResponseWriter, contentType string, b []byte) bool {
	w.Header().Set("Content-Type", contentType)
	control := http.NewResponseController(w)
	_ = control.SetWriteDeadline(time.Now().Add(transferTimeout))
	defer func() { _ = control.SetWriteDeadline(time.Time{}) }() // in HTTP/2 it would also end a stream that is idle
	_, err := w.Write(b)
	return err == nil && control.Flush() == nil
}

func replyError(w http.ResponseWriter, err error) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(transferTimeout))
	http.Error(w, err.Error(), statusOf(err))
}

func replyJSON(w http.ResponseWriter, response any) {
	writeAndFlush(w, "application/json", encodeJSON(response))
}

// sendEvent sends a server-sent event, and reports whether the stream may go on. Behind a middleware that cannot flush
// it returns false: ending the response then delivers the event, and the browser reconnects.
func sendEvent(w http.ResponseWriter, event any) bool {
	w.Header().Set("X-Accel-Buffering", "no") // or an nginx proxy would hold events back
	return writeAndFlush(w, "text/event-stream", fmt.Appendf(nil, "data: %s\n\n", encodeJSON(event)))
}

// encodeJSON returns JSON. It takes only this package's own types, whose encoding cannot fail.
func encodeJSON(value any) json.RawMessage {
	b, _ := json.Marshal(value)
	return b
}
