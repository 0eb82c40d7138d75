package api

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// The endpoint types of DescribeCluster (KIP-919).
const (
	endpointBrokers     = 1
	endpointControllers = 2
)

// catchUpTimeout bounds the wait of a request with wire.CatchUpTag.
const catchUpTimeout = 5 * time.Second

// describeCluster handles DescribeCluster. It lists no fenced brokers, since a registration ends with its session.
func (s *Server) describeCluster(cl *call, req *kmsg.DescribeClusterRequest) {
	resp := response[*kmsg.DescribeClusterResponse](cl)
	// A broker that has changed the metadata sends this tag, to wait until this broker's image has the change.
	if wire.Tagged(&req.UnknownTags, wire.CatchUpTag) != nil && cl.access.CanCluster(acl.ClusterAction) {
		cl.backgroundFor(catchUpTimeout, func(ctx context.Context) {
			s.backend.Admin.CatchUp(ctx)
			cl.reply(resp)
		})
		return
	}
	if kind := req.EndpointType; kind != endpointBrokers {
		resp.ErrorCode = int16(kerr.UnsupportedEndpointType)
		if kind == endpointControllers {
			resp.ErrorCode = int16(kerr.MismatchedEndpointType)
		}
		resp.ErrorMessage = apimsg.Optional(fmt.Sprintf("endpoint type is %d, want %d: this is a broker", kind, endpointBrokers))
		cl.reply(resp)
		return
	}

	img := cl.clientImage()
	resp.ClusterID = img.ClusterID
	resp.ControllerID = img.Controller
	for _, id := range img.Advertised() {
		b, ok := brokerFor(img.Brokers[id], cl.conn.listener)
		if !ok {
			continue
		}
		r := kmsg.DescribeClusterResponseBroker{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack}
		resp.Brokers = append(resp.Brokers, r)
	}
	if req.IncludeClusterAuthorizedOperations {
		resp.ClusterAuthorizedOperations = clusterOperations
	}
	cl.reply(resp)
}
