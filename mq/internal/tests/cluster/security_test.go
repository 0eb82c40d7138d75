//go:build integration

package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/tlsconn"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/zk"
)

// guarded is a cluster with an authorizer and the topic "secret". Clients of its first listener are super users; on the
// second, where sessions last a minute, clients log in as they like, and brokers as a user that has ClusterAction and
// nothing else.
type guarded struct {
	*rawClient
	log *warnings
}

func withGuarded(t *testing.T, cfg localcluster.Config, fn func(t *testing.T, g *guarded)) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{log: &warnings{}}
		cfg.Servers, cfg.Logger = 1, slog.New(g.log)
		cfg.Broker.Authorizer = cmp.Or(cfg.Broker.Authorizer, &acl.Authorizer{})
		cfg.Broker.Authorizer.SuperUsers = []string{acl.Anonymous}
		cfg.Broker.InterBrokerListenerName, cfg.Broker.InterBrokerSASL = "SASL_PLAINTEXT", &anybody("broker").Login
		cfg.Listen = func(id int32) []brokercfg.Listener {
			return []brokercfg.Listener{{Address: datadir.BrokerName(id) + ":1"}, {Address: datadir.BrokerName(id) + ":2", SASL: &sasl.Config{
				PlainUsers: map[string]string{"ann": "a"}, SessionMax: time.Minute,
				OAuth: &sasl.OAuthConfig{CheckToken: func(_ context.Context, user string, _ map[string]string) (string, time.Time, error) {
					return user, map[string]time.Time{"brief": time.Now().Add(time.Second)}[user], nil
				}},
			}}}
		}
		g.rawClient = newRawClient(t.Context(), t, startTestCluster(t.Context(), t, cfg))
		defer g.close()
		require.Contains(t, g.log.take()[0], "the znodes with ACLs and users are open")
		g.only("broker", acl.ClusterAction, acl.Cluster, acl.ClusterName)
		g.create("secret", 1, -1, nil)
		g.mustProduce("secret", 0, -1, records(nil, "classified"))
		fn(t, g)
	})
}

func anybody(user string) *sasl.Client {
	return sasl.NewClient(&sasl.Login{Token: func(context.Context) (string, error) { return user, nil }})
}

// only makes a permission the one ACL of a resource.
func (g *guarded) only(user string, op acl.Operation, kind acl.Type, name string) {
	_, out := g.c.Broker(1).Admin().UpdateACLs(g.ctx, acl.Resource{Type: kind, Pattern: acl.Literal, Name: name}, acl.Change{
		Remove: &acl.Filter{Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny},
		Add:    []acl.Entry{{Principal: "User:" + user, Host: "*", Operation: op, Permission: acl.Allow}},
	})
	require.Zero(g.t, out)
	synctest.Wait()
}

func (g *guarded) limit(e quota.Entity, key, value string) {
	require.Zero(g.t, g.c.Broker(1).Admin().UpdateClientConfig(g.ctx, e, func(config map[string]string) backend.Outcome {
		config[key] = value
		return backend.Outcome{}
	}))
}

// dial connects to a broker's second listener; login may be nil.
func (g *guarded) dial(id int32, login *sasl.Client) *peer.Conn {
	c, err := dial(g.ctx, g.c, datadir.BrokerName(id)+":2")
	require.NoError(g.t, err)
	g.t.Cleanup(c.Close)
	if login != nil {
		require.NoError(g.t, c.LogIn(g.ctx, login))
	}
	return c
}

func answerOn[T kmsg.Response](t *testing.T, c *peer.Conn, req kmsg.Request) T {
	t.Helper()
	resp, err := c.Ask(req)
	require.NoError(t, err)
	return resp.(T)
}

// cutOff checks that a request ends its connection, for a reason that the log has.
func (g *guarded) cutOff(c *peer.Conn, req kmsg.Request, why string) {
	g.t.Helper()
	_, err := c.Ask(req)
	require.Error(g.t, err)
	require.Contains(g.t, strings.Join(g.log.take(), "\n"), why)
}

func creating(topic string, partitions int32) *kmsg.CreateTopicsRequest {
	return &kmsg.CreateTopicsRequest{Version: 4, TimeoutMillis: 5000, Topics: []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: partitions, ReplicationFactor: 1}}}
}

func fetchingSecret() *kmsg.FetchRequest {
	req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	p.PartitionMaxBytes = 1 << 20
	req.Version, req.Topics = 12, []kmsg.FetchRequestTopic{{Topic: "secret", Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}

func producing(acks int16, topics ...string) *kmsg.ProduceRequest {
	req := &kmsg.ProduceRequest{Version: 9, Acks: acks, TimeoutMillis: 5000}
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.ProduceRequestTopic{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records(nil, "v")}}})
	}
	return req
}

func TestLoginComesFirst(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1}, func(t *testing.T, g *guarded) {
		metadata, handshake := &kmsg.MetadataRequest{}, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: sasl.Plain}
		for range 2 { // more requests than the log takes lines
			for key := range kmsg.Key(kmsg.MaxKey + 1) {
				if req := key.Request(); req != nil && key != kmsg.ApiVersions && key != kmsg.SASLHandshake {
					req.SetVersion(req.MaxVersion())
					_, err := g.dial(1, nil).Ask(req)
					require.Error(t, err, key.Name())
				}
			}
		}
		require.Len(t, g.log.take(), 100, "the log takes no more within a minute")
		time.Sleep(2 * time.Minute)
		require.Regexp(t, "connection closed.* omitted=", strings.Join(g.log.take(), "\n"))

		for _, login := range []*sasl.Client{nil, anybody("ann")} {
			c := g.dial(1, login)
			answerOn[kmsg.Response](t, c, handshake)
			g.cutOff(c, metadata, "Metadata before the client has logged in")
		}
		c := g.dial(1, nil)
		answerOn[kmsg.Response](t, c, handshake)
		g.cutOff(c, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, 70_000)}, "limit is 65536")
		c = g.dial(1, nil)
		for range 32 {
			answerOn[kmsg.Response](t, c, &kmsg.ApiVersionsRequest{})
		}
		g.cutOff(c, handshake, "more than 32 requests")

		for why, other := range map[string]*sasl.Client{
			"another user": anybody("broker"), "another mechanism": sasl.NewClient(&sasl.Login{Mechanism: sasl.Plain, User: "ann", Password: "a"}),
		} {
			c = g.dial(1, anybody("ann"))
			require.NoError(t, c.LogIn(g.ctx, anybody("ann")))
			require.ErrorContains(t, c.LogIn(g.ctx, other), "SASL_AUTHENTICATION_FAILED")
			g.cutOff(c, metadata, why)
		}
		for user, lasts := range map[string]time.Duration{"ann": time.Minute, "brief": time.Second} {
			c, renewing := g.dial(1, nil), g.dial(1, anybody(user))
			_, err := anybody(user).LogIn(g.ctx, c.Ask) // which the connection does not repeat
			require.NoError(t, err)
			time.Sleep(lasts)
			answerOn[kmsg.Response](t, c, metadata)
			time.Sleep(time.Millisecond)
			g.cutOff(c, metadata, "the session has ended")
			answerOn[kmsg.Response](t, renewing, metadata)
		}

		for password, want := range map[string]error{"a": nil, "b": io.EOF} { // as before Kafka 1.0
			c = g.dial(1, nil)
			answerOn[kmsg.Response](t, c, &kmsg.SASLHandshakeRequest{Mechanism: sasl.Plain})
			_, err := c.Net.Write([]byte("\x00\x00\x00\x06\x00ann\x00" + password))
			require.NoError(t, err)
			_, err = io.ReadFull(c.Net, make([]byte, 4))
			require.Equal(t, want, err)
			_, err = c.Ask(metadata)
			require.Equal(t, want == nil, err == nil)
		}
		require.EqualValues(t, kerr.IllegalSASLState, g.do(1, handshake).(*kmsg.SASLHandshakeResponse).ErrorCode)
	})
}

func TestUnauthenticatedClientsAreEvicted(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1, Broker: brokercfg.Config{MaxConnections: 10}}, func(t *testing.T, g *guarded) {
		early := g.dial(1, anybody("ann"))
		for range 100 {
			g.dial(1, nil)
			synctest.Wait()
		}
		require.Equal(t, 10, g.c.Broker(1).Server().Connections())
		late := g.dial(1, anybody("ann"))
		time.Sleep(12 * time.Second)
		require.Equal(t, 3, g.c.Broker(1).Server().Connections(), "those two, and the super user's")
		answerOn[kmsg.Response](t, early, &kmsg.MetadataRequest{})
		answerOn[kmsg.Response](t, late, &kmsg.MetadataRequest{})
		require.LessOrEqual(t, len(g.log.take()), 52)
	})
}

// Each unauthenticated client finishes the TLS handshake, announces the largest request that it may, and stalls.
func TestUnauthenticatedClientsCostLittle(t *testing.T) {
	const connections = 200
	ca := testcert.New(t.TempDir())
	secure, err := tlsconn.Load(tlsconn.Stores{KeyStore: ca.Issue("broker", "127.0.0.1"), TrustStore: ca.File})
	require.NoError(t, err)
	c := startTestCluster(t.Context(), t, localcluster.Config{Brokers: 1, Servers: 1, Listen: func(int32) []brokercfg.Listener {
		return []brokercfg.Listener{{Address: "mq-1:1"}, {Network: &brokercfg.TCPNetwork{}, TLS: secure, SASL: &sasl.Config{}}}
	}})
	held := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc + m.StackInuse)
	}
	before, addr := held(), c.Broker(1).Addrs()[1]
	for range connections {
		nc, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		t.Cleanup(func() { _ = nc.Close() })
		tc, err := tlsconn.Client(t.Context(), nc, addr, secure)
		require.NoError(t, err)
		_, err = tc.Write(append(binary.BigEndian.AppendUint32(nil, 64<<10), 0, byte(kmsg.ApiVersions), 0, 0))
		require.NoError(t, err)
	}
	each := (held() - before) / connections
	t.Logf("%d bytes of heap and stack for each", each)
	require.Less(t, each, int64(64<<10))
}

func TestPrincipalsTravel(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 2, Broker: brokercfg.Config{AutoCreateTopicsEnable: true}}, func(t *testing.T, g *guarded) {
		controller := g.c.Controller()
		ann := g.dial(3-controller, anybody("ann"))
		ann.Format = kmsg.NewRequestFormatter(kmsg.FormatterClientID("vivarium-forward"))
		g.only("ann", acl.Create, acl.Topic, "hers")
		both := creating("hers", 1)
		both.Topics = append(both.Topics, creating("his", 1).Topics...)
		created := answerOn[*kmsg.CreateTopicsResponse](t, ann, both).Topics
		require.Equal(t, "hers 0 his 29", fmt.Sprint(created[0].Topic, " ", created[0].ErrorCode, " ", created[1].Topic, " ", created[1].ErrorCode))

		seal := func(req kmsg.Request) kmsg.Request {
			envelope, err := backend.Seal(req)
			require.NoError(t, err)
			return envelope
		}
		sealed := func(sender string, to int32, principal string) (kerr.Code, error) {
			req := backend.OnBehalf{Request: creating("his", 1), Client: acl.Client{Principal: principal}}
			resp, err := backend.Unseal(req, answerOn[kmsg.Response](t, g.dial(to, anybody(sender)), seal(req)))
			if err != nil {
				return 0, err
			}
			return kerr.Code(resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode), nil
		}
		_, err := sealed("ann", controller, acl.Anonymous)
		require.ErrorContains(t, err, "CLUSTER_AUTHORIZATION_FAILED")
		code, _ := sealed("broker", controller, "User:ann")
		require.Equal(t, kerr.TopicAuthorizationFailed, code, "the controller checks for itself")
		code, _ = sealed("broker", 3-controller, acl.Anonymous)
		require.Equal(t, kerr.NotController, code, "nothing is forwarded twice")
		g.cutOff(g.dial(controller, anybody("broker")), seal(&kmsg.CreateACLsRequest{}), "an envelope without")
		require.EqualValues(t, kerr.ClusterAuthorizationFailed, answerOn[*kmsg.ControlledShutdownResponse](t, ann, &kmsg.ControlledShutdownRequest{Version: 3}).ErrorCode)

		for _, op := range []acl.Operation{acl.Create, acl.Describe, acl.All} {
			g.only("ann", op, acl.Topic, "auto")
			told := answerOn[*kmsg.MetadataResponse](t, ann, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("auto")}}})
			time.Sleep(time.Second)
			require.Equal(t, op != acl.All, told.Topics[0].ErrorCode == int16(kerr.TopicAuthorizationFailed))
			require.Equal(t, op == acl.All, g.c.Leader("auto", 0) > 0)
		}
		g.only("ann", acl.Write, acl.Topic, "*")
		ann.Format = kmsg.NewRequestFormatter(kmsg.FormatterClientID("__admin_client"))
		require.EqualValues(t, kerr.InvalidTopicException, answerOn[*kmsg.ProduceResponse](t, ann, producing(1, topicname.Offsets)).Topics[0].Partitions[0].ErrorCode)
	})
}

func TestRefusalsWithoutANameOrAnAnswer(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1, Broker: brokercfg.Config{Authorizer: &acl.Authorizer{AllowEveryoneIfNoACLFound: true}}}, func(t *testing.T, g *guarded) {
		ann, req := g.dial(1, anybody("ann")), fetchingSecret()
		req.SessionEpoch = 0
		first := answerOn[*kmsg.FetchResponse](t, ann, req)
		require.NotEmpty(t, first.Topics[0].Partitions[0].RecordBatches, "no ACL is about the topic")
		g.only("bob", acl.Describe, acl.Topic, "secret")
		req.SessionID, req.SessionEpoch, req.Topics = first.SessionID, 1, nil
		next := answerOn[*kmsg.FetchResponse](t, ann, req).Topics[0].Partitions[0]
		require.EqualValues(t, kerr.TopicAuthorizationFailed, next.ErrorCode, "although the session remembers it")
		require.Empty(t, next.RecordBatches)

		g.create("open", 1, 1, nil)
		for _, req := range []kmsg.Request{producing(0, "secret"), producing(0, "secret", "open")} {
			_, err := g.dial(1, anybody("ann")).Ask(req)
			require.ErrorIs(t, err, io.EOF)
		}
		synctest.Wait()
		require.Len(t, g.readAll(1, "secret", 0), 1)
		require.Len(t, g.readAll(1, "open", 0), 1)
	})
}

// aim fills a request so that it is about the topic "secret", or a group of that name, in some way.
func aim(rng *rand.Rand, v reflect.Value, id zklayout.ID) {
	switch v.Kind() {
	case reflect.Struct:
		for f, field := range v.Fields() {
			if f.Name != "Version" && f.Name != "UnknownTags" {
				aim(rng, field, id)
			}
		}
	case reflect.Pointer:
		if rng.IntN(3) > 0 {
			v.Set(reflect.New(v.Type().Elem()))
			aim(rng, v.Elem(), id)
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			v.SetBytes(records(nil, "intruder"))
			return
		}
		for range rng.IntN(3) {
			v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
			aim(rng, v.Index(v.Len()-1), id)
		}
	case reflect.Array:
		if rng.IntN(4) > 0 {
			v.Set(reflect.ValueOf([16]byte(id)))
		}
	case reflect.String:
		v.SetString([]string{"secret", "secret", "decoy"}[rng.IntN(3)])
	case reflect.Bool:
		v.SetBool(rng.IntN(2) > 0)
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt([]int64{0, 0, 0, -1, -1, 1, 2}[rng.IntN(7)])
	}
}

// Whatever a user without permissions sends, in every version of every API, changes no znode and no log, and shows
// neither records nor a name that it has not said.
func TestNoPermissionNoEffect(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1, Broker: brokercfg.Config{AutoCreateTopicsEnable: true}}, func(t *testing.T, g *guarded) {
		b, rng := g.c.Broker(1), rand.New(rand.NewPCG(1, 2))
		g.only("ann", acl.Read, acl.Topic, "decoy")
		g.do(1, &kmsg.FindCoordinatorRequest{CoordinatorKey: "secret"})
		g.do(1, &kmsg.FindCoordinatorRequest{Version: 1, CoordinatorType: 1, CoordinatorKey: "secret"})
		time.Sleep(time.Second)
		logs, err := b.Replicas("")
		require.NoError(t, err)
		ensemble, err := g.c.Ensemble().Connect(g.ctx)
		require.NoError(t, err)
		defer ensemble.Close()
		require.NoError(t, ensemble.AddWatch(g.ctx, "/", zk.WatchRecursive, func(ev zk.Event) {
			if len(ev.Path) > 1 {
				t.Errorf("%v", ev)
			}
		}))
		c, answered := g.dial(1, anybody("ann")), 0
		for key := range kmsg.Key(kmsg.MaxKey + 1) {
			for i := 0; key.Request() != nil && key != kmsg.SASLHandshake && i < 10*int(key.Request().MaxVersion()+1); i++ {
				req := key.Request()
				req.SetVersion(int16(i / 10))
				aim(rng, reflect.ValueOf(req).Elem(), b.View().Image().Topics.Get("secret").ID)
				if p, ok := req.(*kmsg.ProduceRequest); ok {
					p.Acks = 1
				}
				resp, err := c.Ask(req)
				if err != nil { // not served, or malformed
					c.Close()
					c, i = g.dial(1, anybody("ann")), i+2
					continue
				}
				answered++
				in, out := resp.AppendTo(nil), req.AppendTo(nil)
				require.NotContains(t, string(in), "classified", "%+v", req)
				require.False(t, strings.Contains(string(in), "secret") && !strings.Contains(string(out), "secret"), "%T %+v", req, req)
			}
		}
		time.Sleep(time.Second)
		after, err := b.Replicas("")
		require.NoError(t, err)
		require.Equal(t, logs, after)
		require.Greater(t, answered, 2000)
	})
}

// The times are the bubble's.
func TestThrottleTimes(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1, Broker: brokercfg.Config{QuotaWindow: time.Second}}, func(t *testing.T, g *guarded) {
		g.only("ann", acl.All, acl.Topic, "*")
		ann, user := g.dial(1, anybody("ann")), quota.Entity{User: quota.Named("ann")}
		pauses := func(req kmsg.Request) time.Duration { // as told, and as enforced on a client that does not listen
			millis, _ := answerOn[kmsg.Response](t, ann, req).(kmsg.ThrottleResponse).Throttle()
			began := time.Now()
			answerOn[kmsg.Response](t, ann, &kmsg.ApiVersionsRequest{})
			require.EqualValues(t, millis, time.Since(began).Milliseconds())
			return time.Since(began).Round(time.Millisecond)
		}
		require.Zero(t, pauses(producing(1, "secret")))
		g.limit(quota.Entity{Client: quota.Named("test")}, "producer_byte_rate", "50")
		require.Greater(t, pauses(producing(1, "secret")), time.Second)
		ann.Format = kmsg.NewRequestFormatter(kmsg.FormatterClientID("other"))
		require.Zero(t, pauses(producing(1, "secret")))
		g.limit(user, "controller_mutation_rate", "2")
		require.Equal(t, 2*time.Second, pauses(creating("six", 6)))

		g.limit(user, "consumer_byte_rate", "50")
		for _, version := range []int16{11, 12} {
			req := fetchingSecret()
			req.Version = version
			require.Greater(t, pauses(req), time.Second)
		}
		require.NotEmpty(t, answerOn[*kmsg.FetchResponse](t, ann, fetchingSecret()).Topics)
		ann = g.dial(1, anybody("ann"))
		require.Empty(t, answerOn[*kmsg.FetchResponse](t, ann, fetchingSecret()).Topics, "a new connection does not help")

		g.limit(quota.Entity{IP: quota.Default}, "connection_creation_rate", "2")
		var conns []*peer.Conn
		for range 10 {
			conns = append(conns, g.dial(1, nil))
		}
		synctest.Wait()
		served := 0
		for _, c := range conns {
			if _, err := c.Ask(&kmsg.ApiVersionsRequest{}); err == nil {
				served++
			}
		}
		require.Equal(t, 4, served, "two at once, two within a second")
	})
	withGuarded(t, localcluster.Config{Brokers: 1, Broker: brokercfg.Config{QuotaWindow: time.Second, MaxConnectionCreationRate: 2}}, func(t *testing.T, g *guarded) {
		time.Sleep(time.Second)
		began := time.Now()
		for range 10 {
			g.close()
			g.do(1, &kmsg.ApiVersionsRequest{})
			g.dial(1, anybody("broker")) // their listener is exempt
		}
		require.Equal(t, 4*time.Second, time.Since(began).Round(time.Millisecond))
	})
}

// A change begins with the list in the broker's image, which other changes outdate meanwhile.
func TestConcurrentChangesOfACLsKeepARevocation(t *testing.T) {
	withGuarded(t, localcluster.Config{Brokers: 1}, func(t *testing.T, g *guarded) {
		admin, secret := g.c.Broker(1).Admin(), acl.Resource{Type: acl.Topic, Pattern: acl.Literal, Name: "secret"}
		g.only("revoked", acl.Read, secret.Type, secret.Name)
		all := acl.Filter{Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}
		revoked := all
		revoked.Principal = new("User:revoked")
		changes := []acl.Change{{Remove: &revoked}}
		var want []acl.Entry
		for i := range 4 {
			want = append(want, acl.Entry{Principal: fmt.Sprint("User:", i), Host: "*", Operation: acl.Read, Permission: acl.Allow})
			changes = append(changes, acl.Change{Add: []acl.Entry{want[i]}})
		}
		outcomes := make(chan backend.Outcome, len(changes))
		memoryOf(g.c).Delay(datadir.BrokerName(1), "zk-1", time.Millisecond) // so all begin before one has written
		for _, change := range changes {
			go func() {
				_, out := admin.UpdateACLs(g.ctx, secret, change)
				outcomes <- out
			}()
		}
		for range changes {
			require.Zero(t, <-outcomes)
		}
		require.Equal(t, want, admin.Image().ACLs.List(secret).Select(&all))
	})
}

// Each fiftieth change removes the notifications that are old, also those that came after the broker last listed them.
func TestOldNotificationsExpire(t *testing.T) {
	if testing.Short() {
		t.Skip("runs a cluster for 16 virtual minutes")
	}
	withGuarded(t, localcluster.Config{Brokers: 1}, func(t *testing.T, g *guarded) {
		change := func(times int) {
			for i := range times {
				g.only(fmt.Sprint(i), acl.Read, acl.Topic, "secret")
			}
		}
		change(60)
		time.Sleep(16 * time.Minute)
		change(100)
		left, _, err := g.c.Broker(1).View().Session().ZK.Children(g.ctx, zklayout.LiteralACLChangesPath)
		require.NoError(t, err)
		require.Len(t, left, 100)
	})
}

func TestClusterOverTCPKeepsItsACLsFromClientsOfZookeeper(t *testing.T) {
	ctx := t.Context()
	cfg := mq.ClusterConfig{
		Brokers: 1, Servers: 1, Broker: mq.Config{Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}},
		Network: &struct {
			net.Dialer
			net.ListenConfig
		}{},
	}
	_, err := mq.StartCluster(ctx, cfg)
	require.ErrorContains(t, err, "ClusterConfig.Zookeeper.Auth")

	cfg.Zookeeper.Auth = []zk.Auth{zk.DigestAuth("broker", "secret")}
	cluster, err := mq.StartCluster(ctx, cfg)
	require.NoError(t, err)
	defer cluster.Close()
	client, err := cluster.Connect(ctx)
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateACLs(ctx, mq.ACL{Principal: "User:ann", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "orders"}))

	stranger, err := zk.Connect(ctx, cluster.Ensemble().ClientConfig())
	require.NoError(t, err)
	defer stranger.Close()
	require.ErrorIs(t, stranger.Put(ctx, "/kafka-acl/Topic/orders", nil), zk.ErrNoAuth)
}
