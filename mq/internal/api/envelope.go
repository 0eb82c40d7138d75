package api

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/wire"
)

// OnBehalf is a client's request that a broker forwards to the controller.
type OnBehalf struct {
	kmsg.Request
	Client acl.Client
}

// forwardable are the requests that an envelope may hold.
var forwardable = []kmsg.Key{
	kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.ElectLeaders, kmsg.ControlledShutdown,
	kmsg.AlterPartitionAssignments, kmsg.ListPartitionReassignments,
}

// Seal puts a request for the controller into an Envelope, with the principal and the host of the client as text. They are empty if the request is not
// OnBehalf of one, but the broker's own.
func Seal(req kmsg.Request) kmsg.Request {
	from, _ := req.(OnBehalf)
	const sizeBytes = 4
	return &kmsg.EnvelopeRequest{
		RequestData:      kmsg.NewRequestFormatter().AppendRequest(nil, req, 0)[sizeBytes:],
		RequestPrincipal: []byte(from.Client.Principal), ClientHostAddress: []byte(from.Client.Host),
	}
}

// Unseal returns the answer to req that an Envelope's holds, without a header.
func Unseal(req kmsg.Request, sealed kmsg.Response) (kmsg.Response, error) {
	envelope, resp := sealed.(*kmsg.EnvelopeResponse), req.ResponseKind()
	if envelope.ErrorCode != 0 {
		return nil, fmt.Errorf("the controller does not take this broker's word: %v", kerr.Code(envelope.ErrorCode))
	}
	resp.SetVersion(req.GetVersion())
	if err := wire.Decode(resp, envelope.ResponseData); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAnswerLost, err)
	}
	return resp, nil
}

// openEnvelope makes the call one for the request in its envelope, and serves that. The sender's right to speak for others has been checked.
func (r *reader) openEnvelope(cl *call) error {
	envelope, corr := cl.req.(*kmsg.EnvelopeRequest), cl.corr
	data := envelope.RequestData
	if len(data) < 8 || !slices.Contains(forwardable, kmsg.Key(binary.BigEndian.Uint16(data))) {
		return fmt.Errorf("%w: an envelope without a request for the controller", errMalformed)
	}
	cl.api = apis[int16(binary.BigEndian.Uint16(data))]
	body, err := cl.parseHeader(data, &r.steady)
	if err != nil {
		return err
	}
	r.s.decoded.put(cl.decoded)
	cl.corr, cl.flexible, cl.decoded, cl.access = corr, true, 0, nil
	cl.forwarded = &acl.Client{Principal: string(envelope.RequestPrincipal), Host: string(envelope.ClientHostAddress)}
	return r.serve(cl, body)
}
