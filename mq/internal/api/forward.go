package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
)

// forwardable are the requests that an envelope may hold.
var forwardable = []kmsg.Key{
	kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.ElectLeaders, kmsg.ControlledShutdown,
	kmsg.AlterPartitionAssignments, kmsg.ListPartitionReassignments,
}

// openEnvelope makes the call one for the request in its envelope, and serves that. The sender's right to speak for others has been checked.
func (r *reader) openEnvelope(cl *call) error {
	envelope, corr := cl.req.(*kmsg.EnvelopeRequest), cl.corr
	data := envelope.RequestData
	if len(data) < 8 || !slices.Contains(forwardable, kmsg.Key(binary.BigEndian.Uint16(data))) {
		return fmt.Errorf("%w: an envelope without a request for the controller", errMalformed)
	}
	cl.api = apis[kmsg.Key(binary.BigEndian.Uint16(data))]
	body, err := cl.parseHeader(data, &r.steady)
	if err != nil {
		return err
	}
	r.s.decoded.put(cl.decoded)
	cl.corr, cl.flexible, cl.decoded, cl.access = corr, true, 0, nil
	cl.forwarded = &acl.Client{Principal: string(envelope.RequestPrincipal), Host: string(envelope.ClientHostAddress)}
	return r.serve(cl, body)
}

// adminTimeout is how long a change of the cluster is waited for, as the client asks, within bounds.
func adminTimeout(millis int32) time.Duration {
	return min(max(time.Duration(millis)*time.Millisecond, time.Second), 5*time.Minute)
}

// forward has the controller answer a request if this broker is not the controller. It reports false if it is.
func (s *Server) forward(ctx context.Context, cl *call, fail func(kerr.Code)) bool {
	if s.backend.Admin.Controls() {
		return false
	}
	if cl.forwarded != nil {
		fail(kerr.NotController)
		return true
	}
	resp, err := s.backend.Admin.Forward(ctx, backend.OnBehalf{Request: cl.req, Client: cl.c.client})
	if errors.Is(err, backend.ErrControls) {
		return false
	}
	if err != nil {
		s.cfg.Logger.Info("forwarding to the controller failed", "key", cl.key.Int16(), "err", err)
		if errors.Is(err, backend.ErrAnswerLost) {
			fail(kerr.RequestTimedOut) // not NotController, after which clients send it again: the topic may be another by then
		} else {
			fail(kerr.NotController)
		}
		return true
	}
	cl.reply(resp)
	return true
}
