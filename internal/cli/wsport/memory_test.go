//go:build !race

package wsport

import (
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testheap"
)

// Gateways charge their budgets 64 KiB for each WebSocket. The race detector would enlarge the stacks.
func TestWebSocketTakesNoMoreThanGatewaysCount(t *testing.T) {
	const clients = 200
	const request = "GET / HTTP/1.1\r\nHost: gateway\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" +
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
	const oneByteMessage = "\x82\x81\x00\x00\x00\x00x"

	synctest.Test(t, func(t *testing.T) {
		network, _ := serve(t, MQTT, func(conn net.Conn) { _, _ = io.CopyBuffer(conn, conn, make([]byte, 1)) })
		before := testheap.Live()
		for range clients {
			conn, err := network.DialContext(t.Context(), "tcp", "gateway:80")
			require.NoError(t, err)
			defer conn.Close()

			for _, data := range []string{request, oneByteMessage} {
				_, err = io.WriteString(conn, data)
				require.NoError(t, err)
				_, err = conn.Read(make([]byte, 1024))
				require.NoError(t, err)
			}
		}
		each := (testheap.Live() - before) / clients
		t.Logf("a WebSocket takes %d bytes", each)
		require.Less(t, each, 64<<10)
	})
}
