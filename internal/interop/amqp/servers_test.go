package amqp_test

import (
	"testing"
	"time"

	amqp091 "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// patience bounds each wait for a server.
const patience = 30 * time.Second

// startRabbitMQ returns the address of the reference.
func startRabbitMQ(t *testing.T) string { return harness.StartRabbitMQ(t, false).AMQP }

// onBoth runs a test on RabbitMQ and on the gateway.
func onBoth(t *testing.T, test func(t *testing.T, addr string)) {
	t.Run("RabbitMQ", func(t *testing.T) { test(t, startRabbitMQ(t)) })
	t.Run("gateway", func(t *testing.T) { test(t, startGateway(t)) })
}

func url(addr string) string { return "amqp://guest:guest@" + addr + "/" }

// dial connects until the test ends. The client has no deadline for a request, so a watchdog closes a connection that
// is older than any test should get.
func dial(t *testing.T, url string) *amqp091.Connection {
	t.Helper()
	conn, err := amqp091.DialConfig(url, amqp091.Config{Heartbeat: patience, Dial: amqp091.DefaultDial(patience)})
	require.NoError(t, err)
	watchdog := time.AfterFunc(10*patience, func() { conn.CloseDeadline(time.Now()) })
	t.Cleanup(func() {
		watchdog.Stop()
		conn.CloseDeadline(time.Now().Add(patience))
	})
	return conn
}

// receive waits for a value.
func receive[T any](t *testing.T, from <-chan T) (v T) {
	t.Helper()
	select {
	case v, ok := <-from:
		require.True(t, ok, "the channel has been closed")
		return v
	case <-time.After(patience):
		t.Fatalf("no %T within %v", v, patience)
		return v
	}
}
