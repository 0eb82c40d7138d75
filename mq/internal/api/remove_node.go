package api

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/relay"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A node is a broker together with a ZooKeeper server. This module's client removes a node from its cluster with the
// request RemoveRaftVoter, which has no other use without KRaft.

// removalTimeout bounds one request about a removal, which names no timeout itself.
const removalTimeout = 5 * time.Second

// offerRemoval advertises RemoveRaftVoter to our own clients only. Kafka's tools mean something else by it.
func offerRemoval(req *kmsg.ApiVersionsRequest, resp *kmsg.ApiVersionsResponse) {
	if req.ClientSoftwareName == relay.Software {
		resp.ApiKeys = append(resp.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: kmsg.RemoveRaftVoter.Int16()})
	}
}

// removeNode begins the removal of a node, or reports its progress. The client repeats the request while the response
// is REASSIGNMENT_IN_PROGRESS.
func (s *Server) removeNode(cl *call, req *kmsg.RemoveRaftVoterRequest) {
	cl.backgroundFor(removalTimeout, func(ctx context.Context) {
		out := backend.Outcome{Code: kerr.InvalidRequest, Text: "this broker is not part of a node, and has no vote to remove: drain it and stop it"}
		if s.cfg.RemoveNode != nil {
			out = s.cfg.RemoveNode(ctx, req.VoterID)
		}
		resp := response[*kmsg.RemoveRaftVoterResponse](cl)
		resp.ErrorCode = int16(out.Code)
		resp.ErrorMessage = apimsg.Optional(out.Text)
		cl.reply(resp)
	})
}
