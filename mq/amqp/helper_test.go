package amqp_test

import (
	"context"
	"flag"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

var verbose = flag.Bool("amqp.log", false, "print what the gateways log")

// stage is a cluster of one node and a gateway, in a bubble.
type stage struct {
	*testing.T
	*amqp.Gateway
	ctx     context.Context
	cluster *mqtest.Cluster
}

func withStage(t *testing.T, cfg amqp.Config, fn func(s *stage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s := &stage{T: t, ctx: ctx}
		s.cluster = mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler)})
		s.start(cfg)
		fn(s)
	})
}

// start starts the stage's gateway, on the host "gateway".
func (s *stage) start(cfg amqp.Config) {
	network := s.cluster.Network.Host("gateway")
	cfg.Address, cfg.Network = "gateway:0", network
	cfg.Kafka = mq.ClientConfig{Seeds: s.cluster.Addrs(), Network: network, Logger: slog.New(slog.DiscardHandler)}
	cfg.Zookeeper = zk.ClientConfig{Servers: s.cluster.Ensemble().Addrs(), Network: network, SessionTimeout: 3 * time.Second}
	if *verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(s.Output(), nil))
	}
	g, err := amqp.Start(s.ctx, cfg)
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, g.Close()) })
	s.Gateway = g
}

func (s *stage) dial() net.Conn {
	conn, err := s.cluster.Network.Host("client").DialContext(s.ctx, "tcp", s.Addr())
	require.NoError(s, err)
	return conn
}

// raw returns a client that has sent nothing, and connect one with an open channel.
func (s *stage) raw() *testamqp.Client { return testamqp.New(s, s.dial()) }

func (s *stage) connect() *testamqp.Client { return testamqp.Connect(s, s.dial(), "guest", "guest") }

func guest() *frame.StartOK { return testamqp.Plain("guest", "guest") }

// holdPublications makes the broker hold the requests that write to a queue.
func (s *stage) holdPublications(queue string) *mqtest.Injected {
	cfg, err := s.Queue(s.ctx, "/", queue)
	require.NoError(s, err)
	return s.cluster.Inject(kmsg.Produce, mqtest.Fault{Topic: cfg.Topic, Hold: true, Times: mqtest.Always})
}

func (s *stage) metric(name string) int {
	synctest.Wait()
	w := httptest.NewRecorder()
	s.MetricsHandler().ServeHTTP(w, nil)
	_, rest, found := strings.Cut(w.Body.String(), "\nvivarium_amqp_"+name+" ")
	require.True(s, found, name)
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.Atoi(value)
	require.NoError(s, err)
	return n
}

// expectEnd reads to the end of a connection, on which only heartbeats may be left. It returns their number.
func (s *stage) expectEnd(c *testamqp.Client) (heartbeats int) {
	s.Helper()
	for ; heartbeats < 100; heartbeats++ {
		f, err := c.ReadFrame()
		if err != nil {
			require.ErrorIs(s, err, io.EOF)
			return heartbeats
		}
		require.Equal(s, frame.TypeHeartbeat, f.Type, "%v", f)
	}
	s.Fatal("the connection does not end")
	return heartbeats
}

// expectClose expects connection.close with a text, responds, and expects the end.
func (s *stage) expectClose(c *testamqp.Client, code int, text string) *frame.Close {
	s.Helper()
	m := testamqp.Expect[*frame.Close](c)
	require.Contains(s, m.Text, text)
	require.EqualValues(s, code, m.Code, m.Text)
	c.Channel = 0
	c.Send(frame.CloseOK)
	s.expectEnd(c)
	return m
}

// expectConfirms reads confirms until they cover the publications up to last.
func (s *stage) expectConfirms(c *testamqp.Client, last uint64) {
	s.Helper()
	for done := uint64(0); done < last; {
		ack := testamqp.Expect[*frame.Ack](c)
		require.True(s, ack.Tag == done+1 || (ack.Multiple && ack.Tag > done), "%+v follows %d", ack, done)
		done = ack.Tag
	}
}

// wire returns the bytes of some frames.
func wire(parts ...part) []byte {
	var w frame.Writer
	for _, p := range parts {
		p(&w)
	}
	return w.Swap(nil)
}

type part func(*frame.Writer)

func method(channel uint16, m frame.Method) part {
	return func(w *frame.Writer) { w.Method(channel, m) }
}

func header(channel uint16, size int) part {
	return func(w *frame.Writer) { w.Header(channel, size, nil) }
}

func payload(t frame.Type, channel uint16, payload string) part {
	return func(w *frame.Writer) { w.Frame(frame.Frame{Type: t, Channel: channel, Payload: []byte(payload)}) }
}

// publication is a whole one on channel 1, to a queue. The body must fit into a frame.
func publication(queue, body string) []byte {
	return wire(method(1, &frame.Publish{Key: queue}), header(1, len(body)), payload(frame.TypeBody, 1, body))
}
