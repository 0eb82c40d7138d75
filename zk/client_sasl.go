package zk

import (
	crand "crypto/rand"
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// SASLLogin is a client's user name and password for the scheme sasl. The mechanism is DIGEST-MD5 (RFC 2831), and the
// server must be Apache ZooKeeper with a JAAS file, or this package's with Config.SASLUsers. The server also proves
// that it knows the password. The client stops with ErrAuthFailed if either proof fails or, like the Java client, if
// the server does not offer SASL.
//
// MD5 is weak: an eavesdropper can try billions of passwords a second, and a man in the middle can take over the
// connection after the login. Use TLS (ClientConfig.TLS) and long passwords.
type SASLLogin struct {
	User     string
	Password string // a secret; the client logs neither the user name nor the password
}

// login authenticates by SASL. No other request may be in flight.
func (cn *clientConn) login(l *SASLLogin) error {
	challenge, err := cn.saslToken([]byte{})
	if err != nil {
		return err
	}
	if challenge == nil {
		return fmt.Errorf("%w: the server has no SASL users", ErrAuthFailed)
	}

	response, proof, err := digestmd5.Respond(challenge, l.User, l.Password, crand.Text())
	if err != nil {
		return fmt.Errorf("%w: %w", ErrAuthFailed, err)
	}
	reply, err := cn.saslToken(response)
	if err != nil {
		return err
	}

	if err := digestmd5.CheckProof(reply, proof); err != nil {
		return fmt.Errorf("%w: %w", ErrAuthFailed, err)
	}
	return nil
}

// saslToken sends a token and returns the server's.
func (cn *clientConn) saslToken(token []byte) ([]byte, error) {
	cn.xid++
	out := (&jute.RequestHeader{Xid: cn.xid, Op: jute.OpSASL}).Append(jute.BeginFrame(nil))
	body, err := cn.roundTrip(jute.EndFrame((&jute.SASLToken{Token: token}).Append(out), 0))
	if err != nil {
		return nil, err
	}
	d := jute.NewReader(body)
	var h jute.ReplyHeader
	var response jute.SASLToken
	h.Decode(&d)
	if d.Err() == nil && h.Xid == cn.xid && h.Err == jute.CodeOK {
		response.Decode(&d)
	}

	switch {
	case d.Err() != nil || h.Xid != cn.xid:
		return nil, errors.New("the response is malformed, or belongs to another request")
	case h.Err == jute.CodeAuthFailed || h.Err == jute.CodeSessionClosedSASL:
		return nil, ErrAuthFailed
	case h.Err != jute.CodeOK:
		return nil, Error(h.Err)
	}
	return response.Token, nil
}
