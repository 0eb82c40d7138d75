package amqp_test

import (
	"bytes"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
)

// The benchmarks show the gateway's own cost: they run over TCP, on one broker in memory. internal/bench compares it
// with RabbitMQ.

// benchClient is a client that skips what it need not decode.
type benchClient struct {
	*testamqp.Client
	b      *testing.B
	reader frame.Reader
}

func newBenchClient(b *testing.B) *benchClient {
	cluster, err := mq.StartCluster(b.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1})
	require.NoError(b, err)
	b.Cleanup(func() { _ = cluster.Close() })
	g, err := amqp.Start(b.Context(), amqp.Config{Cluster: cluster, Address: "127.0.0.1:0"})
	require.NoError(b, err)
	b.Cleanup(func() { _ = g.Close() })
	conn, err := net.Dial("tcp", g.Addr())
	require.NoError(b, err)
	c := &benchClient{testamqp.Connect(b, conn, "guest", "guest"), b, frame.Reader{Source: conn, SizeMax: 128 << 10}}
	c.Declare("q")
	c.Do(&frame.ConfirmSelect{}, frame.ConfirmSelectOK)
	b.ReportAllocs()
	return c
}

// nextTag returns the tag of the next confirm or delivery.
func (c *benchClient) nextTag() int {
	for {
		f, err := c.reader.Read()
		if err != nil {
			c.b.Fatal(err)
		}
		if f.Type != frame.TypeMethod {
			continue
		}
		switch m, err := c.reader.Method(f); m := m.(type) {
		case *frame.Ack:
			return int(m.Tag)
		case *frame.Deliver:
			return int(m.Tag)
		default:
			c.b.Fatalf("got %+v, %v", m, err)
		}
	}
}

// publish publishes b.N messages of 100 bytes, of which at most window await their confirms.
func (c *benchClient) publish(window int) {
	one := publication("q", strings.Repeat("x", 100))
	many := bytes.Repeat(one, window)
	for sent, confirmed := 0, 0; confirmed < c.b.N; confirmed = c.nextTag() {
		n := min(confirmed+window, c.b.N) - sent
		c.Write(many[:n*len(one)])
		sent += n
	}
}

func BenchmarkPublish(b *testing.B) {
	c := newBenchClient(b)
	b.ResetTimer()
	c.publish(1000)
}

func BenchmarkPublishAndWait(b *testing.B) {
	c := newBenchClient(b)
	b.ResetTimer()
	c.publish(1)
}

func BenchmarkDeliver(b *testing.B) {
	c := newBenchClient(b)
	c.publish(1000)
	c.Do(&frame.Qos{PrefetchCount: 300}, frame.QosOK)
	b.ResetTimer()
	c.Send(&frame.Consume{Queue: "q", Consumer: "c", NoWait: true})
	var acks frame.Writer
	for i := range b.N {
		acks.Method(1, &frame.Ack{Tag: uint64(c.nextTag())})
		if i%10 == 9 {
			c.Write(acks.Swap(nil))
		}
	}
}
