package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// call is one request on its way to its answer. The handler owns it until it calls reply, replyRaw or replyNothing, once.
type call struct {
	c        *conn
	api      *api
	key      kmsg.Key
	version  int16
	corr     int32
	clientID string
	flexible bool
	// steady says that req is in the reader's memory, which the next request overwrites.
	steady bool
	req    kmsg.Request
	// kind is where the request is counted, arrived when it came, by the server's clock.
	kind    int16
	arrived time.Duration
	// decoded is what req holds of the server's budget for requests, until the handler returns or its background is over.
	decoded int64
	// inline says that the answer comes from the goroutine that reads or polls. A handler that lets others answer clears it first.
	inline bool
	// prompt has any goroutine that answers try to write, too, rather than wake the writer.
	prompt bool
	// waiting is the fetch that waits for data, if this is one. The handler sets it.
	waiting longPoll
	// access and metered are nil unless ACLs and quotas apply. forwarded is the client of a request that has come in an envelope.
	access    *access
	metered   *metered
	forwarded *acl.Client

	// buf is the answer, frame size included; empty if there is none. done is guarded by the connection's mutex.
	buf   *[]byte
	done  bool
	holes []backend.Hole // in buf
	// held is what a fetch answer holds of the server's budget for them.
	held int64
	// relayed is what an answer with relayed messages holds of the budget for those.
	relayed int64
}

// errNoTopics is what the hello of a ZooKeeper client at the wrong port comes to.
var errNoTopics = errors.New("nothing to produce")

// errMalformed says that a request cannot be decoded.
var errMalformed = errors.New("malformed request")

// denseBytes is the size from which on it counts what a request decodes to: many times its own, if it is made for that.
const denseBytes = 8 << 10

func (cl *call) malformed(err error) error {
	return fmt.Errorf("%w: api key %d version %d: %w", errMalformed, cl.key, cl.version, err)
}

// parseHeader reads a request header, version 1 or 2, and returns what is left to decode: nothing, if memory has taken the request.
func (cl *call) parseHeader(frame []byte, memory *wire.Steady) ([]byte, error) {
	cl.key = kmsg.Key(binary.BigEndian.Uint16(frame))
	cl.version = int16(binary.BigEndian.Uint16(frame[2:]))
	cl.corr = int32(binary.BigEndian.Uint32(frame[4:]))
	rest := frame[8:]
	if len(rest) < 2 {
		return nil, fmt.Errorf("%w: api key %d: no client id", errMalformed, cl.key)
	}
	n := int(int16(binary.BigEndian.Uint16(rest)))
	rest = rest[2:]
	if n > len(rest) || n < -1 {
		return nil, fmt.Errorf("%w: api key %d: client id of %d bytes", errMalformed, cl.key, n)
	}
	if n = max(n, 0); cl.clientID != string(rest[:n]) {
		cl.clientID = string(rest[:n])
	}
	rest = rest[n:]
	if cl.req = memory.Request(cl.key.Int16(), cl.version, rest); cl.req != nil {
		cl.flexible, cl.steady = true, true
		return nil, nil
	}
	cl.req = requestFor(cl.key)
	cl.req.SetVersion(cl.version)
	cl.flexible = cl.req.IsFlexible()
	if !cl.flexible || !cl.api.serves(cl.version) {
		return rest, nil // answered or refused, whatever follows
	}
	rest, err := wire.SkipTags(rest)
	if err != nil {
		return nil, fmt.Errorf("%w: api key %d: header: %w", errMalformed, cl.key, err)
	}
	return rest, nil
}

// decode reads the request's body. Bytes alias the frame, which the next request overwrites, and so do the strings of Produce and
// Fetch: see keep.
func (cl *call) decode(body []byte) error {
	if cl.steady {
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

// keep returns a string of the request that outlasts the frame.
func (cl *call) keep(s string) string {
	if cl.steady {
		return s
	}
	return strings.Clone(s)
}

// begin starts the answer's frame: its size, to be set by end, and the response header.
func (cl *call) begin() []byte {
	cl.buf = getBuffer(cl.key == kmsg.Fetch)
	b := append(*cl.buf, 0, 0, 0, 0)
	b = binary.BigEndian.AppendUint32(b, uint32(cl.corr))
	if cl.flexible && cl.key != kmsg.ApiVersions {
		b = append(b, 0)
	}
	return b
}

// end completes the answer that begin started and sends it in its turn.
func (cl *call) end(b []byte) {
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	if cl.metered != nil {
		cl.metered.fetched(cl, b)
	}
	*cl.buf = b
	cl.c.finish(cl, cl.inline)
}

// release gives back the answer's buffer, and what it holds of the budget.
func (cl *call) release() {
	putBuffer(cl.buf)
	cl.holes = nil
	if cl.held > 0 {
		cl.c.s.answers.put(cl.held)
	}
	if cl.relayed > 0 {
		cl.c.s.relays.room.put(cl.relayed)
	}
	cl.buf, cl.held, cl.relayed = nil, 0, 0
}

// reply answers. Any goroutine may call it.
func (cl *call) reply(resp kmsg.Response) {
	resp.SetVersion(cl.version)
	if cl.access != nil {
		for _, change := range cl.access.amendments {
			change(resp)
		}
	}
	if cl.metered != nil {
		cl.metered.tell(resp)
	}
	if cl.forwarded != nil {
		resp = &kmsg.EnvelopeResponse{ResponseData: resp.AppendTo(nil)}
	}
	cl.end(resp.AppendTo(cl.begin()))
}

// replyNothing is for requests that have no answer: their place in the order is given up.
func (cl *call) replyNothing() {
	if cl.access != nil && len(cl.access.amendments) > 0 {
		cl.c.close() // a part was refused, and there is no other way to tell the client
	}
	cl.buf = getBuffer(false)
	cl.c.finish(cl, cl.inline)
}

// response returns the empty response of the call's request, with its defaults set.
func response[T kmsg.Response](cl *call) T {
	r := cl.req.ResponseKind()
	if d, ok := r.(interface{ Default() }); ok {
		d.Default()
	}
	return r.(T)
}

// once returns a list without repetitions: a request that names one thing a million times, in a few bytes each, would have a million
// answers, each as large as the thing. The list is changed in place.
func once[T any, K comparable](list []T, key func(*T) K) []T {
	if len(list) < 2 {
		return list
	}
	seen := make(map[K]struct{})
	return slices.DeleteFunc(list, func(v T) bool {
		k := key(&v)
		_, again := seen[k]
		seen[k] = struct{}{}
		return again
	})
}

// distinct is once for elements that are their own keys.
func distinct[T comparable](list []T) []T { return once(list, func(v *T) T { return *v }) }

// background runs the rest of a handler on a goroutine of its own: for what waits, other than for data or for members. ctx-bound
// by the server; the connection's limit of requests in flight bounds how many there are.
func (cl *call) background(fn func()) {
	cl.inline = false
	held := cl.decoded
	cl.decoded = 0
	cl.c.s.wg.Go(func() {
		defer cl.c.s.decoded.put(held)
		fn()
	})
}

// text is the string behind p, or empty.
func text(p *string) string {
	if p == nil {
		return ""
	}
	return *p
}

// optional is p for a text, nil for an empty one.
func optional(s string) *string {
	if s == "" {
		return nil
	}
	return new(s) // &s would allocate for the empty ones too
}

// backgroundFor is background with a context that ends after timeout, or with the server.
func (cl *call) backgroundFor(timeout time.Duration, fn func(context.Context)) {
	cl.background(func() {
		ctx, cancel := context.WithTimeout(cl.c.s.ctx, timeout)
		defer cancel()
		fn(ctx)
	})
}

// writeTo writes the call's answer. After an error the connection is of no more use.
func (cl *call) writeTo(w io.Writer) error {
	b, at := *cl.buf, 0
	for _, h := range cl.holes {
		if _, err := w.Write(b[at:h.At]); err != nil {
			return err
		}
		if _, err := h.From.WriteTo(w); err != nil {
			return err
		}
		at = h.At + h.Len
	}
	if at == len(b) {
		return nil
	}
	_, err := w.Write(b[at:])
	return err
}
