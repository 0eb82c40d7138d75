package console

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

func (s *consoleStage) testMQTT(t *testing.T) {
	s.until(`all('nav a').map(e => e.innerText).join(' ') === 'Topics Queues Groups Brokers Ensemble Znodes'`)
	s.visit("mqtt", "")
	s.sees("main", "No MQTT gateway")
	gateway, err := mqtt.Start(t.Context(), mqtt.Config{Cluster: s.cluster, Address: "127.0.0.1:0"})
	require.NoError(t, err)
	defer gateway.Close()
	s.press("1")
	s.sees("nav a[aria-current]", "Topics")
	s.sees("nav a", "MQTT")
	require.Empty(t, s.eval(`all('nav a', 'AMQP').length`))
	s.press("7")
	s.sees("[aria-label='Connected clients']", "0 clients")
	require.Eventually(t, func() bool { return gateway.Health() == nil }, browserPatience, 10*time.Millisecond)
	for _, id := range []string{"id/" + markup, "plain"} {
		conn, err := net.Dial("tcp", gateway.Addr())
		require.NoError(t, err)
		require.Zero(t, testmqtt.Connect(t, conn, id, "user"+markup, "").Connack.Code)
	}
	s.sees("tr", "id/"+markup, "user"+markup, "127.0.0.1:")
	s.sees("[aria-label='Connected clients']", "2 clients")
	s.sound()
	s.press("/")
	s.write("<IMG")
	s.until(`all('tbody').length === 1 && all('tbody', 'plain').length === 0`)

	conn, err := net.Dial("tcp", gateway.Addr())
	require.NoError(t, err)
	testmqtt.Connect(t, conn, "gone/"+markup, "", "").Disconnect()
	s.visit("stored", "")
	s.sees("tr", "gone/"+markup, "Delete")
	s.sound()
	s.until(`(all('tbody button', 'Delete')[0].click(), true)`)
	s.sees("[aria-label='Stored sessions']", "Deleted 1 session.", "2 sessions")
}
