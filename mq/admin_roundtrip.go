package mq

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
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
			c.meta.kick()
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
	addr, known := c.meta.current().addr(broker)
	if !known {
		return nil, ErrBrokerNotAvailable
	}
	conn, err := c.pool.get(ctx, addr, produceLane)
	if err != nil {
		return nil, err
	}
	theirs, known := conn.versions[req.Key()]
	version := min(req.GetVersion(), req.MaxVersion(), theirs.max)
	if !known || version < theirs.min {
		return nil, ErrVersion
	}
	req.SetVersion(version)
	body, err := conn.roundTripBytes(ctx, req, c.cfg.RequestTimeout+slowAfter, 2*c.cfg.RequestTimeout)
	if err != nil {
		if wasSent(err) {
			err = unknownOutcome(err)
		}
		return nil, err
	}
	resp, err := conn.decode(req, body, false)
	return resp, unknownOutcome(err)
}
