package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/spawn"
	"github.com/vivarium-go/vivarium/mq/internal/api/authz"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A connection's reader goroutine makes a call of each request, and runs the API's handler. Any goroutine may then
// respond. The response is written by that goroutine, or else by the connection's writer goroutine. Large requests and
// responses take their bytes from budgets, which bound the memory of all connections together.

// call is one request in progress. The handler owns it until it calls reply, endResponse or replyNothing, exactly once.
type call struct {
	conn          *conn
	api           *api
	key           kmsg.Key
	version       int16
	correlationID int32
	clientID      string
	flexible      bool // the version has tagged fields and compact lengths (KIP-482)
	// fastDecoded reports that req lives in the reader's memory, which the next request overwrites.
	fastDecoded bool
	req         kmsg.Request
	// statsIndex is the request's index in the statistics. arrived is the server's uptime at its arrival.
	statsIndex int16
	arrived    time.Duration
	// decodedBytes is how many bytes req has taken from the budget Server.decodeBudget. It keeps them until the handler
	// returns or its background work ends.
	decodedBytes int64
	// inline and eager say what the goroutine that responds does once it is the response's turn:
	//
	//	inline      it writes, and may block on the socket
	//	only eager  it may try a write that does not block, which saves waking the writer
	//	neither     it wakes the writer
	//
	// A call begins as inline. A handler clears that before it hands the call to a goroutine that must not block.
	inline bool
	eager  bool
	// nextRequestArrived reports that the next request had begun to arrive when this one was read.
	nextRequestArrived bool
	// waiting is set by the handler of a request that waits for data.
	waiting longPoll
	// session is the call's share session, on a connection that carries many (shared.go). The response may then
	// overtake those of other sessions.
	session *sessionCalls
	// access and metered are nil unless ACLs and quotas apply. forwarded is the client of a request in an Envelope.
	access    *authz.Access
	metered   *metered
	forwarded *acl.Client

	// buf is the response with its frame size, or empty if there is none. The connection's mutex guards done.
	buf     *[]byte
	done    bool
	regions []backend.FileRegion // the parts of buf that are only reserved, and are sent from log files
	// responseBytes is how many bytes a fetch response has taken from the budget Server.responseBudget.
	responseBytes int64
	// relayedBytes is the same for the budget relays.buffered, of messages that pass between clients without being
	// stored (relay.go).
	relayedBytes int64
	// captured takes the response instead of the connection, if a test's hook has made the call.
	captured chan []byte
}

// errNoTopics is the result of a ZooKeeper client's hello at the wrong port, which parses as an empty Produce.
var errNoTopics = errors.New("nothing to produce")

var errMalformed = errors.New("malformed request")

// budgetedBodyBytes is the size above which a request's decoded size is budgeted. A crafted one decodes to many times
// its size.
const budgetedBodyBytes = 8 << 10

func (cl *call) malformed(err error) error {
	return fmt.Errorf("%w: api key %d version %d: %w", errMalformed, cl.key, cl.version, err)
}

// parseHeader reads a request header of version 1 or 2. It returns the encoded body. A frequent request is decoded
// whole, into the connection's reusable memory, and then the result is nil.
func (cl *call) parseHeader(frame []byte, memory *wire.FastDecoder) ([]byte, error) {
	cl.key = kmsg.Key(binary.BigEndian.Uint16(frame))
	cl.version = int16(binary.BigEndian.Uint16(frame[2:]))
	cl.correlationID = int32(binary.BigEndian.Uint32(frame[4:]))
	rest := frame[8:]
	if len(rest) < 2 {
		return nil, fmt.Errorf("%w: api key %d: no client id", errMalformed, cl.key)
	}

	n := int(int16(binary.BigEndian.Uint16(rest)))
	rest = rest[2:]
	if n > len(rest) || n < -1 {
		return nil, fmt.Errorf("%w: api key %d: client id of %d bytes", errMalformed, cl.key, n)
	}
	n = max(n, 0) // -1 is a null id
	// The reader has preset the previous request's id. Comparing with it saves an allocation.
	if cl.clientID != string(rest[:n]) {
		cl.clientID = string(rest[:n])
	}

	rest = rest[n:]
	if cl.req = memory.Request(cl.key.Int16(), cl.version, rest); cl.req != nil {
		cl.flexible = true
		cl.fastDecoded = true
		return nil, nil
	}
	cl.req = requestFor(cl.key)
	cl.req.SetVersion(cl.version)
	cl.flexible = cl.req.IsFlexible()
	if !cl.flexible || !cl.api.serves(cl.version) {
		return rest, nil // the body does not matter for an unsupported version
	}

	rest, err := wire.SkipTags(rest)
	if err != nil {
		return nil, fmt.Errorf("%w: api key %d: header: %w", errMalformed, cl.key, err)
	}
	return rest, nil
}

// decode reads the request's body. Byte slices alias the frame, which the next request overwrites. So do the strings of
// Produce and Fetch: see keepString.
func (cl *call) decode(body []byte) error {
	if cl.fastDecoded {
		return nil
	}
	decode := wire.Decode
	if cl.key == kmsg.Produce || cl.key == kmsg.Fetch {
		decode = wire.DecodeAlias
	}
	if err := decode(cl.req, body); err != nil {
		return cl.malformed(err)
	}
	if p, ok := cl.req.(*kmsg.ProduceRequest); ok && cl.version < produceVersionMin && len(p.Topics) == 0 {
		return cl.malformed(errNoTopics)
	}
	return nil
}

// keepString returns a string of the request that outlasts the frame. The fast decoder's strings need no copy.
func (cl *call) keepString(s string) string {
	if cl.fastDecoded {
		return s
	}
	return strings.Clone(s)
}

// beginResponse starts the response frame with a placeholder for its size, and the response header.
func (cl *call) beginResponse() []byte {
	pool := &smallBuffers
	hasManyRecords := cl.responseBytes >= largeBufferBytes/2 // a ShareFetch knows its size by now
	if cl.key == kmsg.Fetch || cl.key == keyBackup || hasManyRecords {
		pool = &largeBuffers
	}
	cl.buf = getBuffer(pool)
	b := append(*cl.buf, 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint32(b, uint32(cl.correlationID))
	if cl.flexible && cl.key != kmsg.ApiVersions { // ApiVersions keeps the old header, which every client can read
		b = append(b, 0) // the header has no tagged fields
	}
	return b
}

// endResponse completes the frame that beginResponse started, and sends it in request order.
func (cl *call) endResponse(b []byte) {
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	if cl.metered != nil {
		cl.metered.chargeResponse(cl, b)
	}
	*cl.buf = b
	cl.conn.finish(cl)
}

// discardResponse drops a frame that beginResponse started. The call can begin another response later.
func (cl *call) discardResponse(b []byte) {
	*cl.buf = b // the pool gets the buffer as it has grown
	cl.release()
}

// release returns the response's buffer and budget.
func (cl *call) release() {
	putBuffer(cl.buf)
	cl.regions = nil
	if cl.responseBytes > 0 {
		cl.conn.server.responseBudget.put(cl.responseBytes)
	}
	if cl.relayedBytes > 0 {
		cl.conn.server.relays.buffered.put(cl.relayedBytes)
	}
	cl.buf = nil
	cl.responseBytes = 0
	cl.relayedBytes = 0
}

// reply sends a response. Any goroutine may call it.
func (cl *call) reply(resp kmsg.Response) {
	resp.SetVersion(cl.version)
	if cl.access != nil {
		cl.access.Amend(resp) // adds the parts of the request that ACLs have denied, which the handler never saw
	}
	if cl.metered != nil {
		cl.metered.setThrottle(resp)
	}
	if cl.forwarded != nil {
		resp = &kmsg.EnvelopeResponse{ResponseData: cl.appendResponse([]byte{}, resp)}
	}
	cl.endResponse(cl.appendResponse(cl.beginResponse(), resp))
}

// appendResponse appends resp to dst. If resp cannot be encoded it closes the connection, so that dst is not sent.
func (cl *call) appendResponse(dst []byte, resp kmsg.Response) []byte {
	b, err := wire.AppendResponse(dst, resp)
	if err != nil {
		cl.conn.server.cfg.Logger.Warn("connection closed", "remote", cl.conn.remote, "err", err)
		cl.conn.close()
		return dst
	}
	return b
}

// replyNothing completes a request that has no response, so that later responses can be sent.
func (cl *call) replyNothing() {
	if cl.access != nil && cl.access.HasAmendments() {
		cl.conn.close() // a part was refused, and there is no other way to tell the client
	}
	cl.buf = getBuffer(&smallBuffers)
	cl.conn.finish(cl)
}

// response returns the empty response of the call's request, with its defaults set.
func response[T kmsg.Response](cl *call) T {
	r := cl.req.ResponseKind()
	if d, ok := r.(interface{ Default() }); ok {
		d.Default()
	}
	return r.(T)
}

// background runs the rest of a handler on its own goroutine, for work that blocks on something other than records or
// group members. The connection's limit of requests in flight bounds the number of these goroutines.
func (cl *call) background(fn func()) {
	cl.inline = false
	held := cl.decodedBytes
	cl.decodedBytes = 0
	cl.conn.server.wg.Go(func() {
		spawn.GrowStack()
		defer cl.conn.server.decodeBudget.put(held)
		fn()
	})
}

// backgroundFor is background with a context that ends after timeout, or with the server.
func (cl *call) backgroundFor(timeout time.Duration, fn func(context.Context)) {
	cl.background(func() {
		ctx, cancel := cl.conn.timeoutClock().WithTimeout(cl.conn.server.ctx, timeout)
		defer cancel()
		fn(ctx)
	})
}

// writeTo writes the call's response. After an error the connection is unusable. The bytes of each region come from a
// log file, in place of the space reserved for them in buf.
func (cl *call) writeTo(w io.Writer) error {
	b, at := *cl.buf, 0
	for _, region := range cl.regions {
		if _, err := w.Write(b[at:region.At]); err != nil {
			return err
		}
		if _, err := region.From.WriteTo(w); err != nil {
			return err
		}
		at = region.At + region.Len
	}
	if at == len(b) {
		return nil
	}
	_, err := w.Write(b[at:])
	return err
}
