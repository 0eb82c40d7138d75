package zk

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// loseConnectionAfterZxid connects a client, lets it see a zxid, and hangs up on it. respond then gets each connection
// until the client ends, and the connection is closed when respond returns.
func (f *fakeServers) loseConnectionAfterZxid(respond func(*fakeConn)) *Client {
	c, s := f.connect(ClientConfig{Servers: []string{"a:2181", "b:2181", "c:2181"}})
	go func() { s.replyTo(s.expect(jute.OpExists), 500, &jute.Stat{}) }()
	_, err := c.Exists(f.t.Context(), "/")
	require.NoError(f.t, err)
	s.Close()

	go func() {
		for {
			select {
			case s := <-f.arrived:
				d := jute.NewReader(s.frame())
				s.hello.Decode(&d)
				respond(s)
				s.Close()
			case <-c.Done():
				return
			}
		}
	}()
	return c
}

func (s *fakeConn) respondWithTimeout(timeout time.Duration) {
	resp := jute.ConnectResponse{Timeout: int32(timeout.Milliseconds()), SessionID: fakeSession, Password: fakePassword}
	s.send(resp.Append(nil))
}

// The servers behave like Apache's: they hang up on a client that is ahead of them. One also has no quorum.
func TestSessionExpiresOnAnEnsembleThatWentBack(t *testing.T) {
	for name, backupHasSession := range map[string]bool{"emptied": false, "restored": true} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fakeServers) {
				began := time.Now()
				expiresAt, within := began, fakeTimeout
				if backupHasSession {
					expiresAt, within = began.Add(2*fakeTimeout), 3*fakeTimeout
				}
				c := f.loseConnectionAfterZxid(func(s *fakeConn) {
					if s.hello.LastZxidSeen > 0 || s.address == "a:2181" {
						return
					}
					if time.Now().After(expiresAt) {
						s.respondWithTimeout(0)
						return
					}
					expiresAt = time.Now().Add(fakeTimeout)
					s.respondWithTimeout(fakeTimeout)
					if s.frame() != nil {
						t.Error("the client uses a server that is behind it")
					}
				})
				defer c.Abandon()

				testwait.Sleep(within + 3*pauseMax)
				require.ErrorIs(t, c.Err(), ErrSessionExpired)
			})
		})
	}
}

func TestSessionSurvivesServersThatOnlyHangUp(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		var probes atomic.Int64
		c := f.loseConnectionAfterZxid(func(s *fakeConn) {
			if s.hello.LastZxidSeen == 0 {
				probes.Add(1)
			}
		})
		defer c.Abandon()

		testwait.Sleep(fakeTimeout)
		require.Zero(t, probes.Load(), "an election causes no probe")
		testwait.Sleep(20 * fakeTimeout)
		require.Equal(t, StateConnecting, c.State())
		require.InDelta(t, 3*19, probes.Load(), 3, "each server is probed once in a session timeout")
	})
}
