package mq

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/tlsconn"
)

// protocol is the client's security protocol, by Kafka's name.
func (cfg *ClientConfig) protocol() string { return sasl.Protocol(cfg.TLS != nil, cfg.SASL != nil) }

// logIn logs in on a connection, for the first time or again, and sends what has waited for that.
func (p *connPool) logIn(ctx context.Context, c *clientConn) error {
	renewAt, err := p.login.LogIn(ctx, func(req kmsg.Request) (kmsg.Response, error) {
		return c.roundTrip(ctx, req, slowAfter, p.cfg.RequestTimeout)
	})
	if refused, ok := errors.AsType[*sasl.RefusedError](err); ok {
		return &OpError{Op: "log in at", Subject: c.addr, Detail: refused.Text, Err: Error(refused.Code)}
	}
	if err != nil {
		return fmt.Errorf("mq: log in at %s: %w", c.addr, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.mu.held {
		c.enqueueLocked(s, time.Now())
	}
	c.mu.held, c.mu.renewAt = nil, renewAt
	return nil
}

// renew logs in again (KIP-368). Its requests wait behind those in flight, such as a join, for as long as those may take.
func (p *connPool) renew(c *clientConn, last time.Time) {
	ctx, cancel := context.WithDeadline(p.ctx, last.Add(p.cfg.RequestTimeout))
	defer cancel()
	if err := p.logIn(ctx, c); err != nil {
		c.fail(errors.New(err.Error())) // for requests in flight it is a broken connection like any other; the next one tells the code
	}
}

// holdLocked keeps a request back if the connection's session is about to end, and has the first such request begin another.
func (c *clientConn) holdLocked(s sending, now time.Time) bool {
	if key := s.f.key(); now.Before(c.mu.renewAt) || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate {
		return false
	}
	if c.mu.held = append(c.mu.held, s); len(c.mu.held) == 1 {
		last := now
		for _, call := range c.mu.pending[c.mu.head:] {
			if call.deadline.After(last) {
				last = call.deadline
			}
		}
		if c.mu.muted.After(last) {
			last = c.mu.muted
		}
		c.wg.Go(func() { c.renew(c, last) })
	}
	return true
}

// turnedAway says that a broker and the client do not accept each other's credentials.
func turnedAway(err error) bool {
	return tlsconn.Refused(err) || errors.Is(err, ErrSASLAuthenticationFailed) || errors.Is(err, ErrUnsupportedSASLMechanism) || errors.Is(err, ErrIllegalSASLState)
}

// protocolHint names what to check when brokers hang up, which is all that a listener of another security protocol does.
func (cfg *ClientConfig) protocolHint(err error) string {
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, ErrProtocol) {
		return "is the listener's protocol " + cfg.protocol() + "?"
	}
	return ""
}
