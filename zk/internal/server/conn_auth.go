package server

import (
	"context"
	crand "crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/usererr"
	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/limits"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// A connection has a list of identities, against which ACLs are checked. The list only grows, and each write carries
// the list as it was when the write arrived.
//
// It begins with the client's IP address. A verified certificate adds its subject (startTLS), an auth request adds what
// its scheme grants (auth), and a SASL exchange adds the user (sasl).
//
// The replies in this file describe no data, so they pass the zxid 0 to replyAt.

const (
	identitiesMax      = 64 // of one connection: every write carries them
	identitiesBytesMax = 16 << 10
	authRefusedPause   = 250 * time.Millisecond // delays the rejection of a wrong password
)

var (
	errAuthRefused     = errors.New("zk: credential refused")
	errIdentitiesMany  = errors.New("zk: client has too many identities")
	errPasswordChanged = errors.New("zk: password has been withdrawn")
	errOtherEnsemble   = errors.New("zk: client looks for another ensemble")
)

// startTLS does the TLS handshake of a connection to an endpoint that has TLS. A verified certificate is an identity of
// the scheme x509: its subject, as X500Principal.getName writes it.
func (c *conn) startTLS(cfg *tls.Config) error {
	if cfg == nil {
		return nil
	}
	t := tls.Server(c.net, cfg)
	state, err := handshake(c.ctx, t, cfg)
	if err != nil {
		c.front.stats.TLSFailures.Add(1)
		if !isHangUp(err) || errors.Is(err, secret.ErrDiffer) {
			c.log.Warn("login refused", "err", err)
		}
		return fmt.Errorf("TLS: %w", err)
	}
	c.net = t
	c.tls = state
	if len(state.VerifiedChains) == 0 {
		return nil
	}
	subject, err := tlskeys.Subject(state.PeerCertificates[0])
	if err != nil {
		return err
	}
	if super := c.front.cfg.X509SuperUser; super != "" && subject == super {
		c.addIdentity(jute.ID{Scheme: tree.SchemeSuper, ID: subject})
	}
	if !c.addIdentity(jute.ID{Scheme: "x509", ID: subject}) {
		return errIdentitiesMany
	}
	return nil
}

// handshake does the server's side of a TLS handshake, and checks the client's certificate.
func handshake(ctx context.Context, t *tls.Conn, cfg *tls.Config) (*tls.ConnectionState, error) {
	if err := secret.Explain(cfg, t.HandshakeContext(ctx)); err != nil {
		return nil, err
	}
	state := t.ConnectionState()
	return &state, tlsrenew.CheckClient(cfg, &state)
}

// isHangUp reports whether a TLS handshake has failed only because the connection ended, as with a probe of the port.
func isHangUp(err error) bool {
	_, ofNetwork := errors.AsType[net.Error](err)
	return ofNetwork || errors.Is(err, io.EOF) || errors.Is(err, context.Canceled)
}

// noteRefusal counts and logs a refused login.
func (c *conn) noteRefusal(why error) {
	c.front.stats.AuthFailures.Add(1)
	c.log.Warn("login refused", "err", why)
}

// auth adds identities, or ends the connection.
func (q *requestReader) auth(h *jute.RequestHeader, body *jute.Reader) error {
	var a jute.AuthRequest
	a.Decode(body)
	if body.Err() != nil {
		return body.Err()
	}
	ids, err := q.c.authenticate(strings.Clone(a.Scheme), a.Auth)
	if errors.Is(err, errOtherEnsemble) {
		q.c.noteRefusal(err)
		return err // no response: after AUTHFAILED clients try no other server
	}
	if err != nil {
		return q.c.refuseAuth(h, err)
	}
	for _, id := range ids {
		if !q.c.addIdentity(id) {
			return q.c.refuseAuth(h, errIdentitiesMany)
		}
	}
	q.c.replyAt(0, h.Xid, jute.CodeOK, nil)
	return nil
}

// authenticate returns the identities that a credential gives the client.
func (c *conn) authenticate(scheme string, credential []byte) ([]jute.ID, error) {
	cfg := &c.front.cfg
	switch scheme {
	case "digest":
		if cfg.DisableDigest {
			return nil, fmt.Errorf("%w: digest is disabled", errAuthRefused)
		}
		id, err := digestid.Of(cfg.DigestAlgorithm, credential)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errAuthRefused, err)
		}
		ids := []jute.ID{{Scheme: scheme, ID: id}}
		if cfg.SuperDigest != "" && subtle.ConstantTimeCompare([]byte(id), []byte(cfg.SuperDigest)) == 1 {
			ids = append(ids, jute.ID{Scheme: tree.SchemeSuper})
		}
		return ids, nil
	case "ip":
		return nil, nil // the client has that identity already
	case "x509":
		if c.tls != nil && len(c.tls.VerifiedChains) > 0 {
			return nil, nil // likewise
		}
		return nil, fmt.Errorf("%w: no verified certificate", errAuthRefused)
	}
	// This scheme grants no identity: the client only names the ensemble that it expects. With nil EnsembleNames the
	// scheme is unknown, and an empty list accepts any name.
	if scheme == servercfg.SchemeEnsemble && cfg.EnsembleNames != nil {
		if len(credential) > 0 && len(cfg.EnsembleNames) > 0 && !slices.Contains(cfg.EnsembleNames, string(credential)) {
			return nil, fmt.Errorf("%w: %.60q", errOtherEnsemble, credential)
		}
		return nil, nil
	}

	own, known := cfg.AuthSchemes[scheme]
	if !known || own.Authenticate == nil {
		return nil, fmt.Errorf("%w: scheme %.40q is not known", errAuthRefused, scheme)
	}
	names, err := own.Authenticate(servercfg.AuthPeer{Addr: c.net.RemoteAddr(), TLS: c.tls}, credential)
	if err != nil {
		return nil, fmt.Errorf("%w: scheme %q: %w", errAuthRefused, scheme, usererr.Guard(err))
	}
	ids := make([]jute.ID, 0, len(names))
	for _, name := range names {
		ids = append(ids, jute.ID{Scheme: scheme, ID: name})
	}
	return ids, nil
}

// refuseAuth sends an error response and ends the connection, for the reason why.
func (c *conn) refuseAuth(h *jute.RequestHeader, why error) error {
	c.noteRefusal(why)
	c.delayRefusal()
	c.replyAt(0, h.Xid, jute.CodeAuthFailed, nil)
	c.finishOutput()
	return why
}

// delayRefusal slows down password guessing. A client without an IP address, such as one in memory, is not delayed.
func (c *conn) delayRefusal() {
	if limits.RemoteIP(c.net) != nil {
		_ = retry.Sleep(c.ctx, authRefusedPause)
	}
}

// addIdentity adds an identity, unless the connection would have more than a log entry can carry.
func (c *conn) addIdentity(id jute.ID) bool {
	ids := c.identity()
	if slices.Contains(ids, id) {
		return true
	}
	bytes := 0
	for _, have := range ids {
		bytes += len(have.Scheme) + len(have.ID)
	}
	if len(ids) >= identitiesMax || bytes+len(id.Scheme)+len(id.ID) > identitiesBytesMax {
		return false
	}
	c.ids.Store(new(append(slices.Clone(ids), id)))
	return true
}

var errSASLAgain = errors.New("it has authenticated by SASL before, or tried to")

// saslAttempt is a connection's only attempt to authenticate by SASL, as in Apache ZooKeeper: a challenge, and one
// response to it. The reader goroutine owns it.
type saslAttempt struct {
	nonce string // of the challenge; empty: none has been sent
	over  bool
}

// next takes the client's next token, and returns the server's token and, at the end, the user. As in Apache ZooKeeper,
// the first token is ignored.
func (a *saslAttempt) next(token []byte, users map[string]digestmd5.Key) (response []byte, user string, err error) {
	switch {
	case len(token) > digestmd5.ResponseBytesMax:
		return nil, "", fmt.Errorf("a token of %d bytes", len(token))
	case a.over:
		return nil, "", errSASLAgain
	case a.nonce == "":
		a.nonce = crand.Text()
		return digestmd5.Challenge(a.nonce), "", nil
	}
	a.over = true
	user, response, err = digestmd5.Verify(a.nonce, token, users)
	return response, user, err
}

// saslKey returns the key of a user's present password.
func (f *frontend) saslKey(user string) (_ digestmd5.Key, known bool) {
	if f.cfg.SASLPassword != nil && user != "" {
		if password, ok := f.cfg.SASLPassword(user); ok {
			return digestmd5.NewKey(user, digestmd5.Realm, password), password != ""
		}
	}
	key, known := f.saslUsers[user]
	return key, known
}

// watchPasswords is the goroutine that closes the connections whose password Config.SASLPassword has changed.
func (f *frontend) watchPasswords() {
	for retry.Sleep(f.ctx, time.Second) == nil {
		for _, c := range f.openConns.connections() {
			login := c.login.Load()
			if login == nil || c.ended() {
				continue
			}
			if key, known := f.saslKey(login.user); !known || key != login.key {
				c.log.Info("client disconnected", "user", login.user, "err", errPasswordChanged)
				c.close(errPasswordChanged)
			}
		}
	}
}

// sasl handles one token of a SASL exchange. It first waits for the replies to earlier requests, so that those do not
// gain the new identity. A server without SASL users responds with no token, as Apache ZooKeeper does, and the client
// decides whether to go on.
func (q *requestReader) sasl(h *jute.RequestHeader, body *jute.Reader) error {
	var token jute.SASLToken
	token.Decode(body)
	if body.Err() != nil {
		return q.replyInOrder(h, jute.CodeMarshallingError)
	}
	c := q.c
	if !c.front.cfg.HasSASL() {
		c.replyAt(0, h.Xid, jute.CodeOK, &jute.SASLToken{})
		return nil
	}
	if !q.awaitEarlierReplies() {
		return io.EOF
	}

	claimed := digestmd5.User(token.Token)
	keys := map[string]digestmd5.Key{}
	if key, known := c.front.saslKey(claimed); known {
		keys[claimed] = key
	}
	response, user, err := q.saslAttempt.next(token.Token, keys)
	if err != nil {
		return q.refuseSASL(h, err)
	}
	if user != "" {
		c.login.Store(&saslLogin{user, keys[user]})
		if err := c.addSASLIdentity(user); err != nil {
			return q.refuseSASL(h, err)
		}
	}
	c.replyAt(0, h.Xid, jute.CodeOK, &jute.SASLToken{Token: response})
	return nil
}

func (c *conn) addSASLIdentity(user string) error {
	ids := []jute.ID{{Scheme: servercfg.SchemeSASL, ID: user}}
	if slices.Contains(c.front.cfg.SASLSuperUsers, user) {
		ids = append(ids, jute.ID{Scheme: tree.SchemeSuper})
	}
	for _, id := range ids {
		if !c.addIdentity(id) {
			return errIdentitiesMany
		}
	}
	return nil
}

// refuseSASL responds to a failed login, and ends the connection or lets the client go on unauthenticated. The response
// has a null token, because Java's client reads one whatever the error is.
func (q *requestReader) refuseSASL(h *jute.RequestHeader, why error) error {
	c := q.c
	why = fmt.Errorf("%w: SASL: %w", errAuthRefused, why)
	c.noteRefusal(why)
	c.delayRefusal()

	code := jute.CodeAuthFailed
	switch {
	case slices.Contains(c.front.cfg.RequireAuth, servercfg.SchemeSASL):
		code = jute.CodeSessionClosedSASL
	case c.front.cfg.SASLFailedClients:
		c.replyAt(0, h.Xid, jute.CodeOK, &jute.SASLToken{})
		return nil
	}
	c.replyAt(0, h.Xid, code, &jute.SASLToken{})
	c.finishOutput()
	return why
}

var errAuthRequired = errors.New("zk: client has presented no credential of a scheme that RequireAuth names")

// requireLogin returns nil if the client satisfies RequireAuth, or if the request is a login. Otherwise it ends the
// connection, as Apache ZooKeeper does.
func (q *requestReader) requireLogin(h *jute.RequestHeader) error {
	q.unauthenticated = !q.c.front.cfg.SatisfiesRequireAuth(q.c.identity())
	isLogin := h.Op == jute.OpAuth || h.Op == jute.OpSASL
	if !q.unauthenticated || isLogin {
		return nil
	}
	q.c.noteRefusal(errAuthRequired)
	q.c.replyAt(0, h.Xid, jute.CodeSessionClosedSASL, nil)
	q.c.finishOutput()
	return errAuthRequired
}
