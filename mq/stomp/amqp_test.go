package stomp_test

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	amqpframe "github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

func (s *stage) amqpClient() *testamqp.Client {
	g, err := amqp.Start(s.ctx, amqp.Config{Cluster: s.cluster.Cluster})
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, g.Close()) })
	near, far := net.Pipe()
	go g.ServeConn(far)
	return testamqp.Connect(s.T, near, "guest", "guest")
}

func TestHeadersAreThePropertiesOfAMQP(t *testing.T) {
	withGateway(t, func(g *gateway) {
		a, c := g.s.amqpClient(), g.connect()
		a.Declare("out")
		a.Consume("out")
		c.do("SEND|destination:/queue/out|content-type:a/b|content-encoding:|persistent:true|priority:0|correlation-id:c|reply-to:r|" +
			"expiration:60000|amqp-message-id:m|timestamp:7|type:t|user-id:guest|app-id:a|k:1|k:2||body")
		got := a.Next()
		require.Equal(g.s, "body", got.Body)
		p, err := amqpfield.DecodeProperties(got.Properties)
		require.NoError(g.s, err)
		require.Equal(g.s, amqpfield.Properties{
			ContentType: "a/b", DeliveryMode: 2, CorrelationID: "c", ReplyTo: "r", Expiration: "60000", MessageID: "m", Timestamp: 7,
			Type: "t", UserID: "guest", AppID: "a", Zero: amqpfield.HasContentEncoding | amqpfield.HasPriority,
			Headers: amqpfield.Table{{Name: "receipt", Value: amqpfield.String("done")}, {Name: "k", Value: amqpfield.String("1")}},
		}, p)

		c.do("SUBSCRIBE|id:1|destination:/queue/in||")
		p.UserID, p.Headers = "", amqpfield.Table{
			{Name: "n", Value: amqpfield.Int32(-3)},
			{Name: "list", Value: amqpfield.Array(amqpfield.Bool(true), amqpfield.String("x"))},
			{Name: "nul", Value: amqpfield.String("\x00")},
			{Name: "user-id", Value: amqpfield.String("admin")},
			{Name: "subscription", Value: amqpfield.String("2")},
			{Name: "content-length", Value: amqpfield.Int(1)},
		}
		a.SendMessage(&amqpframe.Publish{Key: "in"}, p.Append(nil), "back")
		f := c.expect("MESSAGE", "subscription:1", "destination:/queue/in")
		require.Equal(g.s, "back", string(f.Body))
		var want frame.Frame
		for _, h := range [][2]string{
			{"redelivered", "false"},
			{"content-type", "a/b"},
			{"content-encoding", ""},
			{"correlation-id", "c"},
			{"reply-to", "/reply-queue/r"},
			{"expiration", "60000"},
			{"amqp-message-id", "m"},
			{"type", "t"},
			{"app-id", "a"},
			{"persistent", "true"},
			{"priority", "0"},
			{"timestamp", "7"},
			{"n", "-3"},
			{"list", `[true,"x"]`},
		} {
			want.Add(h[0], h[1])
		}
		require.Equal(g.s, want.Headers, f.Headers[3:])
	})
}
