//go:build integration && unix

package daemon_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func connectAMQP(t *testing.T, address string, secure *tls.Config, user, password, virtualHost string) (*testamqp.Client, *frame.Close) {
	c := testamqp.New(t, dialGateway(t, address, secure))
	refusal := c.Open(testamqp.Plain(user, password), virtualHost)
	if refusal == nil {
		c.OpenChannel(1)
	}
	return c, refusal
}

// speakSTOMP logs in, and sends a frame that is written without its NUL. next returns the frames behind the CONNECTED.
func speakSTOMP(t *testing.T, address string, secure *tls.Config, user, password, virtualHost, frame string) (next func() string) {
	conn := dialGateway(t, address, secure)
	require.NoError(t, conn.SetDeadline(time.Now().Add(2*time.Minute)))
	_, err := fmt.Fprintf(conn, "CONNECT\naccept-version:1.2\nlogin:%s\npasscode:%s\nhost:%s\n\n\x00%s\x00", user, password, virtualHost, frame)
	require.NoError(t, err)
	in := bufio.NewReader(conn)
	next = func() string {
		text, err := in.ReadString(0)
		require.NoError(t, err)
		return strings.Trim(text, "\n\x00")
	}
	require.Regexp(t, "^CONNECTED\n", next())
	return next
}

func TestUpWithAMQPAndSTOMP(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := testcert.New(dir)
	ca.Issue("gateway", "127.0.0.1")
	secure, err := mq.TLSStores{TrustStore: ca.File}.Load()
	require.NoError(t, err)
	file := writeFile(t, dir, "gateway.conf", "tls-cert gateway.pem\nvirtual-host 'big shop'\nmessage-bytes-max 2000")
	args := []string{
		"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-data", dir, "-override", patientSessions, "-metrics", "0",
		"-amqp", "0", "-amqp-config", file, "-stomp", "0", "-stomp-config", file,
	}
	var addrs map[string]string
	start := func() (*process, *testamqp.Client) {
		p := startProcess(t, args...)
		addrs = p.listening(t)
		client, refusal := connectAMQP(t, addrs["amqp"], secure, "guest", "guest", "big shop")
		require.Nil(t, refusal)
		return p, client
	}

	p, client := start()
	client.Declare("orders")
	client.Do(&frame.QueueBind{Queue: "orders", Exchange: "amq.topic", Key: "order.*"}, frame.QueueBindOK)
	client.Publish("amq.topic", "order.tea", "one")
	require.Contains(t, p.answers(t, "/metrics/amqp", http.StatusOK), "\nvivarium_amqp_up 1\n")
	require.Contains(t, p.answers(t, "/metrics/stomp", http.StatusOK), "\nvivarium_stomp_up 1\n")
	_, refusal := connectAMQP(t, addrs["amqp"], secure, "guest", "guest", "other")
	require.EqualValues(t, 530, refusal.Code)
	client.Consume("orders")
	require.Equal(t, "one", client.Next().Body) // and it is not acknowledged
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.EqualValues(t, 320, testamqp.Expect[*frame.Close](client).Code)
	require.NoError(t, client.Conn.Close())
	require.NoError(t, p.cmd.Wait())

	p, _ = start()
	require.Regexp(t, "^RECEIPT\n", speakSTOMP(t, addrs["stomp"], secure, "guest", "guest", "big shop", "SEND\ndestination:/topic/order.cake\nreceipt:1\n\ntwo")())
	p.end(t, syscall.SIGKILL)

	_, client = start()
	client.Consume("orders")
	require.Equal(t, []string{"one", "two"}, []string{client.Receive(), client.Receive()})
	client.SendMessage(&frame.Publish{Key: "orders"}, nil, strings.Repeat("x", 2001))
	require.EqualValues(t, 406, testamqp.Expect[*frame.ChannelClose](client).Code)
}

// With -check no port is opened, whatever the address.
func TestAMQPAndSTOMPFlags(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	testcert.New(dir).Issue("gateway", "127.0.0.1")
	check := func(flags, want string) {
		for _, command := range []string{"up -check ", "node -check -id 1 -hosts localhost -allow-insecure -data " + dir + " "} {
			code, out := runCommand(t, strings.Fields(command+flags)...)
			require.Regexp(t, "^"+want, fmt.Sprint(code, " ", out), command+flags)
		}
	}
	writeFile(t, dir, "good.json", "\ufeff"+`{"queues": [{"vhost": "a", "name": "q"}]}`)
	writeFile(t, dir, "empty.json", "")
	const valid, refused = "0 the configuration is valid", "1 vivarium: -P .* -P-allow-insecure"
	for _, protocol := range []string{"amqp", "stomp"} {
		named := strings.NewReplacer("-P", "-"+protocol).Replace
		for flags, want := range map[string]string{
			"-P 5672": valid, "-P :5672 -P-allow-insecure": valid, "-P :5672": refused, "-P :5672 -mqtt 1883 -mqtt-allow-insecure": refused,
			"-P 5672 -mqtt 5672": "2 .*same address", "-P-config a.conf": "2 .*need -P", "-P 5672 -P-config=": "2 .*empty",
		} {
			check(named(flags), named(want))
		}
		for text, want := range map[string]string{
			"tls-cert gateway.pem\nvirtual-host a\nvirtual-host b\nconnections-max 9\nqueues-max 9\nbindings-max 9": valid,
			"tls-cert gateway.pem\nskip-defined-users\ndefinitions good.json\nvirtual-host b\nvirtual-host a":       valid,
			"tls-cert gateway.pem\nuser-memory-bytes-max 900000000\nmemory-bytes-max 1000000000":                    valid,

			"definitions good.json":                    `1 .*queues\[0\].vhost`,
			"definitions empty.json":                   "1 .*Definitions: line 1",
			"definitions missing.json":                 "1 .*a.conf:1: .*missing.json",
			"user-memory-bytes-max 900000000":          "1 .*UserMemoryBytesMax",
			"virtual-host a":                           refused,
			"virtual-host a\nvirtual-host a":           "1 .*a.conf:2: .*line 1",
			"\nvirtual-hosts a":                        "1 .*a.conf:2: .*did you mean virtual-host",
			"user ann secret":                          "1 .*a.conf:1: a line begins with",
			"memory-bytes-max 0":                       "1 .*a.conf:1: .*above 0",
			"message-bytes-max 9000000000":             "1 .*a.conf:1: .*MessageBytesMax",
			"virtual-host " + strings.Repeat("x", 256): "1 .*a.conf:1: .*VirtualHosts",
		} {
			check(named("-P :5671 -P-config ")+writeFile(t, dir, "a.conf", text), named(want))
		}
	}
	own := writeFile(t, dir, "a.conf", "heartbeat 10s\nchannels-max 9")
	check("-amqp 5672 -amqp-config "+own, valid)
	check("-stomp 61613 -stomp-config "+own, "1 .*a.conf:1: ")

	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	code, out := runCommand(t, "up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-amqp", "0", "-stomp", taken.Addr().String())
	require.Regexp(t, "(?s)^1 .*-stomp: .*"+taken.Addr().String(), fmt.Sprint(code, " ", out))
}

// On nodes that are closed as logins.md says, clients log in as the brokers' users and have their rights.
func TestAMQPOnSecuredNodes(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	dir, ports, hosts := t.TempDir(), testport.Free(t, 12), []string{}
	ca := testcert.New(dir)
	keys := ca.Issue("node", "127.0.0.1")
	secure, err := mq.TLSStores{KeyStore: ca.Issue("shop"), TrustStore: ca.File}.Load()
	require.NoError(t, err)
	jaas := writeFile(t, dir, "jaas.conf", `Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="0123456789abcdef0123"; };
		KafkaServer { org.apache.kafka.common.security.scram.ScramLoginModule required; };`)
	stores := fmt.Sprintf("ssl.keystore.location=%s\nssl.truststore.location=%s\n", keys, ca.File)
	settings := writeProperties(t, stores+"security.inter.broker.protocol=SSL\nlistener.name.ssl.ssl.client.auth=required\nsasl.enabled.mechanisms=SCRAM-SHA-512\n"+
		"authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nsuper.users=User:CN=node,O=Example\n"+
		"zookeeper.set.acl=true\njava.security.auth.login.config="+jaas+"\n"+patientSessions)
	file := writeFile(t, dir, "gateway.conf", "tls-cert node.pem")
	for i := range 3 {
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[i], ports[3+i], ports[6+i]))
	}
	var nodes []*process
	for i := range 3 {
		nodes = append(nodes, startProcess(t, "node", "-id", fmt.Sprint(i+1), "-hosts", strings.Join(hosts, ","), "-data", t.TempDir(), "-metrics", "0",
			"-tls-cert", keys, "-tls-ca", ca.File, "-kafka-config", settings, "-override", fmt.Sprintf("listeners=SSL://:%d,SASL_SSL://:%d", ports[i], ports[9+i]),
			"-amqp", "0", "-amqp-config", file, "-stomp", "0", "-stomp-config", file))
	}
	first, _, third := nodes[0].listening(t), nodes[1].listening(t), nodes[2].listening(t)
	admin := writeFile(t, dir, "admin.properties", "security.protocol=SSL\n"+stores)
	for _, command := range []string{
		"configs --alter --entity-type users --entity-name shop --add-config SCRAM-SHA-512=[password=sesame]",
		"acls --add --allow-principal User:shop --operation All --topic amqp.shop. --group amqp.shop. --resource-pattern-type prefixed",
	} {
		code, out := runCommand(t, append(strings.Fields(command), "--bootstrap-server", fmt.Sprint("127.0.0.1:", ports[0]), "--command-config", admin)...)
		require.Zero(t, code, out)
	}
	awaitAllBrokers(t, fmt.Sprint("127.0.0.1:", ports[0]), mq.TLSStores{KeyStore: keys, TrustStore: ca.File})

	for _, login := range [][2]string{{"guest", "guest"}, {"shop", "wrong"}} {
		_, refusal := connectAMQP(t, first["amqp"], secure, login[0], login[1], "/")
		require.NotNil(t, refusal, login)
		require.EqualValues(t, 403, refusal.Code, refusal.Text)
	}
	client, refusal := connectAMQP(t, first["amqp"], secure, "shop", "sesame", "/")
	require.Nil(t, refusal)
	client.Declare("shop.orders")
	client.Publish("", "shop.orders", "tea")
	require.EqualValues(t, 403, testamqp.Call[*frame.ChannelClose](client, &frame.QueueDeclare{Queue: "bank.orders", Durable: true}).Code)
	require.NoError(t, client.Conn.Close())
	require.Zero(t, nodes[0].end(t, syscall.SIGTERM))
	nodes[2].answers(t, "/health", http.StatusOK)
	require.Regexp(t, "(?s)^MESSAGE\n.*\n\ntea$", speakSTOMP(t, third["stomp"], secure, "shop", "sesame", "/", "SUBSCRIBE\nid:1\ndestination:/amq/queue/shop.orders\n\n")())

	application, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{third["zookeeper"]}, TLS: secure})
	require.NoError(t, err)
	defer application.Close()
	_, _, err = application.Children(t.Context(), "/amqp/queues")
	require.ErrorIs(t, err, zk.ErrNoAuth)
}

// awaitAllBrokers waits until three brokers know of all changes so far, by a record that each of them has to copy.
func awaitAllBrokers(t *testing.T, seed string, stores mq.TLSStores) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	secure, err := stores.Load()
	require.NoError(t, err)
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{seed}, TLS: secure})
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "later", Partitions: 1, Replicas: 3}))
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "later"}))
}
