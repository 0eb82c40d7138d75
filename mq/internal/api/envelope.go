package api

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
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
