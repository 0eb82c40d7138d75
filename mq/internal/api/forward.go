package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Any broker accepts the requests that only the controller can serve. It sends them on in an Envelope request, which
// also names the client, so that the controller authorizes that client and not the broker. forward is the sending side,
// and openEnvelope the controller's.

// forwardable are the requests that an envelope may hold.
var forwardable = []kmsg.Key{
	kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.ElectLeaders, kmsg.ControlledShutdown,
	kmsg.AlterPartitionAssignments, kmsg.ListPartitionReassignments,
}

// openEnvelope replaces the call's request by the one in its Envelope, and serves that. The caller has checked that the
// sender may act for others.
func (r *reader) openEnvelope(cl *call) error {
	envelope := cl.req.(*kmsg.EnvelopeRequest)
	outerCorrelationID := cl.correlationID
	data := envelope.RequestData
	const headerBytesMin = 2 + 2 + 4 // API key, version and correlation id
	if len(data) < headerBytesMin || !slices.Contains(forwardable, kmsg.Key(binary.BigEndian.Uint16(data))) {
		return fmt.Errorf("%w: an envelope without a request for the controller", errMalformed)
	}
	cl.api = apis.Get()[kmsg.Key(binary.BigEndian.Uint16(data))]
	body, err := cl.parseHeader(data, &r.fastDecoder)
	if err != nil {
		return err
	}
	r.server.decodeBudget.put(cl.decodedBytes)
	// The response is an Envelope too, so it keeps the outer header. The inner request is budgeted and authorized anew.
	cl.correlationID = outerCorrelationID
	cl.flexible = true
	cl.decodedBytes = 0
	cl.access = nil
	cl.forwarded = &acl.Client{Principal: string(envelope.RequestPrincipal), Host: string(envelope.ClientHostAddress)}
	return r.serve(cl, body)
}

// adminTimeout clamps the timeout that a client gives for an administrative request.
func adminTimeout(millis int32) time.Duration {
	return min(max(time.Duration(millis)*time.Millisecond, time.Second), 5*time.Minute)
}

// forward passes a request to the controller, and responds with the controller's response or through fail. It returns
// false if this broker is the controller, and the caller must serve the request.
func (s *Server) forward(ctx context.Context, cl *call, fail func(kerr.Code)) bool {
	if s.cfg.ClientImage != nil {
		if _, cutOff := s.cfg.ClientImage(); cutOff { // an isolated broker may have missed the election of a controller
			fail(kerr.NotController)
			return true
		}
	}
	if s.backend.Admin.Controls() {
		return false
	}
	if cl.forwarded != nil { // a second hop could lead in a circle
		fail(kerr.NotController)
		return true
	}

	resp, err := s.backend.Admin.Forward(ctx, backend.OnBehalf{Request: cl.req, Client: cl.conn.client})
	if errors.Is(err, backend.ErrControls) {
		return false
	}
	if err != nil {
		s.cfg.Logger.Info("forwarding to the controller failed", "key", cl.key.Int16(), "err", err)
		if errors.Is(err, backend.ErrResponseLost) {
			fail(kerr.RequestTimedOut) // after NotController clients would retry, and might hit a new topic of that name
		} else {
			fail(kerr.NotController)
		}
		return true
	}
	cl.reply(resp)
	return true
}

// replyToChange responds to a request that may have changed the metadata, once the other brokers show the change. A
// refusal waits too: a client that is told that its topic exists already goes on to use that topic.
func (s *Server) replyToChange(cl *call, resp kmsg.Response) {
	s.backend.Admin.Announce(s.ctx)
	cl.reply(resp)
}
