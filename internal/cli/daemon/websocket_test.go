//go:build integration && unix

package daemon_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/mq"
)

func TestUpWithWebSockets(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := testcert.New(dir)
	ca.Issue("gateway", "127.0.0.1")
	secure, err := mq.TLSStores{TrustStore: ca.File, KeyStore: ca.Issue("attic")}.Load()
	require.NoError(t, err)
	file := writeFile(t, dir, "mqtt.conf", "tls-cert gateway.pem\ntls-ca ca.pem\nallow attic both rooms/attic")
	p := startProcess(t, "up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-override", patientSessions,
		"-mqtt-ws", "0", "-mqtt-config", file, "-mqtt-ws-origin", "https://shop.example", "-stomp", "0", "-stomp-ws", "0", "-metrics", "0")
	addrs := p.listening(t)
	require.NotContains(t, addrs, "mqtt")

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dial := func(address string, header http.Header) (*websocket.Conn, error) {
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: secure}}
		socket, _, err := websocket.Dial(ctx, address, &websocket.DialOptions{HTTPClient: client, HTTPHeader: header})
		if err == nil {
			t.Cleanup(func() { _ = socket.CloseNow() })
		}
		return socket, err
	}

	_, err = dial("wss://"+addrs["mqtt-ws"], http.Header{"Origin": {"https://other.example"}})
	require.ErrorContains(t, err, "403")
	socket, err := dial("wss://"+addrs["mqtt-ws"], http.Header{"Origin": {"https://shop.example"}})
	require.NoError(t, err)
	device := testmqtt.Connect(t, websocket.NetConn(ctx, socket, websocket.MessageBinary), "device", "", "")
	require.Zero(t, device.Publish("rooms/attic", "31"))
	require.EqualValues(t, 0x87, device.Publish("rooms/hall", "31"), "not authorized")

	next := func() string {
		_, frame, err := socket.Read(ctx)
		require.NoError(t, err)
		return string(frame)
	}
	connect := func(header http.Header) string {
		socket, err = dial("ws://"+addrs["stomp-ws"], header)
		require.NoError(t, err)
		require.NoError(t, socket.Write(ctx, websocket.MessageText, []byte("CONNECT\n\n\x00")))
		return next()
	}
	for _, ofProxy := range []string{"Via", "X-Forwarded-Proto"} {
		require.Regexp(t, "^ERROR\n", connect(http.Header{ofProxy: {"proxy"}}))
	}
	require.Regexp(t, "^CONNECTED\n", connect(nil))

	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Contains(t, next(), "connection_forced")
	require.NoError(t, p.cmd.Wait())
}

// With -check no port is opened, whatever the address.
func TestWebSocketFlags(t *testing.T) {
	t.Parallel()
	for flags, want := range map[string]string{
		"-P-ws 8083": "0 ",
		"-P-ws 8083 -P-ws-origin http://localhost:5173": "0 ",
		"-P-ws 0.0.0.0:8083 -P-allow-insecure":          "0 ",
		"-P 1883 -P-ws 0.0.0.0:8083":                    "1 .*other machines reach",
		"-P-ws 8083 -P-ws-origin https://shop.example":  "1 .*count as other machines",
		"-P-ws 8083 -P-ws-origin *":                     "(?s)2 .*want one site",
		"-P 1883 -P-ws-origin https://shop.example":     "2 .*-ws-origin needs",
		"-P 1883 -P-ws 1883":                            "2 .*the same address",
	} {
		for _, protocol := range []string{"-mqtt", "-stomp"} {
			line := "up -check " + strings.ReplaceAll(flags, "-P", protocol)
			code, out := runCommand(t, strings.Fields(line)...)
			require.Regexp(t, "^"+want, fmt.Sprint(code, " ", out), line)
		}
	}
}
