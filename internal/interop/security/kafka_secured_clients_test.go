package security

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
)

// attempt is a client that connects and does one thing.
type attempt struct {
	listener, mechanism, user string
	secret                    string // a password, a token, or a file with a key and a certificate
	// action is produce, consume (in a group) or transact, with the user's name for group and transactional id; or to produce until the client has
	// been throttled ("throttle") or has logged in again ("renew").
	action, topic string
	want          string // "ok", or what is refused
}

func (a attempt) String() string {
	return strings.Join([]string{a.listener, a.mechanism, a.user, a.action, a.topic, a.want}, " ")
}

func (a attempt) protocol() string {
	return cmp.Or(map[string]string{"CERTS": "SSL", "LOGIN": "SASL_SSL", "TOKEN": "SASL_SSL"}[a.listener], "SASL_PLAINTEXT")
}

func (a attempt) keys() string { return map[string]string{"CERTS": a.secret}[a.listener] }

func (s *securedBroker) attempts(t *testing.T) []attempt {
	all := []attempt{
		{"CERTS", "", "alice", s.ca.Issue("Alice"), "produce", "open", "ok"},
		{"CERTS", "", "whole", s.ca.Issue("whole"), "produce", "open", "ok"},
		{"CERTS", "", "eve", s.ca.Issue("Eve"), "produce", "open", "topic"},
		{"CERTS", "", "forged", testcert.New(t.TempDir()).Issue("Alice"), "produce", "open", "certificate"},
		{"CERTS", "", "nobody", "", "produce", "open", "certificate"},
		{"TOKEN", "OAUTHBEARER", "alice", s.token(t, "alice", "kafka"), "produce", "open", "ok"},
		{"TOKEN", "OAUTHBEARER", "stray", s.token(t, "alice", "elsewhere"), "produce", "open", "login"},
		{"TOKEN", "OAUTHBEARER", "alice", s.token(t, "alice", ""), "produce", "open", "login"},
		{"ANYBODY", "OAUTHBEARER", "alice", s.token(t, "alice", ""), "produce", "open", "ok"},
		{"TOKEN", "PLAIN", "alice", "right", "produce", "open", "mechanism"},
		{"LOGIN", "PLAIN", "alice", "right", "produce", "shut", "topic"},
		{"LOGIN", "PLAIN", "alice", "right", "consume", "open", "ok"},
		{"LOGIN", "PLAIN", "alice", "right", "consume", "shut", "topic"},
		{"LOGIN", "PLAIN", "bob", "right", "consume", "open", "group"},
		{"LOGIN", "PLAIN", "alice", "right", "transact", "open", "ok"},
		{"LOGIN", "PLAIN", "bob", "right", "transact", "open", "transaction"},
		{"LOGIN", "PLAIN", "root", "r", "produce", "shut", "ok"},
		{"LOGIN", "PLAIN", "slow", "right", "throttle", "open", "ok"},
		{"BRIEF", "PLAIN", "alice", "right", "renew", "open", "ok"},
	}
	for _, m := range []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"} {
		all = append(all, attempt{"LOGIN", m, "alice", "right", "produce", "open", "ok"}, attempt{"LOGIN", m, "alice", "wrong", "produce", "open", "login"})
	}
	return all
}

// outcomeOfAttempt says what an error of any of the clients refuses.
func outcomeOfAttempt(err error) string {
	if err == nil {
		return "ok"
	}
	for _, kind := range [][2]string{
		{"topic", "topic.?authorization"},
		{"group", "group.?authorization"},
		{"transaction", "transactional.?id.?authorization"},
		{"mechanism", "unsupported.?sasl.?mechanism"},
		{"login", "sasl.?authentication|invalid_token|unexpected data in oauth"},
		{"certificate", "remote error: tls|SslAuthentication|alert"},
	} {
		if regexp.MustCompile("(?i)" + kind[1]).MatchString(err.Error()) {
			return kind[0]
		}
	}
	return err.Error()
}

// tryClients has each client make each attempt.
func (s *securedBroker) tryClients(t *testing.T) {
	ctx := harness.Context(t)
	require.NoError(t, s.root.CreateTopics(ctx, mq.TopicSpec{Name: "open"}, mq.TopicSpec{Name: "shut"}))
	for _, m := range []string{"SCRAM-SHA-256", "SCRAM-SHA-512"} {
		require.NoError(t, s.root.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "alice", Mechanism: m}, "right"))
	}
	require.NoError(t, s.root.AlterQuotas(ctx, mq.QuotaEntity{User: "slow", ClientID: mq.QuotaDefault}, mq.ConfigChange{Name: "producer_byte_rate", Value: "10000"}))
	require.NoError(t, s.root.AlterQuotas(ctx, mq.QuotaEntity{User: "busy", ClientID: "raw"}, mq.ConfigChange{Name: "request_percentage", Value: "0.001"}))
	for _, user := range []string{"alice", "bob", "slow", "CN=whole,O=Example"} {
		s.grant(t, mq.ACL{Principal: "User:" + user, Operation: mq.ACLAll, Resource: mq.ACLTopic, Name: "open"})
	}
	s.grant(t, mq.ACL{Principal: "User:alice", Operation: mq.ACLRead, Resource: mq.ACLGroup, Name: "alice", Pattern: mq.ACLPrefixed},
		mq.ACL{Principal: "User:alice", Operation: mq.ACLWrite, Resource: mq.ACLTransactionalID, Name: "alice", Pattern: mq.ACLPrefixed})
	for busy := s.rawAs(t, "busy"); busy(&kmsg.MetadataRequest{Version: 8}).(*kmsg.MetadataResponse).ThrottleMillis == 0; {
		require.NoError(t, ctx.Err(), "request_percentage throttles")
	}
	attempts := s.attempts(t)
	for name, try := range map[string]func(*testing.T, attempt) error{"ours": s.tryOurs, "franz-go": s.tryFranz, "librdkafka": s.tryKcat, "Java": nil} {
		t.Run(name, func(t *testing.T) {
			if t.Parallel(); try == nil {
				try = s.javaTries(t)
			}
			for _, a := range attempts {
				err := try(t, a)
				for i := 0; i < 20 && err != nil && a.want == "certificate" && outcomeOfAttempt(err) != a.want; i++ {
					err = try(t, a) // the end of the connection can overtake the alert
				}
				if got := outcomeOfAttempt(err); got != a.want && !errors.Is(err, errors.ErrUnsupported) {
					t.Errorf("%v: %.1000v", a, err)
				}
			}
		})
	}
}

func (s *securedBroker) tryOurs(t *testing.T, a attempt) error {
	ctx, cfg := harness.Context(t), mq.ClientConfig{Seeds: []string{s.addrs[a.listener]}}
	if strings.HasSuffix(a.protocol(), "SSL") {
		cfg.TLS = s.tls(t, a.keys())
	}
	if a.mechanism != "" {
		cfg.SASL = &mq.SASLLogin{Mechanism: a.mechanism, User: a.user, Password: a.secret, Token: func(context.Context) (string, error) { return a.secret, nil }}
	}
	network := &dialCounter{}
	cfg.Network = network
	var logins atomic.Int32
	if a.action == "renew" {
		cfg.SASL.Custom = func(_ context.Context, exchange func([]byte) ([]byte, error)) error {
			_, err := exchange([]byte("\x00" + a.user + "\x00" + a.secret))
			if err == nil {
				logins.Add(1)
			}
			return err
		}
	}
	c, err := mq.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	switch name := a.user + "-ours-" + a.topic; a.action {
	case "throttle":
		return errors.ErrUnsupported // it pauses without telling the program
	case "consume":
		consumer, err := c.NewConsumer(mq.ConsumerConfig{Group: name, Topics: []string{a.topic}})
		require.NoError(t, err)
		for _, err := range consumer.Records(ctx) {
			return err
		}
		return ctx.Err()
	case "transact":
		p, err := c.NewProducer(mq.ProducerConfig{TransactionalID: name})
		require.NoError(t, err)
		return p.Transact(ctx, func(tx *mq.Transaction) error { return tx.Send(&mq.Record{Topic: a.topic}) })
	}
	p, err := c.NewProducer(mq.ProducerConfig{Linger: 20 * time.Millisecond})
	for more := true; more && err == nil; more = a.action == "renew" && logins.Load() <= network.dials.Load() {
		err = p.SendSync(ctx, &mq.Record{Topic: a.topic})
	}
	return err
}

// dialCounter is TCP that counts connections. As a hook of franz-go it counts logins and throttled answers too.
type dialCounter struct {
	net.ListenConfig
	dials, logins, throttled atomic.Int32
}

func (d *dialCounter) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	d.dials.Add(1)
	return new(net.Dialer).DialContext(ctx, network, address)
}

func (d *dialCounter) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) { d.throttled.Add(1) }

func (d *dialCounter) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if key == int16(kmsg.SASLAuthenticate) && err == nil {
		d.logins.Add(1)
	}
}

func (s *securedBroker) franzOptions(t testing.TB, a attempt, counter *dialCounter) []kgo.Opt {
	opts := []kgo.Opt{kgo.Dialer(counter.DialContext), kgo.SeedBrokers(s.addrs[a.listener]), kgo.WithHooks(counter), kgo.ProducerBatchCompression(kgo.NoCompression())}
	if strings.HasSuffix(a.protocol(), "SSL") {
		opts[0] = kgo.DialTLSConfig(s.tls(t, a.keys()))
	}
	if password := (scram.Auth{User: a.user, Pass: a.secret}); a.mechanism != "" {
		all := []sasl.Mechanism{plain.Auth{User: a.user, Pass: a.secret}.AsMechanism(), password.AsSha256Mechanism(), password.AsSha512Mechanism(), oauth.Auth{Token: a.secret}.AsMechanism()}
		opts = append(opts, kgo.SASL(slices.DeleteFunc(all, func(m sasl.Mechanism) bool { return m.Name() != a.mechanism })...))
	}
	return opts
}

func (s *securedBroker) tryFranz(t *testing.T, a attempt) error {
	ctx, seen, name := harness.Context(t), &dialCounter{}, a.user+"-franz-"+a.topic
	c, err := kgo.NewClient(append(s.franzOptions(t, a, seen), map[string][]kgo.Opt{
		"consume": {kgo.ConsumerGroup(name), kgo.ConsumeTopics(a.topic)}, "transact": {kgo.TransactionalID(name)},
	}[a.action]...)...)
	require.NoError(t, err)
	defer c.Close()
	if err := c.Ping(ctx); err != nil {
		return err
	}
	produce := func(n int) error {
		return c.ProduceSync(ctx, &kgo.Record{Topic: a.topic, Value: make([]byte, n)}).FirstErr()
	}
	switch a.action {
	case "consume":
		return c.PollFetches(ctx).Err()
	case "transact":
		return cmp.Or(c.BeginTransaction(), produce(1), c.EndTransaction(ctx, kgo.TryCommit))
	case "throttle":
		for err == nil && seen.throttled.Load() == 0 {
			err = produce(10_000)
		}
		return err
	case "renew":
		for err == nil && seen.logins.Load() <= seen.dials.Load() {
			err = produce(1)
		}
	}
	return cmp.Or(err, produce(1))
}

func (s *securedBroker) tryKcat(t *testing.T, a attempt) error {
	if _, err := exec.LookPath("kcat"); err != nil {
		t.Skip("kcat is not installed: apt-get install kcat")
	}
	if a.action == "renew" || a.mechanism == "OAUTHBEARER" && !strings.HasSuffix(a.secret, ".") {
		return errors.ErrUnsupported // librdkafka logs in again from 2.2 on, and kcat cannot be given a token
	}
	name, input := a.user+"-kcat-"+a.topic, "v\n"
	args := fmt.Sprintf("-b %s -m 30 -X security.protocol=%s -X ssl.ca.location=%s -X message.timeout.ms=30000", s.addrs[a.listener], a.protocol(), s.trust)
	switch {
	case a.keys() != "":
		args += " -X ssl.key.location=" + a.secret + " -X ssl.certificate.location=" + a.secret
	case a.mechanism == "OAUTHBEARER":
		args += " -X sasl.mechanism=OAUTHBEARER -X enable.sasl.oauthbearer.unsecure.jwt=true -X sasl.oauthbearer.config=principal=" + a.user
	case a.mechanism != "":
		args += " -X sasl.mechanism=" + a.mechanism + " -X sasl.username=" + a.user + " -X sasl.password=" + a.secret
	}
	args += map[string]string{
		"produce": " -P -t ", "throttle": " -P -t ", "transact": " -X transactional.id=" + name + " -P -t ", "consume": " -X auto.offset.reset=earliest -c 1 -G " + name + " ",
	}[a.action]
	if a.action == "throttle" {
		input = strings.Repeat("v", 130_000) + "\n"
	}
	cmd := exec.CommandContext(harness.Context(t), "kcat", strings.Fields(args+a.topic)...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil || a.action == "throttle" && !strings.Contains(string(out), "throttled") {
		return fmt.Errorf("%v: %s", err, out)
	}
	return nil
}

// javaProperties are those of a Java client for an attempt.
func (s *securedBroker) javaProperties(t *testing.T, a attempt) string {
	const jaas = "sasl.jaas.config=org.apache.kafka.common.security."
	text := fmt.Sprintf("bootstrap.servers=%s\nsecurity.protocol=%s\nssl.truststore.type=PEM\nssl.truststore.location=%s\n", s.addrs[a.listener], a.protocol(), s.trust)
	password := fmt.Sprintf(" required username=%q password=%q;\nsasl.mechanism=%s\n", a.user, a.secret, a.mechanism)
	switch {
	case a.keys() != "":
		text += "ssl.keystore.type=PEM\nssl.keystore.location=" + a.secret
	case a.mechanism == "PLAIN":
		text += jaas + "plain.PlainLoginModule" + password
	case a.mechanism == "OAUTHBEARER" && strings.HasSuffix(a.secret, "."):
		text += jaas + "oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=" + a.user + ";\nsasl.mechanism=OAUTHBEARER"
	case a.mechanism == "OAUTHBEARER":
		text += jaas + "oauthbearer.OAuthBearerLoginModule required;\nsasl.mechanism=OAUTHBEARER\n" +
			"sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n" +
			"sasl.oauthbearer.token.endpoint.url=file:" + s.write(t, "token", a.secret)
	case a.mechanism != "":
		text += jaas + "scram.ScramLoginModule" + password
	}
	return text
}

// javaTries starts one JVM with the client of Kafka 4.4, which makes the attempts.
func (s *securedBroker) javaTries(t *testing.T) func(*testing.T, attempt) error {
	jars := harness.MavenJars(t, "kafka-4.4.0", strings.ReplaceAll(harness.KafkaPOM, "2.7.1", "4.4.0"))
	cmd := exec.CommandContext(t.Context(), "java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
		"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:"+s.dir+"/token", "-cp", filepath.Join(jars, "*"), "testdata/Secured.java")
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func(t *testing.T, a attempt) error {
		fmt.Fprintln(in, a.action, a.topic, a.user+"-java-"+a.topic, s.write(t, "client.properties", s.javaProperties(t, a)))
		require.True(t, lines.Scan(), "the JVM has ended")
		if lines.Text() != "ok" {
			return errors.New(lines.Text())
		}
		return nil
	}
}
