//go:build integration

package server_test

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/packet"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

var verbose = flag.Bool("mqtt.log", false, "print what the gateways log")

// sessionTimeout is that of the gateways in ZooKeeper.
const sessionTimeout = 3 * time.Second

// stage is a cluster in a bubble.
type stage struct {
	*testing.T
	ctx            context.Context
	cluster        *mqtest.Cluster
	kafka          *mq.Client
	seeds, servers []string
}

func withStage(t *testing.T, nodes int, fn func(s *stage)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: nodes, Servers: nodes, Logger: slog.New(slog.DiscardHandler)})
		fn(&stage{t, ctx, c, c.Connect(), c.Addrs(), c.Ensemble().Addrs()})
	})
}

// gateway is a gateway on a host of its own.
type gateway struct {
	*mqtt.Gateway
	s    *stage
	host string
}

// start starts a gateway on the host gw-N.
func (s *stage) start(n int, cfg mqtt.Config) *gateway {
	host := fmt.Sprint("gw-", n)
	network := s.cluster.Network.Host(host)
	cfg.Address, cfg.Network = host+":1883", network
	cfg.Kafka = mq.ClientConfig{Seeds: s.seeds, Network: network, Logger: slog.New(slog.DiscardHandler)}
	cfg.Zookeeper.Servers, cfg.Zookeeper.Network, cfg.Zookeeper.SessionTimeout = s.servers, network, sessionTimeout
	if *verbose {
		cfg.Logger = slog.New(slog.NewTextHandler(s.Output(), nil)).With("host", host)
	}
	g, err := mqtt.Start(s.ctx, cfg)
	require.NoError(s, err)
	s.Cleanup(func() { require.NoError(s, g.Close()) })
	return &gateway{g, s, host}
}

// kill ends the gateway without a word to the cluster.
func (g *gateway) kill() {
	hosts := clusterHosts(len(g.s.cluster.IDs()))
	g.s.cluster.Network.Isolate(g.host, hosts...)
	require.NoError(g.s, g.Close())
	for _, host := range hosts {
		g.s.cluster.Network.Reset(g.host, host)
		g.s.cluster.Network.Join(g.host, host)
	}
}

func clusterHosts(nodes int) (hosts []string) {
	for id := 1; id <= nodes; id++ {
		hosts = append(hosts, fmt.Sprint("mq-", id), fmt.Sprint("zk-", id))
	}
	return hosts
}

func (g *gateway) metric(name string) int {
	w := httptest.NewRecorder()
	g.MetricsHandler().ServeHTTP(w, nil)
	_, rest, found := strings.Cut(w.Body.String(), "\nvivarium_mqtt_"+name+" ")
	require.True(g.s, found, name)
	value, _, _ := strings.Cut(rest, "\n")
	n, err := strconv.Atoi(value)
	require.NoError(g.s, err)
	return n
}

// eventually waits for a condition, two minutes at most.
func (s *stage) eventually(what string, holds func() bool) {
	s.Helper()
	testwait.Within(s, 2*time.Minute, what, holds) // a gateway tidies up only every 30 s
}

func (s *stage) zookeeper() *zk.Client {
	client, err := s.cluster.Ensemble().Connect(s.ctx)
	require.NoError(s, err)
	s.Cleanup(func() { _ = client.Close() })
	return client
}

func (s *stage) awaitZnodes(dir string, n int) {
	s.Helper()
	client := s.zookeeper()
	s.eventually(fmt.Sprintf("%s has %d children", dir, n), func() bool {
		names, _, err := client.Children(s.ctx, dir)
		return err == nil && len(names) == n
	})
}

// client is a connection on which a test sends and expects single packets.
type client struct {
	s      *stage
	conn   net.Conn
	reader packet.Reader
	ack    *packet.Connack
	lastID uint16
}

// clean and durable return the CONNECT of a session that ends with its connection, and of one that lasts an hour.
func clean(id string) *packet.Connect {
	return &packet.Connect{Version: packet.V5, ClientID: id, CleanStart: true}
}

func durable(id string) *packet.Connect {
	return &packet.Connect{Version: packet.V5, ClientID: id, Properties: packet.Properties{SessionExpiry: packet.Some[uint32](3600)}}
}

func (s *stage) over(conn net.Conn, version packet.Version) *client {
	s.Cleanup(func() { _ = conn.Close() })
	return &client{s: s, conn: conn, reader: packet.Reader{Source: conn, Version: version, FromServer: true}}
}

func (g *gateway) dial(version packet.Version) *client {
	conn, err := g.s.cluster.Network.DialContext(g.s.ctx, "tcp", g.Addr())
	require.NoError(g.s, err)
	return g.s.over(conn, version)
}

// try connects, and leaves the CONNACK to the caller.
func (g *gateway) try(p *packet.Connect) *client {
	g.s.Helper()
	c := g.dial(p.Version)
	c.send(p)
	c.ack = expect[*packet.Connack](c)
	return c
}

func (g *gateway) connect(p *packet.Connect) *client {
	g.s.Helper()
	c := g.try(p)
	require.Equal(g.s, packet.Success, c.ack.Code, c.ack.Properties.ReasonString)
	return c
}

func (c *client) send(p packet.Packet) {
	c.s.Helper()
	_, err := c.conn.Write(packet.Append(nil, c.reader.Version, p))
	require.NoError(c.s, err)
}

func (c *client) read(timeout time.Duration) (packet.Packet, error) {
	require.NoError(c.s, c.conn.SetReadDeadline(time.Now().Add(timeout)))
	return c.reader.Read()
}

func expect[P packet.Packet](c *client) P {
	c.s.Helper()
	p, err := c.read(time.Minute)
	require.NoError(c.s, err)
	var want P
	require.IsType(c.s, want, p, "%+v", p)
	return p.(P)
}

// quiet checks that nothing comes for a while.
func (c *client) quiet(d time.Duration) {
	c.s.Helper()
	p, err := c.read(d)
	require.ErrorIs(c.s, err, os.ErrDeadlineExceeded, "%+v", p)
}

// closed checks that the gateway ends the connection, in version 5 with the given code.
func (c *client) closed(code packet.ReasonCode) {
	c.s.Helper()
	if c.reader.Version == packet.V5 {
		require.Equal(c.s, code, expect[*packet.Disconnect](c).Code)
	}
	_, err := c.read(time.Minute)
	require.ErrorIs(c.s, err, io.EOF)
}

func (c *client) disconnect() {
	c.s.Helper()
	c.send(&packet.Disconnect{})
	_, err := c.read(time.Minute)
	require.ErrorIs(c.s, err, io.EOF)
}

func (c *client) subscribeWith(p *packet.Subscribe) []packet.ReasonCode {
	c.s.Helper()
	p.ID = 1
	c.send(p)
	return expect[*packet.Suback](c).Codes
}

func (c *client) subscribe(filter string, qos byte) packet.ReasonCode {
	c.s.Helper()
	return c.subscribeWith(&packet.Subscribe{Subscriptions: []packet.Subscription{{Filter: filter, QoS: qos}}})[0]
}

// subscribeMany subscribes to n filters, each made of a format and its number, and returns how many were granted.
func (c *client) subscribeMany(format string, n int, qos byte) int {
	c.s.Helper()
	p := &packet.Subscribe{}
	for i := range n {
		p.Subscriptions = append(p.Subscriptions, packet.Subscription{Filter: fmt.Sprintf(format, i), QoS: qos})
	}
	return len(slices.DeleteFunc(c.subscribeWith(p), packet.ReasonCode.Failed))
}

// publishWith publishes, goes through the acknowledgements, and returns the code of the first.
func (c *client) publishWith(p *packet.Publish) packet.ReasonCode {
	c.s.Helper()
	c.lastID++
	p.ID = c.lastID
	c.send(p)
	switch p.QoS {
	case 0:
		return packet.Success
	case 1:
		return expect[*packet.Puback](c).Code
	}
	code := expect[*packet.Pubrec](c).Code
	if !code.Failed() {
		c.send(&packet.Pubrel{ID: p.ID})
		require.Equal(c.s, packet.Success, expect[*packet.Pubcomp](c).Code)
	}
	return code
}

func (c *client) publish(topic, payload string, qos byte) {
	c.s.Helper()
	require.Equal(c.s, packet.Success, c.publishWith(&packet.Publish{Topic: topic, Payload: []byte(payload), QoS: qos}))
}

// receive expects a message, and acknowledges it.
func (c *client) receive(topic, payload string) *packet.Publish {
	c.s.Helper()
	p := expect[*packet.Publish](c)
	require.Equal(c.s, topic+" "+payload, p.Topic+" "+string(p.Payload))
	switch p.QoS {
	case 1:
		c.send(&packet.Puback{ID: p.ID})
	case 2:
		c.send(&packet.Pubrec{ID: p.ID})
		expect[*packet.Pubrel](c)
		c.send(&packet.Pubcomp{ID: p.ID})
	}
	return p
}
