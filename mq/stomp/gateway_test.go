package stomp_test

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/stomp"
)

func TestValidate(t *testing.T) {
	require.NoError(t, stomp.Config{Address: "127.0.0.1:61613"}.Validate())
	require.NoError(t, stomp.Config{Address: ":61613", AllowInsecure: true}.Validate())
	err := stomp.Config{Address: ":61613", Name: "a/b", ConnectionsMax: -1}.Validate()
	for _, want := range []string{"stomp: Config.Address", "stomp: Config.Name", "stomp: Config.ConnectionsMax"} {
		require.ErrorContains(t, err, want)
	}
	_, err = stomp.Start(t.Context(), stomp.Config{})
	require.ErrorContains(t, err, "stomp: Config needs Cluster")
}

// distant is a pipe that claims to come from another machine.
type distant struct{ net.Conn }

func (distant) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

// pipe returns a client whose connection has no buffer.
func (g *gateway) pipe(wrap func(net.Conn) net.Conn) *client {
	near, far := net.Pipe()
	go g.ServeConn(wrap(far))
	return g.s.over(near)
}

func TestAnotherMachineNeedsAllowInsecure(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		remote := func(c net.Conn) net.Conn { return distant{c} }
		g := s.start(1, stomp.Config{})
		c := g.pipe(remote)
		c.send("CONNECT||")
		require.Contains(t, c.fails("Bad CONNECT"), "another machine")
		w := httptest.NewRecorder()
		g.MetricsHandler().ServeHTTP(w, nil)
		require.Contains(t, w.Body.String(), "\nvivarium_stomp_connect_errors_total 1\n")

		for page, command := range map[string]string{"http://localhost:8080": "CONNECTED", "https://example.com": "ERROR"} {
			r := httptest.NewRequest("GET", "/", nil)
			r.RemoteAddr, r.Header["Origin"] = "127.0.0.1:1", []string{page}
			near, far := net.Pipe()
			go g.ServeUpgraded(far, r)
			c = s.over(near)
			c.send("CONNECT||")
			c.expect(command)
		}

		c = s.start(2, stomp.Config{AllowInsecure: true}).pipe(remote)
		c.send("CONNECT||")
		c.expect("CONNECTED")
	})
}

func TestClientsAreTheBrokersUsers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		users := &mq.SASLConfig{SCRAMUsers: map[string]string{"ann": `a:b\q`}}
		s := &stage{t, t.Context(), mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
			return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: users}}
		}})}
		g := s.start(1, stomp.Config{})
		for _, login := range []string{"CONNECT||", "CONNECT|login:ann|passcode:wrong||"} {
			c := g.dial()
			c.send(login)
			require.Contains(t, c.fails("Bad CONNECT"), "ACCESS_REFUSED")
		}
		for _, login := range []string{`CONNECT|login:ann|passcode:a:b\q||`, `STOMP|accept-version:1.2|login:ann|passcode:a\cb\\q||`} {
			c := g.dial()
			c.send(login)
			c.expect("CONNECTED")
			c.do("SEND|destination:a|user-id:ann||")
		}
	})
}

func TestRightsAndQuotasOverTLS(t *testing.T) {
	dir := t.TempDir()
	secure, err := mq.TLSStores{KeyStore: testcert.New(dir).Issue("gateway", "gateway"), TrustStore: filepath.Join(dir, "ca.pem")}.Load()
	require.NoError(t, err)
	secure.ServerName = "gateway"
	synctest.Test(t, func(t *testing.T) {
		cfg := mq.ClusterConfig{Brokers: 1, Servers: 1, Listen: func(int32) []mq.Listener {
			return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: &mq.SASLConfig{PlainUsers: map[string]string{"ann": "secret"}}}}
		}}
		cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}
		s := &stage{t, t.Context(), mqtest.Start(t, cfg)}
		admin := s.cluster.Connect()
		for _, resource := range []mq.ACLResource{mq.ACLTopic, mq.ACLGroup} {
			require.NoError(t, admin.CreateACLs(s.ctx, mq.ACL{Principal: "User:ann", Operation: mq.ACLAll, Resource: resource, Name: "amqp-shop.", Pattern: mq.ACLPrefixed}))
		}
		require.NoError(t, admin.AlterQuotas(s.ctx, mq.QuotaEntity{User: "ann"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "2000"}))
		time.Sleep(time.Second)
		g := s.start(1, stomp.Config{TLS: secure, VirtualHosts: []string{"shop"}})
		connect := func(host string) *client {
			c := s.over(tls.Client(g.dial().conn, secure))
			c.send("CONNECT|accept-version:1.2|login:ann|passcode:secret|host:" + host + "||")
			c.expect("CONNECTED")
			return c
		}
		for _, f := range []string{"SEND|destination:/queue/a||", "SEND|destination:/topic/a||", "SUBSCRIBE|id:1|destination:/topic/#||", "SUBSCRIBE|id:1|destination:/amq/queue/a||"} {
			c := connect("/")
			c.send(f)
			require.Contains(t, c.fails("access_refused"), "for user 'ann'")
		}

		sender, body := connect("shop"), strings.Repeat("x", 20_000)
		for _, destination := range []string{"/topic/a", "/queue/a"} { // the gateway counts the first, and the broker the second
			receiver := connect("shop")
			receiver.do("SUBSCRIBE|id:1|destination:" + destination + "||")
			began := time.Now()
			for range 4 {
				sender.do("SEND|destination:" + destination + "||" + body)
				receiver.message(body)
			}
			require.Greater(t, time.Since(began), 10*time.Second, destination)
			time.Sleep(15 * time.Second) // the debt is paid
		}
	})
}

func TestIncompleteFramesOfAllConnectionsAreBounded(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{MemoryBytesMax: 4 << 10, MessageBytesMax: 256 << 10, Logger: slog.New(slog.DiscardHandler)}) // which leaves 1.5 MiB
		begin := func() *client {
			c := g.connect()
			c.send("SEND|destination:a|content-length:262144||" + strings.Repeat("x", 128<<10))
			synctest.Wait()
			return c
		}
		small, first := g.connect(), begin()
		small.do("SEND|destination:a||s")
		g.connect()
		g.connect()
		for range 3 {
			begin()
		}
		require.Contains(s, begin().fails("resource_error"), "MemoryBytesMax")
		g.fill("a", "s")
		require.NoError(s, first.conn.Close())
		synctest.Wait()
		begin().quiet()
	})
}

func TestClientThatDoesNotReadGetsLittle(t *testing.T) {
	withGateway(t, func(g *gateway) {
		body := strings.Repeat("x", 70<<10)
		slow := g.pipe(func(c net.Conn) net.Conn { return c })
		slow.send("CONNECT|accept-version:1.2||")
		slow.expect("CONNECTED")
		slow.do("SUBSCRIBE|id:1|destination:a|ack:client||")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:a||")
		sender := g.connect()
		for range 12 {
			sender.do("SEND|destination:a||" + body)
			time.Sleep(100 * time.Millisecond) // in a burst, the other client may take all before the slow one's writer runs
		}
		for range 10 { // the slow one has one in its write, and one behind that
			c.message(body)
		}
		c.quiet()
		slow.message(body)
		slow.message(body)
		c.disconnect()
		sender.do("SEND|destination:a||more")
		slow.message("more")
		sender.do("SEND|destination:a||unread")
		time.Sleep(2 * time.Minute)
		slow.closed()
		require.Equal(g.s, "1", g.metric(`limit_reached_total{limit="seconds for a client to read"}`))
		c = g.connect()
		c.do("SUBSCRIBE|id:1|destination:a||")
		c.message(body, "redelivered:true")

		slow = g.pipe(func(c net.Conn) net.Conn { return c })
		slow.send("CONNECT||")
		var err error
		for began := time.Now(); err == nil; _, err = fmt.Fprintf(slow.conn, "HELLO\nreceipt:%s\n\n\x00", body[:30<<10]) {
			require.NoError(g.s, slow.conn.SetWriteDeadline(began.Add(5*time.Minute)))
		}
		require.ErrorContains(g.s, err, "closed pipe")
	})
}

func TestShutdownAwaitsAcknowledgements(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{})
		g.fill("a", "abc")
		c, newcomer := g.connect(), g.dial()
		c.do("SUBSCRIBE|id:1|destination:a|ack:client|prefetch-count:2||")
		a, _ := c.message("a"), c.message("b")
		ended := make(chan error, 1)
		go func() { ended <- g.Shutdown(s.ctx) }()
		synctest.Wait()
		require.ErrorIs(t, g.Health(), mq.ErrClosed)
		c.do("ACK" + a)
		c.fails("connection_forced")
		newcomer.closed()
		require.NoError(t, <-ended)
		s.start(2, stomp.Config{}).holds("a", "bc")
	})
}

func TestGatewayThatIsCutOffLosesNothing(t *testing.T) {
	withStage(t, 1, func(s *stage) {
		g := s.start(1, stomp.Config{})
		g.fill("a", "abc")
		c := g.connect()
		c.do("SUBSCRIBE|id:1|destination:a|ack:client-individual||")
		_, b, _ := c.message("a"), c.message("b"), c.message("c")
		c.do("ACK" + b)
		s.cluster.Network.Isolate(g.host, "mq-1", "zk-1")
		c.send("SEND|destination:a|receipt:r||d")
		if summary, _ := c.expect("ERROR").Get("message"); summary == "Message not confirmed" { // and no receipt
			c.expect("ERROR", "message:connection_forced")
		}
		c.closed()
		require.Error(t, g.Health())
		require.NoError(t, g.Close())

		c = s.start(2, stomp.Config{}).connect()
		c.do("SUBSCRIBE|id:1|destination:a||")
		c.message("a", "redelivered:true")
		c.message("c", "redelivered:true")
		c.quiet()
	})
}

func TestReceiptsOutliveEachBroker(t *testing.T) {
	if testing.Short() {
		t.Skip("three nodes are slow under the race detector")
	}
	withStage(t, 3, func(s *stage) {
		g := s.start(1, stomp.Config{})
		c := g.connect()
		for _, id := range s.cluster.IDs() {
			c.do(fmt.Sprint("SEND|destination:a||", id))
			s.cluster.Kill(id)
			c.do("SEND|destination:a||-")
			s.cluster.Restart(id)
		}
		g.holds("a", "1-2-3-")
	})
}
