package backup_test

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	amqpframe "github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestBackupHasTheDelayedMessagesOfAMQP(t *testing.T) {
	const definitions = `{
		"exchanges": [{"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}}],
		"queues": [{"name": "q"}],
		"bindings": [{"source": "later", "destination": "q", "destination_type": "queue"}]
	}`
	synctest.Test(t, func(t *testing.T) {
		connect := func(c *mqtest.Cluster, cfg amqp.Config) *testamqp.Client {
			return testamqp.Connect(t, must(c.Dial("tcp", c.AMQP(cfg).Addr()))(t), "guest", "guest")
		}
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		client := connect(c, amqp.Config{Definitions: []byte(definitions)})
		body := strings.Repeat("x", 3<<20)
		properties := amqpfield.Properties{Headers: amqpfield.Table{{Name: "x-delay", Value: amqpfield.Int(10_000)}}}
		client.SendMessage(&amqpframe.Publish{Exchange: "later"}, properties.Append(nil), body)
		client.Close()

		var stream bytes.Buffer
		must(backup.Write(t.Context(), c.Connect(), &stream, backup.Config{}))(t)
		client = connect(restored(t, stream.Bytes()), amqp.Config{})
		require.Zero(t, client.Declare("q"))
		client.Consume("q")
		require.Len(t, client.Receive(), len(body))
	})
}
