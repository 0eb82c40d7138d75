package mq

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/transport"
)

// RoundTrip sends an administrative request that has no method here to the broker with the given id, once, and returns the answer. Error
// codes in the answer are left to the caller, and so is another attempt. The version set in req is the highest that the caller has filled it in
// for: RoundTrip lowers it to the broker's highest, and the answer tells which was used. It shares a connection with producers, which a
// request that the broker holds back delays.
//
// Errors: ErrVersion if the broker has no such version; ErrUnknownOutcome if the request was sent and no answer came, with ErrProtocol if
// this client cannot read the answer. After any other error the request was not sent.
func (c *Client) RoundTrip(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	resp, err := c.requestUpTo(ctx, broker, req)
	if err != nil {
		if !errors.Is(err, ErrVersion) {
			c.cluster.RefreshSoon()
		}
		return nil, &OpError{Op: "send " + kmsg.NameForKey(req.Key()) + " to", Subject: fmt.Sprint("broker ", broker), Err: err}
	}
	return resp, nil
}

func (c *Client) requestUpTo(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	switch kmsg.Key(req.Key()) {
	case kmsg.Produce, kmsg.SASLHandshake, kmsg.SASLAuthenticate: // they would disturb the connection's other users
		return nil, errors.ErrUnsupported
	}
	addr, known := c.cluster.View().Brokers[broker]
	if !known {
		return nil, ErrBrokerNotAvailable
	}
	conn, err := c.pool.Get(ctx, addr, transport.ProduceClass)
	if err != nil {
		return nil, err
	}
	theirs, known := conn.Versions(req.Key())
	version := min(req.GetVersion(), req.MaxVersion(), theirs.Max)
	if !known || version < theirs.Min {
		return nil, ErrVersion
	}
	req.SetVersion(version)
	resp, err := conn.RoundTripAsIs(ctx, req, c.cfg.RequestTimeout)
	if transport.WasSent(err) {
		err = unknownOutcome(err)
	}
	return resp, err
}
