package zk

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

var bobsLogin = &SASLLogin{User: "bob", Password: "secret"}

// saslPeer plays the server's side of SASL, correctly except for what a test changes.
type saslPeer struct {
	challenge func() *jute.SASLToken
	proof     func(right []byte) *jute.SASLToken
	code      jute.Code // of the last response
}

func (p saslPeer) play(s *fakeConn) {
	first := s.expect(jute.OpSASL)
	if first.Xid != 1 {
		s.t.Errorf("xid %d of the first request", first.Xid)
	}
	challenge := &jute.SASLToken{Token: digestmd5.Challenge("nonce")}
	if p.challenge != nil {
		challenge = p.challenge()
	}
	s.replyTo(first, 0, challenge)
	q, ok := s.next()
	if !ok {
		return // the client has given up
	}
	d := jute.NewReader(q.body)
	var response jute.SASLToken
	response.Decode(&d)
	user, proof, err := digestmd5.Verify("nonce", response.Token, map[string]digestmd5.Key{"bob": digestmd5.NewKey("bob", digestmd5.Realm, "secret")})
	if q.Xid != 2 || q.Op != jute.OpSASL || user != "bob" || err != nil {
		s.t.Errorf("xid %d, %v of %q: %v", q.Xid, q.Op, user, err)
	}
	answer := &jute.SASLToken{Token: proof}
	if p.proof != nil {
		answer = p.proof(proof)
	}
	s.send(fakeReply(q.Xid, 0, p.code, answer))
}

// The login comes first on every connection: before credentials, re-armed watches and queued requests.
func TestSASLOnEveryConnection(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		f.asked = true
		cfg := ClientConfig{Network: f, Servers: []string{"one:2181", "two:2181"}, Seed: 1, SASL: bobsLogin, Auth: []Auth{DigestAuth("u", "p")}}
		connected := async(func() *Client {
			c, err := Connect(t.Context(), cfg)
			if err != nil {
				t.Error(err)
			}
			return c
		})
		s := f.accept()
		saslPeer{}.play(s)
		s.knowsAll()
		c := connected()
		got := async(func() error {
			_, _, err := c.Get(t.Context(), "/x", Watch(func(Event) {}))
			return err
		})
		q := s.expect(jute.OpGetData)
		require.Equal(t, int32(4), q.Xid)
		s.replyTo(q, 5, &jute.DataResponse{})
		require.NoError(t, got())
		got = async(func() error {
			_, _, err := c.Get(t.Context(), "/y")
			return err
		})
		s.expect(jute.OpGetData)
		require.NoError(t, s.Close())

		s = f.accept()
		saslPeer{}.play(s)
		s.replyTo(s.expect(jute.OpAuth), 0)
		s.knowsAll()
		s.expect(jute.OpSetWatches)
		s.replyTo(s.expect(jute.OpGetData), 6, &jute.DataResponse{})
		require.NoError(t, got())
		closeWith(c, s)
	})
}

// A server that does not prove that it knows the password, or refuses, or does not do
// SASL, ends the client; one that hangs up does not.
func TestSASLEnds(t *testing.T) {
	token := func(text string) func() *jute.SASLToken {
		return func() *jute.SASLToken { return &jute.SASLToken{Token: []byte(text)} }
	}
	for name, p := range map[string]saslPeer{
		"no SASL":         {challenge: func() *jute.SASLToken { return &jute.SASLToken{} }},
		"empty challenge": {challenge: token("")},
		"odd challenge":   {challenge: token("realm=x,\x00")},
		"long challenge":  {challenge: token(`nonce="` + strings.Repeat("n", 3000) + `",algorithm=md5-sess`)},
		"another proof": {proof: func([]byte) *jute.SASLToken {
			return &jute.SASLToken{Token: []byte("rspauth=" + strings.Repeat("0", 32))}
		}},
		"cut proof":       {proof: func(b []byte) *jute.SASLToken { return &jute.SASLToken{Token: b[:len(b)-1]} }},
		"no proof":        {proof: func([]byte) *jute.SASLToken { return &jute.SASLToken{} }},
		"refused":         {code: jute.CodeAuthFailed},
		"refused, wanted": {code: jute.CodeSessionClosedSASL},
	} {
		inBubble(t, func(t *testing.T, f *fakeServers) {
			f.asked = true
			err := async(func() error {
				_, err := Connect(t.Context(), ClientConfig{Network: f, Servers: []string{"one:2181"}, SASL: bobsLogin})
				return err
			})
			s := f.accept()
			p.play(s)
			got := err()
			require.ErrorIs(t, got, ErrAuthFailed, name)
			require.NotContains(t, got.Error(), "secret", name)
			require.Equal(t, 1, f.dials(), name)
		})
	}
	inBubble(t, func(t *testing.T, f *fakeServers) {
		f.asked = true
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		connected := async(func() *Client {
			c, err := Connect(ctx, ClientConfig{Network: f, Servers: []string{"one:2181"}, SASL: bobsLogin})
			if err != nil {
				t.Error(err)
			}
			return c
		})
		s := f.accept()
		require.NoError(t, s.Close())
		s = f.accept()
		s.replyTo(s.expect(jute.OpSASL), 0) // a reply without a body
		require.Nil(t, s.frame())
		s = f.accept()
		q := s.expect(jute.OpSASL)
		s.send(fakeReply(q.Xid+1, 0, jute.CodeOK, &jute.SASLToken{Token: digestmd5.Challenge("n")}))
		require.Nil(t, s.frame())
		s = f.accept()
		saslPeer{}.play(s)
		s.knowsAll()
		closeWith(connected(), s)
	})
}
