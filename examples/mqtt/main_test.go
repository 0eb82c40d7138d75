package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/stretchr/testify/require"
)

const patience = time.Minute

func await(t *testing.T, token paho.Token) {
	t.Helper()
	require.True(t, token.WaitTimeout(patience), "no response")
	require.NoError(t, token.Error())
}

// Paho's client, whose WebSocket is another library's, publishes and subscribes over both kinds of connection.
func TestDevices(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), 2*patience)
	dir := t.TempDir()
	printed, out := io.Pipe()
	go func() { _ = out.CloseWithError(run(ctx, dir, "127.0.0.1:0", "127.0.0.1:0", out)) }()
	defer func() { stop(); _, _ = io.Copy(io.Discard, printed) }()
	lines := bufio.NewScanner(printed)
	require.True(t, lines.Scan(), lines.Err())
	urls := strings.Fields(lines.Text())

	received := make(chan string, 8)
	var devices []paho.Client
	for _, url := range urls {
		device := paho.NewClient(paho.NewClientOptions().AddBroker(url).SetAutoReconnect(false).SetKeepAlive(10 * patience))
		await(t, device.Connect())
		defer device.Disconnect(0)
		await(t, device.Subscribe("rooms/+/fan", 1, func(_ paho.Client, m paho.Message) { received <- m.Topic() + " " + string(m.Payload()) }))
		devices = append(devices, device)
	}
	everybodyGets := func(want string) {
		for range devices {
			select {
			case got := <-received:
				require.True(t, got == want, "got %.40q", got)
			case <-ctx.Done():
				t.Fatalf("a device lacks %.40q", want)
			}
		}
	}
	for _, device := range devices {
		await(t, device.Publish("rooms/attic/temperature", 2, false, "31"))
		everybodyGets("rooms/attic/fan on")
	}
	large := strings.Repeat("x", 200_000) // more than the WebSocket library reads by default
	await(t, devices[1].Publish("rooms/hall/fan", 1, false, large))
	everybodyGets("rooms/hall/fan " + large)

	_, response, err := websocket.Dial(ctx, urls[1], &websocket.DialOptions{HTTPHeader: http.Header{"Origin": {"https://example.org"}}})
	require.Error(t, err)
	require.Equal(t, http.StatusForbidden, response.StatusCode)

	stop()
	require.False(t, lines.Scan())
	require.NoError(t, lines.Err(), "the result of run")
	db, err := openDatabase(t.Context(), filepath.Join(dir, "rooms.db"))
	require.NoError(t, err)
	defer db.Close()
	var stored string
	require.NoError(t, db.QueryRow("SELECT group_concat(room || ' ' || degrees) FROM readings").Scan(&stored))
	require.Equal(t, "rooms/attic 31.0,rooms/attic 31.0", stored)
}
