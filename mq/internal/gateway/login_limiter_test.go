//go:build integration

package gateway

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestOnlySilentConnectionsAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &loginLimiter{limits: NewLimitLog("MQTT", slog.New(slog.DiscardHandler)), places: make(chan struct{}, 2)}
		enter := func() *PendingConn {
			c, _ := net.Pipe()
			pending := l.enter(t.Context(), c)
			require.NotNil(t, pending)
			context.AfterFunc(pending.Context, pending.Leave)
			return pending
		}
		loggingIn, silent := enter(), enter()
		loggingIn.LoginReceived()

		enter()
		synctest.Wait()
		require.False(t, silent.Finish())
		require.True(t, loggingIn.Finish())
	})
}
