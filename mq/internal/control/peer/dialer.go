package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/redial"
	"github.com/vivarium-go/vivarium/internal/base/syserr"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
)

const (
	// DialTimeout bounds connecting to another broker, and logging in to it.
	DialTimeout = 3 * time.Second
	// ResponseBytesMax bounds the responses of other brokers, except those to a follower's fetch.
	ResponseBytesMax = 64 << 20
)

// Dialer connects to the inter-broker listeners of other brokers. It is safe for concurrent use.
type Dialer struct {
	cfg      *brokercfg.Config
	tls      *tls.Config  // nil if the listener has no TLS
	login    *sasl.Client // nil if it has no SASL
	refusals loglimit.Throttle
}

// NewDialer returns a dialer with the broker's network and credentials.
func NewDialer(cfg *brokercfg.Config) *Dialer {
	secure, login := cfg.Credentials(cfg.InterBrokerListenerName)
	return &Dialer{cfg: cfg, tls: secure, login: sasl.NewClient(login)}
}

// DialBroker connects to a broker that is registered in the image.
func (d *Dialer) DialBroker(ctx context.Context, img *metadata.Image, broker int32, clientID string, bytesMax int) (*Conn, error) {
	to := img.Brokers[broker]
	if to == nil {
		return nil, fmt.Errorf("mq: broker %d is not available", broker)
	}
	e, ok := to.Endpoint(d.cfg.InterBrokerListenerName)
	if !ok {
		return nil, fmt.Errorf("mq: broker %d has no listener %s", broker, d.cfg.InterBrokerListenerName)
	}
	return d.Dial(ctx, HostPort(e.Host, e.Port), clientID, img.Pass(broker), bytesMax)
}

// ClientID is the client id of the broker's requests that need no special one.
func (d *Dialer) ClientID() string { return fmt.Sprintf("broker-%d", d.cfg.BrokerID) }

// Dial connects to an address and authenticates. pass, from metadata.Image.Pass, becomes the first correlation id, by
// which the other broker tells a peer from a client. The connection refuses responses of more than bytesMax.
func (d *Dialer) Dial(ctx context.Context, addr, clientID string, pass int32, bytesMax int) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	plain, err := redial.Dial(ctx, d.cfg.Network.DialContext, addr)
	if err != nil {
		return nil, err
	}

	nc := plain
	if d.tls != nil {
		if nc, err = tlsconn.Client(ctx, plain, addr, d.tls); err != nil {
			return nil, d.failHandshake(plain, addr, err)
		}
	}
	c := NewConn(nc, clientID, bytesMax)
	c.plain = plain
	c.addr = addr
	c.dial = d.cfg.Network.DialContext
	c.corr = pass - 1 // the last correlation id used, so the first request carries pass
	if d.login != nil {
		if err := c.LogIn(ctx, d.login); err != nil {
			return nil, d.failHandshake(plain, addr, err)
		}
	}
	return c, nil
}

// failHandshake closes a connection on which TLS or the login has failed, and returns the error for Dial.
func (d *Dialer) failHandshake(plain net.Conn, addr string, err error) error {
	if _, refused := errors.AsType[*sasl.RefusedError](err); refused || tlsconn.Refused(err) {
		// Callers retry, which will not help: the operator has to know.
		if d.refusals.Due() {
			d.cfg.Logger.Error("this broker and another do not accept each other", "address", addr, "err", err,
				"cure", "give all brokers the same login between brokers, and certificates that the others trust")
		}
	}
	_ = plain.Close()
	return handshakeError{err}
}

// handshakeError is a failure after the other broker has accepted the connection.
type handshakeError struct{ error }

func (e handshakeError) Unwrap() error { return e.error }

// PortRefused reports whether an error of Dial means that nothing listens at the broker's address. A refused
// connection during the handshake does not count: it is to another server, such as a token's issuer.
func PortRefused(err error) bool {
	_, later := errors.AsType[handshakeError](err)
	return !later && syserr.Refused.Has(err)
}

// HostPort joins a host and a port.
func HostPort(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }
