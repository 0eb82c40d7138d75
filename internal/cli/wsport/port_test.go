package wsport

import (
	"crypto/fips140"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// gatewayFunc plays a gateway.
type gatewayFunc func(net.Conn)

func (f gatewayFunc) ServeUpgraded(conn net.Conn, _ *http.Request) { f(conn) }

func echo(conn net.Conn) { _, _ = io.Copy(conn, conn) }

// serve starts a port in memory, and returns its network and a function that opens a WebSocket.
func serve(t *testing.T, protocol *Protocol, g gatewayFunc) (*memnet.Network, func() *websocket.Conn) {
	network := memnet.New()
	l, err := network.Listen(t.Context(), "tcp", "gateway:80")
	require.NoError(t, err)
	t.Cleanup(Serve(l, Config{Protocol: protocol, Gateway: g, Logger: slog.New(slog.DiscardHandler)}).Close)

	return network, func() *websocket.Conn {
		client := &http.Client{Transport: &http.Transport{DialContext: network.DialContext}}
		socket, _, err := websocket.Dial(t.Context(), "ws://gateway/ws", &websocket.DialOptions{HTTPClient: client})
		require.NoError(t, err)
		socket.SetReadLimit(-1)
		t.Cleanup(func() { _ = socket.CloseNow() })
		return socket
	}
}

func TestEachSTOMPFrameIsOneMessage(t *testing.T) {
	message := func(body string) string {
		return fmt.Sprintf("MESSAGE\ncontent-length:%d\n\n%s\x00\n", len(body), body)
	}
	texts := []string{"CONNECTED\nversion:1.2\n\n\x00\n", "\n", message("a\x00\n\nb"), message(strings.Repeat("ü", bufferBytes))}
	frames := append(texts, message("\xff"), message(strings.Repeat("x", 2*textBytesMax)))
	synctest.Test(t, func(t *testing.T) {
		_, dial := serve(t, STOMP, func(conn net.Conn) { _, _ = io.WriteString(conn, strings.Join(frames, "")) })
		socket := dial()
		for i, want := range frames {
			kind, got, err := socket.Read(t.Context())
			require.NoError(t, err)
			require.Equal(t, want, string(got))
			require.Equal(t, i < len(texts), kind == websocket.MessageText)
		}
		_, _, err := socket.Read(t.Context())
		require.Equal(t, websocket.StatusNormalClosure, websocket.CloseStatus(err))
	})
}

func TestUpgradeUnderStrictFIPS(t *testing.T) {
	if !fips140.Enforced() { // only a new process can enter that mode
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "GODEBUG=fips140=only")
		out, err := child.CombinedOutput()
		require.NoError(t, err, string(out))
		return
	}

	// This runs in real time, from which that mode draws its entropy.
	_, dial := serve(t, MQTT, echo)
	var socket *websocket.Conn
	fips140.WithoutEnforcement(func() { socket = dial() }) // the client needs SHA-1 too
	require.NoError(t, socket.Write(t.Context(), websocket.MessageBinary, []byte("ping")))
	_, got, err := socket.Read(t.Context())
	require.NoError(t, err)
	require.Equal(t, "ping", string(got))
}

func TestSilentConnectionsMakeWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, dial := serve(t, MQTT, echo)
		works := func(socket *websocket.Conn) {
			require.NoError(t, socket.Write(t.Context(), websocket.MessageBinary, []byte("ping")))
			_, got, err := socket.Read(t.Context())
			require.NoError(t, err)
			require.Equal(t, "ping", string(got))
		}
		early, silent := dial(), dial()
		works(early)
		for range cap(newArrivals()) {
			conn, err := network.DialContext(t.Context(), "tcp", "gateway:80")
			require.NoError(t, err)
			defer conn.Close()
			synctest.Wait()
		}

		works(dial())
		_, _, err := silent.Read(t.Context())
		require.Error(t, err)
		testwait.Sleep(2 * upgradeTimeout)
		works(early)
	})
}

func TestOrigins(t *testing.T) {
	listed, err := ParseOrigin("HTTPS://Shop.example:443/")
	require.NoError(t, err)
	for _, c := range []struct {
		target, origin string
		allowed        bool
	}{
		{"http://mq:1", "", true},
		{"http://mq:1", "http://localhost:5173", true},
		{"http://mq:1", "https://shop.example", true},
		{"https://mq:1", "https://mq:1", true},
		{"http://192.0.2.1:1", "http://192.0.2.1:1", true},
		{"http://rebound.example:1", "http://rebound.example:1", false},
		{"https://mq:1", "https://mq:2", false},
		{"http://mq:1", "http://shop.example", false},
		{"http://mq:1", "https://shop.example.net", false},
		{"http://mq:1", "http://localhost.example", false},
		{"http://mq:1", "null", false},
	} {
		r := httptest.NewRequest("GET", c.target, nil)
		r.Header.Set("Origin", c.origin)
		require.Equal(t, c.allowed, allowsOrigin(r, []string{listed}), c)
	}

	for _, text := range []string{"", "*", "shop.example", "https://*.example", "https://shop.example/app", "https://a@b", "https://a,b"} {
		_, err := ParseOrigin(text)
		require.Error(t, err, text)
	}
}
