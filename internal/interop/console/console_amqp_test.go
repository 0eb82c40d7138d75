package console

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

func (s *consoleStage) testAMQP(t *testing.T) {
	s.visit("amqp", "")
	s.sees("main", "No gateway for AMQP")
	gateway, err := amqp.Start(t.Context(), amqp.Config{Cluster: s.cluster, Address: "127.0.0.1:0"})
	require.NoError(t, err)
	defer gateway.Close()
	s.press("1")
	s.sees("nav a[aria-current]", "Topics")
	s.use("nav a", "AMQP")
	require.Eventually(t, func() bool { return gateway.Health() == nil }, browserPatience, 10*time.Millisecond)
	conn, err := net.Dial("tcp", gateway.Addr())
	require.NoError(t, err)
	client := testamqp.Connect(t, conn, "user"+markup, "secret")
	client.Do(&frame.ExchangeDeclare{Exchange: "exchange" + markup, Type: "topic"}, frame.ExchangeDeclareOK)
	client.Declare("queue" + markup)
	client.Do(&frame.QueueBind{Queue: "queue" + markup, Exchange: "exchange" + markup, Key: "key" + markup}, frame.QueueBindOK)
	s.sees("[aria-label='Connections']", "1 connection", "user"+markup, "AMQP")
	s.sees("[aria-label='Queues'] a", "queue"+markup)
	s.sees("[aria-label='Exchanges']", "exchange"+markup, "amq.topic", "(default)")
	s.sees("[aria-label='Bindings']", "1 binding", "key"+markup)
	s.sound()
	s.press("/")
	s.write(`KEY"`)
	s.until(`all('tbody').length === 1`)
}
