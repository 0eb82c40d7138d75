package zk

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// The connection's times are set back, as a process finds them that wakes from a pause before keepAlive has run.
func TestOnlineContextReadsTheClock(t *testing.T) {
	for name, pause := range map[string]func(*clientConn){
		"silence": func(cn *clientConn) { cn.lastRead.Add(-int64(cn.silenceMax())) },
		"a response has waited in the socket": func(cn *clientConn) {
			cn.lastRead.Add(-int64(cn.silenceMax()))
			cn.recordRead()
		},
		"an old lease": func(cn *clientConn) {
			cn.lease.enabled = true
			cn.openedAt = cn.openedAt.Add(-cn.silenceMax())
			cn.recordRead()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fakeServers) {
				c, _ := f.connect(ClientConfig{})
				defer c.Abandon()
				synctest.Wait()
				f.refuse(errors.New("refused"))
				online := c.WhileConnected()
				require.NoError(t, online.Err())

				pause(online.(*onlineContext).cn)
				require.Error(t, online.Err())
				synctest.Wait()
				require.Equal(t, StateConnecting, c.State())
			})
		})
	}
}
