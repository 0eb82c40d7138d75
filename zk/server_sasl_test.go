package zk_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

var saslUsers = map[string]string{"bob": "bobsecret", "ann": "annsecret", "root": "rootsecret", "super": "supersecret"}

// withSASL is an ensemble whose clients may authenticate by SASL.
func withSASL(t testing.TB, servers int, cfg zk.Config) *zktest.Ensemble {
	cfg.SASLUsers, cfg.SASLSuperUsers = saslUsers, []string{"root", "nobody"}
	return zktest.Start(t, zk.EnsembleConfig{Servers: servers, Server: cfg})
}

func as(user string) zk.ClientConfig {
	return zk.ClientConfig{SASL: &zk.SASLLogin{User: user, Password: saslUsers[user]}}
}

func tryConnect(t testing.TB, e *zktest.Ensemble, login *zk.SASLLogin) error {
	cfg := e.ClientConfig()
	cfg.SASL = login
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c, err := zk.Connect(ctx, cfg)
	if err == nil {
		require.NoError(t, c.Close())
	}
	return err
}

// token sends a SASL token and returns the response.
func (w *wire) token(xid int32, token []byte) (jute.Code, []byte) {
	w.t.Helper()
	w.raw(request(xid, jute.OpSASL, &jute.SASLToken{Token: token}))
	return w.heardToken(xid)
}

func (w *wire) heardToken(xid int32) (jute.Code, []byte) {
	w.t.Helper()
	h, body := w.reply()
	require.Equal(w.t, jute.ReplyHeader{Xid: xid, Err: h.Err}, h)
	var answer jute.SASLToken
	answer.Decode(&body)
	require.NoError(w.t, body.End())
	return h.Err, answer.Token
}

// challenged asks for a challenge and returns a user's response to it.
func (w *wire) challenged(user, password string) []byte {
	w.t.Helper()
	code, challenge := w.token(1, []byte{})
	require.Equal(w.t, jute.CodeOK, code)
	response, _, err := digestmd5.Respond(challenge, user, password, "cnonce")
	require.NoError(w.t, err)
	return response
}

func (w *wire) login(user string) {
	w.t.Helper()
	code, proof := w.token(2, w.challenged(user, saslUsers[user]))
	require.Equal(w.t, jute.CodeOK, code)
	require.True(w.t, strings.HasPrefix(string(proof), "rspauth="))
}

// An authenticated client is sasl:USER on every server that it reconnects to. A super user passes every ACL, and the
// user named super passes every entry of the scheme.
func TestSASL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 3, zk.Config{})
		ctx := t.Context()
		bob, ann, root, super := e.ConnectConfig(as("bob")), e.ConnectConfig(as("ann")), e.ConnectConfig(as("root")), e.ConnectConfig(as("super"))
		ids, err := bob.WhoAmI(ctx)
		require.NoError(t, err)
		require.Equal(t, []zk.ID{{Scheme: "ip", ID: ids[0].ID}, {Scheme: "sasl", ID: "bob"}}, ids)
		_, err = bob.Create(ctx, "/his", nil, zk.Persistent, zk.AuthACL(zk.PermAll))
		require.NoError(t, err)
		acl, _, err := bob.ACL(ctx, "/his")
		require.NoError(t, err)
		require.Equal(t, []zk.ACL{zk.SASLACL(zk.PermAll, "bob")}, acl)
		_, err = ann.Create(ctx, "/digest", nil, zk.Persistent, zk.DigestACL(zk.PermAll, "u", "p"))
		require.NoError(t, err)
		for path, want := range map[string]map[*zk.Client]error{
			"/his":    {ann: zk.ErrNoAuth, root: nil, super: nil},
			"/digest": {ann: zk.ErrNoAuth, root: nil, super: zk.ErrNoAuth},
		} {
			for c, err := range want {
				_, got := c.Set(ctx, path, []byte("x"), zk.AnyVersion)
				require.ErrorIs(t, got, err, path)
			}
		}
		for range 3 {
			e.Reset(bob)
			_, _, err = bob.Get(ctx, "/his")
			require.NoError(t, err)
			require.NoError(t, bob.AddAuth(ctx, zk.DigestAuth("u", "p")), "beside it")
		}
		leader := e.Leader()
		e.Kill(leader)
		_, err = bob.Set(ctx, "/his", []byte("y"), zk.AnyVersion)
		require.True(t, err == nil || errors.Is(err, zk.ErrConnectionLoss), "%v", err)
		_, _, err = bob.Get(ctx, "/digest")
		require.NoError(t, err)
	})
}

// The response in each case is that of Apache ZooKeeper 3.9.5, as internal/interop verifies.
func TestSASLRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 1, zk.Config{})
		seen := newSession(t, e, 1)
		replayed := seen.challenged("bob", "bobsecret")
		for name, attempt := range map[string]func(w *wire) (jute.Code, []byte){
			"wrong password":   func(w *wire) (jute.Code, []byte) { return w.token(2, w.challenged("bob", "guess")) },
			"no such user":     func(w *wire) (jute.Code, []byte) { return w.token(2, w.challenged("eve", "bobsecret")) },
			"another's":        func(w *wire) (jute.Code, []byte) { return w.token(2, w.challenged("bob", "annsecret")) },
			"replayed":         func(w *wire) (jute.Code, []byte) { w.challenged("bob", "x"); return w.token(2, replayed) },
			"second challenge": func(w *wire) (jute.Code, []byte) { w.challenged("bob", "x"); return w.token(2, nil) },
			"oversized":        func(w *wire) (jute.Code, []byte) { return w.token(1, make([]byte, 4097)) },
			"oversized later":  func(w *wire) (jute.Code, []byte) { w.challenged("bob", "x"); return w.token(2, make([]byte, 100_000)) },
			"cut": func(w *wire) (jute.Code, []byte) {
				r := w.challenged("bob", "bobsecret")
				return w.token(2, r[:len(r)-20])
			},
			"a second user":  func(w *wire) (jute.Code, []byte) { w.login("bob"); return w.token(3, []byte{}) },
			"the same again": func(w *wire) (jute.Code, []byte) { w.login("bob"); return w.token(3, replayed) },
			"the nonce is used": func(w *wire) (jute.Code, []byte) {
				r := w.challenged("bob", "bobsecret")
				w.token(2, r)
				return w.token(3, r)
			},
		} {
			w := newSession(t, e, 1)
			code, token := attempt(w)
			require.Equal(t, jute.CodeAuthFailed, code, name)
			require.Nil(t, token, name)
			w.ended()
		}
		code, _ := seen.token(2, replayed)
		require.Equal(t, jute.CodeOK, code, "its own challenge is as good as it was")
		w := newSession(t, e, 1)
		w.raw(request(9, jute.OpSASL, nil))
		h, _ := w.reply()
		require.Equal(t, jute.CodeMarshallingError, h.Err)
		code, _ = w.token(1, []byte("a first token does not count"))
		require.Equal(t, jute.CodeOK, code)
		w.raw(request(jute.XidAuth, jute.OpAuth, &jute.AuthRequest{Scheme: "sasl", Auth: []byte("bob")}))
		h, _ = w.reply()
		require.Equal(t, jute.CodeAuthFailed, h.Err, "not by addauth")
		w.ended()
	})
}

// With allowSaslFailedClients a client whose login failed continues unauthenticated, and cannot try again.
func TestSASLFailedClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 1, zk.Config{SASLFailedClients: true})
		w := newSession(t, e, 1)
		right := w.challenged("bob", "bobsecret")
		for i, response := range [][]byte{[]byte(`username="bob"`), right, {}} {
			code, token := w.token(int32(i+2), response)
			require.Equal(t, jute.CodeOK, code)
			require.Nil(t, token)
		}
		w.raw(request(5, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/x", ACL: []jute.ACL{{Perms: jute.PermAll, ID: jute.ID{Scheme: "auth"}}}}))
		h, _ := w.reply()
		require.Equal(t, jute.CodeInvalidACL, h.Err, "it is nobody")
		require.ErrorIs(t, tryConnect(t, e, &zk.SASLLogin{User: "bob", Password: "guess"}), zk.ErrAuthFailed, "a client that is asked to be somebody is nobody else")
	})
}

// A client that must authenticate is served nothing before its login, or after a failed one.
func TestSASLRequired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 1, zk.Config{RequireAuth: []string{"sasl"}})
		bob := newSession(t, e, 1)
		bob.login("bob")
		for _, q := range [][]byte{
			request(7, jute.OpGetData, &jute.PathWatchRequest{Path: "/"}), request(7, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/x", ACL: openACL}),
			request(7, jute.OpSync, &jute.PathRequest{Path: "/"}), request(7, jute.OpMulti, &jute.MultiRequest{}), request(7, jute.OpCloseSession, nil),
			request(7, jute.OpPing, nil), request(7, 4711, nil), request(7, jute.OpReconfig, nil), request(7, jute.OpWhoAmI, nil),
		} {
			w := newSession(t, e, 1)
			w.raw(request(jute.XidAuth, jute.OpAuth, &jute.AuthRequest{Scheme: "digest", Auth: []byte("bob:bobsecret")}))
			h, _ := w.reply()
			require.Equal(t, jute.CodeOK, h.Err)
			w.raw(append(q, q...))
			h, body := w.reply()
			require.Equal(t, jute.ReplyHeader{Xid: 7, Err: jute.CodeSessionClosedSASL}, h)
			require.Empty(t, body.Rest())
			w.ended()
			again := dialWire(t, e, 1)
			p := again.connect(jute.ConnectRequest{SessionID: w.session, Password: w.password, Timeout: 4000})
			require.Equal(t, w.session, p.SessionID, "it has lost its connection, not its session")
			again.login("ann")
			again.raw(request(3, jute.OpCloseSession, nil))
			h, _ = again.reply()
			require.Equal(t, jute.CodeOK, h.Err)
		}
		w := newSession(t, e, 1)
		code, token := w.token(2, w.challenged("bob", "guess"))
		require.Equal(t, jute.CodeSessionClosedSASL, code)
		require.Nil(t, token)
		w.ended()
		bob.raw(request(3, jute.OpExists, &jute.PathWatchRequest{Path: "/x"}))
		h, _ := bob.reply()
		require.Equal(t, jute.CodeNoNode, h.Err)

		require.ErrorIs(t, tryConnect(t, e, &zk.SASLLogin{User: "bob", Password: "guess"}), zk.ErrAuthFailed)
		require.NoError(t, tryConnect(t, e, &zk.SASLLogin{User: "bob", Password: "bobsecret"}))
		nobody := e.Connect()
		_, _, err := nobody.Get(t.Context(), "/")
		require.ErrorIs(t, err, zk.ErrSessionRequiresSASL)
	})
}

// Any of the schemes will do; addauth counts at once.
func TestRequiredSchemes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 3, zk.Config{RequireAuth: []string{"x509", "digest"}})
		ctx := t.Context()
		c := e.ConnectConfig(zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("u", "p")}})
		_, err := c.Create(ctx, "/x", nil, zk.Persistent)
		require.NoError(t, err)
		late := e.Connect()
		require.NoError(t, late.AddAuth(ctx, zk.DigestAuth("u", "p")))
		require.NoError(t, late.Sync(ctx, "/x"))
		_, _, err = late.Get(ctx, "/x")
		require.NoError(t, err)
		bob := e.ConnectConfig(as("bob"))
		_, _, err = bob.Get(ctx, "/x")
		require.ErrorIs(t, err, zk.ErrSessionRequiresSASL, "not by SASL")
	})
}

// Requests sent before the last token are answered before it, unauthenticated; later requests run as the user.
func TestSASLInAPipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := withSASL(t, 3, zk.Config{})
		owner := newSession(t, e, 1)
		owner.login("bob")
		acl := []jute.ACL{{Perms: jute.PermAll, ID: jute.ID{Scheme: "auth"}}}
		owner.raw(request(3, jute.OpCreate, &jute.Op{Type: jute.OpCreate, Path: "/his", ACL: acl}))
		h, _ := owner.reply()
		require.Equal(t, jute.CodeOK, h.Err)
		for id := int64(1); id <= 3; id++ {
			w := newSession(t, e, id)
			w.raw(request(1, jute.OpSync, &jute.PathRequest{Path: "/his"}))
			w.reply()
			response := w.challenged("bob", "bobsecret")
			var pipe []byte
			set, get := &jute.Op{Type: jute.OpSetData, Path: "/his", Version: -1}, &jute.PathWatchRequest{Path: "/his"}
			for _, q := range [][]byte{
				request(2, jute.OpSetData, set), request(3, jute.OpGetData, get), request(4, jute.OpSASL, &jute.SASLToken{Token: response}),
				request(5, jute.OpSetData, set), request(6, jute.OpGetData, get),
			} {
				pipe = append(pipe, q...)
			}
			w.raw(pipe)
			for i, want := range []jute.Code{jute.CodeNoAuth, jute.CodeNoAuth, jute.CodeOK, jute.CodeOK, jute.CodeOK} {
				h, _ := w.reply()
				require.Equal(t, int32(2+i), h.Xid)
				require.Equal(t, want, h.Err, "request %d", h.Xid)
			}
		}
	})
}

// A server without users answers as before: a null token, whatever comes.
func TestNoSASL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		w := newSession(t, e, 1)
		for i, token := range [][]byte{{}, nil, make([]byte, 5000), []byte(`username="bob"`)} {
			code, answer := w.token(int32(i), token)
			require.Equal(t, jute.CodeOK, code)
			require.Nil(t, answer)
		}
		require.ErrorIs(t, tryConnect(t, e, &zk.SASLLogin{User: "bob", Password: "bobsecret"}), zk.ErrAuthFailed)
	})
}

// Invalid settings fail the start, and the error reveals no secret.
func TestSASLConfigErrors(t *testing.T) {
	for want, cfg := range map[string]zk.Config{
		"without a name":        {SASLUsers: map[string]string{"": "hunter2"}},
		"more than 1024 bytes":  {SASLUsers: map[string]string{"bob": strings.Repeat("hunter2", 200)}},
		"is not text":           {SASLUsers: map[string]string{"bob": "hunter2\xff"}},
		"no SASL users":         {RequireAuth: []string{"sasl"}},
		`"kerberos" is not`:     {RequireAuth: []string{"digest", "kerberos"}},
		`scheme "sasl" is buil`: {AuthSchemes: map[string]zk.AuthScheme{"sasl": {}}},
	} {
		cfg.ID, cfg.Servers = 1, []zk.ServerSpec{{ID: 1, Peer: "127.0.0.1:1"}}
		_, err := zk.StartServer(t.Context(), cfg)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hunter2")
	}
	for _, l := range []zk.SASLLogin{{Password: "hunter2"}, {User: "bob\x00", Password: "hunter2"}, {User: "b", Password: "hunter2\xfe"}} {
		_, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{"127.0.0.1:1"}, SASL: &l})
		require.ErrorContains(t, err, "ClientConfig.SASL")
		require.NotContains(t, err.Error(), "hunter2")
	}
}
