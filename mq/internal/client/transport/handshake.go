package transport

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// A new connection is dialed, secured with TLS, asked for its versions (ApiVersions) and logged in with SASL, before
// the pool hands it out. When its SASL session is about to expire, it logs in again, and holds other requests back
// meanwhile.

// The versions of ApiVersions that a connection may begin with.
const (
	apiVersionsDefault  = 3
	apiVersionsTargeted = 5 // names the cluster and the broker that the client expects (KIP-1242)
)

// brokerIdentity is the broker that a connection is meant to reach. The zero value accepts any broker.
type brokerIdentity struct {
	cluster string
	id      int32
}

// dial connects, negotiates versions and logs in. version is the version of ApiVersions to try first.
func (p *Pool) dial(ctx context.Context, key connKey, version int16) (*Conn, error) {
	nc, err := redial.Dial(ctx, p.cfg.Dial, key.addr)
	if err == nil && p.cfg.TLS != nil {
		nc, err = tlsconn.Client(ctx, nc, key.addr, p.cfg.TLS)
	}
	if err != nil {
		return nil, err
	}

	c := &Conn{pool: p, key: key, conn: nc}
	c.start()
	mayRetryOlder, err := c.negotiate(ctx, version, p.cluster.expectedBroker(key))
	if err == nil && p.login != nil {
		err = c.logIn(ctx)
	}

	if err == nil {
		p.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "mq client: connected", slog.String("broker", key.addr))
		return c, nil
	}
	c.Fail(err)
	tryOlder := mayRetryOlder && version > 0
	if tryOlder && ctx.Err() == nil && !AuthenticationFailed(err) {
		return p.dial(ctx, key, 0) // a broker from before KIP-511 closes the connection on an unknown version
	}
	return nil, secret.Explain(p.cfg.TLS, err) // in TLS 1.3 a refusal arrives after the handshake
}

// ProcessToken is a random name for this process. A client sends it in ApiVersions, so that a broker in the same
// process knows that the client cannot outlive the process.
var ProcessToken = rand.Text()

// negotiate learns the broker's versions. mayRetryOlder reports that an older ApiVersions on a new connection may
// succeed.
func (c *Conn) negotiate(ctx context.Context, version int16, want brokerIdentity) (mayRetryOlder bool, err error) {
	cfg, addr := &c.pool.cfg, c.key.addr
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "vivarium"
	req.ClientSoftwareVersion = "0"
	req.UnknownTags.Set(wire.LifeTag, []byte(cmp.Or(cfg.LifeToken, ProcessToken)))
	req.UnknownTags.Set(wire.SharedTag, []byte{wire.SharedAsk})
	if c.key.class.isShared() {
		req.UnknownTags.Set(wire.SharedTag, []byte{wire.SharedBegin})
	}
	if want.cluster != "" && version >= apiVersionsDefault {
		req.ClusterID = &want.cluster
		req.NodeID = want.id
		version = apiVersionsTargeted
	}

	for {
		req.SetVersion(version)
		body, err := newResponseSlot().exchange(ctx, c, req, cfg.RequestTimeout, cfg.RequestTimeout)
		if err != nil {
			return true, err
		}
		resp := kmsg.NewPtrApiVersionsResponse()
		resp.SetVersion(version)
		unsupported := len(body) >= 2 && kerr.Code(binary.BigEndian.Uint16(body)) == kerr.UnsupportedVersion
		if unsupported && version > apiVersionsDefault {
			version = apiVersionsDefault
			continue
		}
		if unsupported {
			resp.SetVersion(0) // KIP-511: this response has version 0, whatever the request had
		}
		if err := wire.Decode(resp, body); err != nil && (!unsupported || version == 0) {
			return false, fmt.Errorf("%w: ApiVersions response of %s: %w", ErrProtocol, addr, err)
		}
		switch code := kerr.Code(resp.ErrorCode); {
		case len(resp.ApiKeys) == 0 && unsupported && version > 0:
			version = 0
			continue
		case code == kerr.RebootstrapRequired: // as if the broker were down: callers refresh the metadata and retry
			return false, fmt.Errorf("mq: %s is not broker %d of cluster %s any more: %w",
				addr, want.id, want.cluster, cfg.CodeError(kerr.BrokerNotAvailable))
		case code == kerr.ThrottlingQuotaExceeded:
			return false, fmt.Errorf("mq: %s: %w", addr, errBrokerFull)
		case code != kerr.None && !unsupported:
			return false, cfg.OpError("negotiate versions", addr, "", cfg.CodeError(code))
		}
		c.versions = make(map[int16]VersionRange, len(resp.ApiKeys))
		for _, k := range resp.ApiKeys {
			c.versions[k.ApiKey] = VersionRange{k.MinVersion, k.MaxVersion}
		}
		c.pool.running.CompareAndSwap(nil, pause.Find(string(wire.Tagged(&resp.UnknownTags, wire.RunningTag))))
		c.brokerCanShare = wire.Tagged(&resp.UnknownTags, wire.SharedTag) != nil
		c.transactionsV2 = slices.ContainsFunc(resp.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
			return f.Name == "transaction.version" && f.MaxVersionLevel >= 2
		})
		return false, nil
	}
}

// logIn authenticates with SASL, for the first time or again, and then sends the requests that were held back.
func (c *Conn) logIn(ctx context.Context) error {
	reauthAt, err := c.pool.login.LogIn(ctx, func(req kmsg.Request) (kmsg.Response, error) {
		return c.RoundTrip(ctx, req, 0)
	})
	if refused, ok := errors.AsType[*sasl.RefusedError](err); ok {
		return c.pool.cfg.OpError("log in at", c.key.addr, refused.Text, c.pool.cfg.CodeError(refused.Code))
	}
	if err != nil {
		return fmt.Errorf("mq: log in at %s: %w", c.key.addr, err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, req := range c.mu.awaitingLogin {
		c.enqueueLocked(req, c.pool.Running().Now())
	}
	c.mu.awaitingLogin = nil
	c.mu.reauthAt = reauthAt
	return nil
}

// reauthenticate logs in again (KIP-368). Its requests queue behind those in flight, such as a join, which may take
// until lastDeadline.
func (c *Conn) reauthenticate(lastDeadline time.Time) {
	running := c.pool.Running()
	ctx, cancel := running.WithTimeout(c.pool.ctx, c.pool.cfg.RequestTimeout-running.Since(lastDeadline))
	defer cancel()
	if err := c.logIn(ctx); err != nil {
		// Only the text is kept, so that requests in flight see an ordinary broken connection and are retried. The
		// login on the next connection reports the error code.
		c.Fail(errors.New(err.Error()))
	}
}

// queueForLoginLocked holds a request back, and returns true, if the SASL session is about to expire. The first such
// request starts the new login.
func (c *Conn) queueForLoginLocked(req outgoing, now time.Time) bool {
	if key := req.f.key(); time.Now().Before(c.mu.reauthAt) || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate {
		return false
	}
	if c.mu.awaitingLogin = append(c.mu.awaitingLogin, req); len(c.mu.awaitingLogin) == 1 {
		lastDeadline := now
		for _, call := range c.mu.pending[c.mu.head:] {
			if call.deadline.After(lastDeadline) {
				lastDeadline = call.deadline
			}
		}
		if c.mu.throttledUntil.After(lastDeadline) {
			lastDeadline = c.mu.throttledUntil
		}
		c.pool.wg.Go(func() { c.reauthenticate(lastDeadline) })
	}
	return true
}
