package api

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// findManyWait is how long a request for many keys waits in total for coordinators to be elected.
const findManyWait = 3 * time.Second

// findCoordinator handles FindCoordinator in the background, since a cluster's first one creates the internal topic.
func (s *Server) findCoordinator(cl *call, req *kmsg.FindCoordinatorRequest) {
	cl.background(func() {
		resp := response[*kmsg.FindCoordinatorResponse](cl)
		if cl.version < apimsg.FindManyVersion {
			c := s.coordinatorFor(s.ctx, cl, req.CoordinatorType, req.CoordinatorKey)
			resp.ErrorCode = c.ErrorCode
			resp.NodeID = c.NodeID
			resp.Host = c.Host
			resp.Port = c.Port
		}
		ctx, cancel := context.WithTimeout(s.ctx, findManyWait)
		defer cancel()
		for _, key := range apimsg.Distinct(req.CoordinatorKeys) {
			resp.Coordinators = append(resp.Coordinators, s.coordinatorFor(ctx, cl, req.CoordinatorType, key))
		}
		cl.reply(resp)
	})
}

// coordinatorFor finds the coordinator of one key.
func (s *Server) coordinatorFor(ctx context.Context, cl *call, kind int8, key string) kmsg.FindCoordinatorResponseCoordinator {
	c := kmsg.FindCoordinatorResponseCoordinator{Key: key, NodeID: -1, Port: -1}
	id, code := int32(-1), kerr.InvalidRequest
	switch kind {
	case apimsg.CoordinatorGroup:
		id, code = s.backend.Groups.Coordinator(ctx, key)
	case apimsg.CoordinatorTransaction:
		id, code = s.backend.Txns.TxnCoordinator(ctx, key)
	}
	img := cl.clientImage()
	c.ErrorCode = int16(code)
	if code != kerr.None {
		return c
	}
	if b := img.Brokers[id]; b == nil {
		c.ErrorCode = int16(kerr.CoordinatorNotAvailable)
	} else if e, ok := b.Endpoint(cl.conn.listener); !ok {
		c.ErrorCode = int16(kerr.ListenerNotFound)
	} else {
		c.NodeID = id
		c.Host = e.Host
		c.Port = e.Port
	}
	return c
}
