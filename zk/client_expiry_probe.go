package zk

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/nowait"
)

// expiryProbe finds out whether an ensemble that keeps hanging up has forgotten the session.
//
// Apache ZooKeeper hangs up on a client that has seen a later zxid than the server, before it looks at the session. It
// also hangs up while it has no quorum. So if an ensemble returns with older data or none, its clients cannot tell that
// from an outage, and would wait for ever. The probe is a connect request that names the session but no zxid. Only a
// server's response ends the session, so a session that the ensemble has kept through an outage is never given up.
//
// The session goroutine owns the probe, and makes a new one for each outage.
type expiryProbe struct {
	c         *Client
	notBefore time.Time            // no server is probed earlier
	probedAt  map[string]time.Time // by server; each is probed once in a session timeout at most
}

// newExpiryProbe returns a probe that stays idle for one session timeout, and so through an ordinary election.
func newExpiryProbe(c *Client) *expiryProbe {
	return &expiryProbe{c: c, notBefore: time.Now().Add(c.SessionTimeout()), probedAt: make(map[string]time.Time)}
}

// explain returns ErrSessionExpired if the server has hung up and then says that it does not know the session.
// Otherwise it returns connectErr, the error of the connection attempt.
func (p *expiryProbe) explain(ctx context.Context, server string, connectErr error) error {
	timeout := p.c.SessionTimeout()
	due := time.Now().After(p.notBefore) && time.Since(p.probedAt[server]) >= timeout
	if !due || !nowait.HungUp(connectErr) {
		return connectErr
	}

	p.probedAt[server] = time.Now()
	known, err := p.send(ctx, server)
	if errors.Is(err, ErrSessionExpired) {
		return fmt.Errorf("%w: the ensemble may have lost its data, or been restored from a backup", err)
	}
	if known {
		// Either the outage has just ended, or a restored backup contains the session. The probe has renewed the
		// session, and in the second case it must get the time to expire.
		p.notBefore = time.Now().Add(2 * timeout)
	}
	return connectErr
}

// send asks a server whether it knows the session. It closes the connection in any case, because that server's tree may
// be older than what the client has read.
func (p *expiryProbe) send(ctx context.Context, server string) (known bool, _ error) {
	req := p.c.connectRequest()
	if req.SessionID == 0 || req.LastZxidSeen == 0 {
		return false, nil // there is no session to ask about, or the zxid was not the reason
	}
	req.LastZxidSeen = 0
	req.ReadOnly = false // a server without a quorum cannot know

	ctx, cancel := context.WithTimeout(ctx, min(p.c.SessionTimeout()/time.Duration(len(p.c.cfg.Servers)), handshakeWait))
	defer cancel()
	nc, err := p.c.dial(ctx, server)
	if err != nil {
		return false, err
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()

	_, err = newClientConn(p.c, nc, server).requestSession(req)
	return err == nil, err
}
