package amqp_test

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

func TestValidate(t *testing.T) {
	for want, cfg := range map[string]amqp.Config{
		"reachable from other machines": {Address: ":5672"},
		"TLS has no certificate":        {Address: "localhost:5672", TLS: &tls.Config{}},
		"Config.Name":                   {Name: "a.b"},
		"Config.ChannelsMax":            {ChannelsMax: 1 << 16},
		"Config.MessageBytesMax":        {MessageBytesMax: -1},
		"Config.Heartbeat":              {Heartbeat: 1500 * time.Millisecond},
	} {
		require.ErrorContains(t, cfg.Validate(), want)
	}
	require.NoError(t, amqp.Config{Address: ":5672", AllowInsecure: true}.Validate())
	_, err := amqp.Start(t.Context(), amqp.Config{})
	require.ErrorContains(t, err, "needs Cluster, Node or Kafka.Seeds")
}

func TestOtherProtocolsAreToldOurs(t *testing.T) {
	withStage(t, amqp.Config{}, func(s *stage) {
		for _, hello := range []string{"AMQP\x03\x01\x00\x00", "AMQP\x01\x01\x08\x00", "GET / HTTP/1.1\r\n\r\n"} {
			c := s.raw()
			c.Write([]byte(hello))
			got, err := io.ReadAll(c.Conn)
			require.NoError(s, err)
			require.Equal(s, frame.Protocol, string(got))
		}
		require.Equal(s, 3, s.metric("protocol_errors_total"))
	})
}

func TestNegotiation(t *testing.T) {
	withStage(t, amqp.Config{Heartbeat: 7 * time.Second, ChannelsMax: 9, VirtualHosts: []string{"shop"}}, func(s *stage) {
		c := s.raw()
		c.Write([]byte(frame.Protocol))
		start := testamqp.Expect[*frame.Start](c)
		properties, _, err := amqpfield.DecodeTable(start.Properties)
		require.NoError(s, err)
		require.Contains(s, properties.String(), `"publisher_confirms":true`)
		require.Contains(s, properties.String(), `"product":"RabbitMQ"`, "Celery's prefetch depends on it")
		require.Equal(s, "PLAIN AMQPLAIN ANONYMOUS", start.Mechanisms)
		login := &frame.StartOK{
			Properties: amqpfield.Table{{Name: "connection_name", Value: amqpfield.String("till")}}.Append(nil),
			Mechanism:  "AMQPLAIN",
			Response:   string(amqpfield.Table{{Name: "LOGIN", Value: amqpfield.String("ann")}, {Name: "PASSWORD", Value: amqpfield.String("x")}}.Append(nil)[4:]),
		}
		require.Equal(s, &frame.Tune{ChannelMax: 9, FrameMax: 131072, Heartbeat: 7}, testamqp.Call[*frame.Tune](c, login))
		c.Write(wire(method(0, &frame.TuneOK{ChannelMax: 2, FrameMax: 4096}), payload(frame.TypeHeartbeat, 0, "")))
		testamqp.Call[*frame.OpenOK](c, &frame.Open{VirtualHost: "shop"})
		clients := s.Clients()
		require.Len(s, clients, 1)
		require.Equal(s, []string{"till", "ann", "shop"}, []string{clients[0].Name, clients[0].User, clients[0].VirtualHost})
		c.Do(&frame.UpdateSecret{Secret: "y"}, frame.UpdateSecretOK)

		c.OpenChannel(1)
		c.OpenChannel(2)
		require.Equal(s, 2, s.metric("channels"))
		c.Write(wire(method(3, &frame.ChannelOpen{})))
		s.expectClose(c, 530, "has reached the negotiated channel_max (2)")
		require.Zero(s, s.metric("channels"))
		require.Empty(s, s.Clients())

		require.Nil(s, s.raw().Open(&frame.StartOK{Mechanism: "ANONYMOUS"}, "shop"))
		require.Equal(s, "guest", s.Clients()[0].User)
	})
}

func TestRefusedHandshakes(t *testing.T) {
	withStage(t, amqp.Config{ConnectionsMax: 1}, func(s *stage) {
		login, tuned := method(0, guest()), method(0, &frame.TuneOK{ChannelMax: 1, FrameMax: 4096})
		malformed := guest()
		malformed.Response = "guest"
		for _, c := range []struct {
			tunes bool
			parts []part
			code  int
			text  string
		}{
			{false, []part{method(0, &frame.StartOK{Mechanism: "GSSAPI"})}, 503, "unknown authentication mechanism 'GSSAPI'"},
			{false, []part{method(0, malformed)}, 403, "malformed"},
			{false, []part{method(0, &frame.StartOK{Properties: frame.Table("\x00\x00\x00\x01\x09")})}, 501, "cannot decode a table"},
			{false, []part{method(0, &frame.StartOK{Response: strings.Repeat("x", 9000)})}, 501, "frame_too_large"},
			{false, []part{tuned}, 504, "connection state starting"},
			{false, []part{method(1, &frame.ChannelOpen{})}, 505, "type 1, all octets = <<0,20,0,10,0>>"},
			{true, []part{login, method(0, &frame.TuneOK{ChannelMax: 1, FrameMax: 4095})}, 530, "frame_max = 4095 is lower"},
			{true, []part{login, method(0, &frame.TuneOK{ChannelMax: 1, FrameMax: 131073})}, 530, "frame_max = 131073 is higher"},
			{true, []part{login, method(0, &frame.TuneOK{FrameMax: 4096})}, 530, "channel_max = 0 (no limit) is higher"},
			{true, []part{login, tuned, method(0, &frame.Open{VirtualHost: "nowhere"})}, 530, "nowhere"},
		} {
			client := s.raw()
			client.Write(append([]byte(frame.Protocol), wire(c.parts...)...))
			testamqp.Expect[*frame.Start](client)
			if c.tunes {
				testamqp.Expect[*frame.Tune](client)
			}
			s.expectClose(client, c.code, c.text)
			synctest.Wait()
		}
		s.connect() // none of them has kept the only place
		refusal := s.raw().Open(guest(), "/")
		require.EqualValues(s, 530, refusal.Code)
		require.Equal(s, frame.IDOf(&frame.Open{}), refusal.Method, "an earlier refusal would look like a wrong password")
	})
}

func TestLoginMustComeInTime(t *testing.T) {
	withStage(t, amqp.Config{ConnectionsMax: 1}, func(s *stage) {
		c, began := s.raw(), time.Now()
		c.Write([]byte(frame.Protocol))
		testamqp.Expect[*frame.Start](c)
		testamqp.Call[*frame.Tune](c, guest())
		s.expectEnd(c)
		require.Equal(s, 10*time.Second, time.Since(began))
		synctest.Wait()
		s.connect()
	})
}

// foreign is a connection that claims to come from another machine.
type foreign struct{ net.Conn }

func (foreign) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

func TestEachConnectionIsJudged(t *testing.T) {
	dir := t.TempDir()
	secure, err := mq.TLSStores{KeyStore: testcert.New(dir).Issue("gateway", "gateway"), TrustStore: filepath.Join(dir, "ca.pem")}.Load()
	require.NoError(t, err)
	secure.ServerName = "gateway"
	synctest.Test(t, func(t *testing.T) {
		start := func(users *mq.SASLConfig, allowInsecure bool) *amqp.Gateway {
			cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{
				Brokers: 1, Servers: 1, Logger: slog.New(slog.DiscardHandler),
				Listen: func(int32) []mq.Listener {
					return []mq.Listener{{Address: "mq-1:9092"}, {Name: "USERS", Address: "mq-1:9093", SASL: users}}
				},
			})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, cluster.Close()) })
			g, err := amqp.Start(t.Context(), amqp.Config{Cluster: cluster, AllowInsecure: allowInsecure})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, g.Close()) })
			return g
		}
		open, careless := start(nil, false), start(nil, true)
		guarded := start(&mq.SASLConfig{SCRAMUsers: map[string]string{"ann": "secret"}}, false)
		dial := func(g *amqp.Gateway, remote, encrypted bool) *testamqp.Client {
			near, far := net.Pipe()
			if remote {
				far = foreign{far}
			}
			client := near
			t.Cleanup(func() { _ = near.Close() })
			if encrypted {
				client, far = tls.Client(near, secure), tls.Server(far, secure)
			}
			go g.ServeConn(far)
			return testamqp.New(t, client)
		}
		for i, c := range []struct {
			gateway           *amqp.Gateway
			remote, encrypted bool
			password          string
			admitted          bool
		}{
			{open, false, false, "any", true},
			{open, true, false, "any", false},
			{open, true, true, "any", false},
			{careless, true, false, "any", true},
			{guarded, false, false, "secret", true},
			{guarded, false, false, "wrong", false},
			{guarded, true, false, "secret", false},
			{guarded, true, true, "secret", true},
			{guarded, true, true, "", false},
		} {
			refusal := dial(c.gateway, c.remote, c.encrypted).Open(testamqp.Plain("ann", c.password), "/")
			require.Equal(t, c.admitted, refusal == nil, "case %d: %+v", i, refusal)
			require.True(t, c.admitted || refusal.Code == 403, "case %d: %+v", i, refusal)
		}

		old := dial(guarded, false, false) // it lacks the capability authentication_failure_close
		old.Write([]byte(frame.Protocol))
		testamqp.Expect[*frame.Start](old)
		old.Send(&frame.StartOK{Mechanism: "PLAIN", Response: "\x00ann\x00wrong"})
		_, err := old.ReadFrame()
		require.ErrorIs(t, err, io.EOF)
	})
}
