package stomp_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/stomp"
	"github.com/vivarium-go/vivarium/mq/stomp/internal/frame"
)

// stage is a cluster in a bubble.
type stage struct {
	*testing.T
	ctx     context.Context
	cluster *mqtest.Cluster
}

func withStage(t *testing.T, nodes int, fn func(s *stage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		fn(&stage{t, ctx, mqtest.Start(t, mq.ClusterConfig{Brokers: nodes, Servers: nodes, Logger: slog.New(slog.DiscardHandler)})})
	})
}

// withGateway runs fn with one broker and one gateway.
func withGateway(t *testing.T, fn func(g *gateway)) {
	withStage(t, 1, func(s *stage) { fn(s.start(1, stomp.Config{})) })
}

// gateway is a gateway on a host of its own.
type gateway struct {
	*stomp.Gateway
	s    *stage
	host string
}

func (s *stage) start(n int, cfg stomp.Config) *gateway {
	host := fmt.Sprint("gw-", n)
	network := s.cluster.Network.Host(host)
	cfg.Address, cfg.Network = host+":61613", network
	cfg.Kafka = mq.ClientConfig{Seeds: s.cluster.Addrs(), Network: network, Logger: slog.New(slog.DiscardHandler)}
	cfg.Zookeeper.Servers, cfg.Zookeeper.Network, cfg.Zookeeper.SessionTimeout = s.cluster.Ensemble().Addrs(), network, 6*time.Second
	g, err := stomp.Start(s.ctx, cfg)
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, g.Close()) })
	return &gateway{g, s, host}
}

// client is a connection on which a test sends and expects single frames.
type client struct {
	s      *stage
	conn   net.Conn
	reader frame.Reader
}

func (s *stage) over(conn net.Conn) *client {
	s.Cleanup(func() { _ = conn.Close() })
	return &client{s, conn, frame.Reader{Source: bufio.NewReader(conn), Version: frame.V12, BodyBytesMax: 1 << 30}}
}

func (g *gateway) dial() *client {
	conn, err := g.s.cluster.Network.DialContext(g.s.ctx, "tcp", g.Addr())
	require.NoError(g.s, err)
	return g.s.over(conn)
}

// connect logs in with version 1.2.
func (g *gateway) connect() *client {
	g.s.Helper()
	c := g.dial()
	c.send("CONNECT|accept-version:1.2||")
	c.expect("CONNECTED", "version:1.2")
	return c
}

// send sends frames in one write. They have | for LF, and no NUL.
func (c *client) send(frames ...string) {
	c.s.Helper()
	require.NoError(c.s, c.conn.SetWriteDeadline(time.Now().Add(time.Minute)))
	_, err := io.WriteString(c.conn, strings.ReplaceAll(strings.Join(frames, "\x00"), "|", "\n")+"\x00")
	require.NoError(c.s, err)
}

// do sends a frame, and expects its receipt next.
func (c *client) do(f string) {
	c.s.Helper()
	c.send(strings.Replace(f, "|", "|receipt:done|", 1))
	c.expect("RECEIPT", "receipt-id:done")
}

func (c *client) read(timeout time.Duration) (*frame.Frame, error) {
	_ = c.conn.SetReadDeadline(time.Now().Add(timeout)) // a closed pipe refuses, and then does not block
	return c.reader.Read()
}

// expect returns the next frame, which must have the command and at least the headers.
func (c *client) expect(command string, headers ...string) *frame.Frame {
	c.s.Helper()
	f, err := c.read(3 * time.Minute)
	require.NoError(c.s, err)
	require.Equal(c.s, command, f.Command, "%v %.300s", f.Headers, f.Body)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ":")
		require.Contains(c.s, f.Headers, frame.Header{Name: name, Value: value}, "%.300s", f.Body)
	}
	return f
}

// message expects a MESSAGE, and returns the end of an ACK or a NACK for it.
func (c *client) message(body string, headers ...string) (id string) {
	c.s.Helper()
	f := c.expect("MESSAGE", headers...)
	require.Equal(c.s, body, string(f.Body))
	id, _ = f.Get("ack")
	return "|id:" + id + "||"
}

// quiet checks that nothing comes for a while.
func (c *client) quiet() {
	c.s.Helper()
	f, err := c.read(2 * time.Second)
	require.ErrorIs(c.s, err, os.ErrDeadlineExceeded, "%+v", f)
}

// fails expects an ERROR and the end of the connection, and returns the error's body.
func (c *client) fails(summary string) string {
	c.s.Helper()
	f := c.expect("ERROR", "message:"+summary)
	c.closed()
	return string(f.Body)
}

func (c *client) closed() {
	c.s.Helper()
	f, err := c.read(time.Minute)
	require.ErrorIs(c.s, err, io.EOF, "%+v", f)
}

func (c *client) disconnect() {
	c.s.Helper()
	c.do("DISCONNECT||")
	c.closed()
}

// fill sends one message for each letter.
func (g *gateway) fill(destination, letters string) {
	g.s.Helper()
	c := g.connect()
	for _, letter := range letters {
		c.send(fmt.Sprintf("SEND|destination:%s||%c", destination, letter))
	}
	c.disconnect()
}

// holds checks that a queue has these messages and no others, and takes them.
func (g *gateway) holds(queue, letters string) {
	g.s.Helper()
	c := g.connect()
	c.do("SUBSCRIBE|id:1|destination:/amq/queue/" + queue + "||")
	for _, letter := range letters {
		c.message(string(letter))
	}
	c.quiet()
	c.disconnect()
}
