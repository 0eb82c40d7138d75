//go:build integration

package server_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

var brokersLogin = zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "secret"}}

// withGuardedMachines has nodes with TLS and an authorizer. The application's certificate is of the same authority, and
// even names their hosts.
func withGuardedMachines(t *testing.T, fn func(m *harness.Machines, application *tls.Config)) {
	ca := testcert.New(t.TempDir())
	stores := func(name string) mq.TLSStores {
		return mq.TLSStores{KeyStore: ca.Issue(name, "a", "b", "c", "d", "x"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}
	}
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.TLS = harness.LoadTLS(m.T, stores("node"))
		m.Config.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:CN=node,O=Example"}}
		fn(m, harness.LoadTLS(m.T, stores("shop")))
	})
}

// withSecretMachines has nodes with a shared secret and an authorizer, which may start without a ZooKeeper login.
func withSecretMachines(t *testing.T, fn func(m *harness.Machines, application *tls.Config)) {
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, secret.Keep(file))
	harness.WithMachines(t, func(m *harness.Machines) {
		secure, err := mq.SecretTLS(file, "a", "b", "c", "x")
		require.NoError(m, err)
		m.Config.TLS = secure
		m.Config.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:CN=vivarium"}}
		fn(m, secure)
	})
}

func logIn(m *harness.Machines) {
	m.Config.Broker.ZookeeperSetACL, m.Config.Broker.Zookeeper = true, brokersLogin
}

func restart(m *harness.Machines, id int32) {
	m.Kill(id)
	m.Start(id)
	awaitReady(m, id)
}

func session(m *harness.Machines, host string, secure *tls.Config, login *zk.SASLLogin) *zk.Client {
	c, err := zk.Connect(m.Ctx, zk.ClientConfig{Servers: []string{host}, Network: m.Network, TLS: secure, SASL: login})
	require.NoError(m, err)
	m.Cleanup(c.Abandon)
	return c
}

// administer has the brokers create znodes of the kinds that a load does not.
func (l *nodeLoad) administer(name string) {
	m := l.m
	require.NoError(m, l.SetSCRAMPassword(m.Ctx, mq.SCRAMUser{Name: name}, "open sesame"))
	require.NoError(m, l.CreateACLs(m.Ctx, mq.ACL{Principal: "User:shop", Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: name}))
	require.NoError(m, l.AlterQuotas(m.Ctx, mq.QuotaEntity{ClientID: name}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
	require.NoError(m, l.CreateTopic(m.Ctx, mq.TopicSpec{Name: name, Partitions: 2}))
}

// requireClosed tries every znode but ZooKeeper's and those with "shop" in their paths, and the names that brokers may
// need.
func requireClosed(m *harness.Machines, app *zk.Client) {
	brokers, seen := session(m, "a", m.Config.TLS, brokersLogin.SASL), 0
	refused := func(path string) {
		for _, op := range []zk.Op{zk.SetOp(path, nil, zk.AnyVersion), zk.DeleteOp(path, zk.AnyVersion), zk.CreateOp(path+"/x", nil, zk.Ephemeral)} {
			_, err := app.Multi(m.Ctx, op)
			require.ErrorIs(m, err, zk.ErrNoAuth, path)
		}
		_, err := app.SetACL(m.Ctx, path, zk.AnyVersion, zk.WorldACL(zk.PermAll))
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	for paths := []string{"/"}; len(paths) > 0; paths = paths[1:] {
		names, _, err := brokers.Children(m.Ctx, paths[0])
		require.NoError(m, err, paths[0])
		for _, name := range names {
			if path := zk.JoinPath(paths[0], name); path != "/zookeeper" && !strings.Contains(path, "shop") {
				_, _, err := app.Get(m.Ctx, path)
				require.ErrorIs(m, err, zk.ErrNoAuth, path)
				refused(path)
				paths, seen = append(paths, path), seen+1
			}
		}
	}
	require.Greater(m, seen, 60)
	for _, path := range []string{"/controller", "/feature", "/zookeeper/quota/brokers/zookeeper_limits"} {
		_, err := app.Create(m.Ctx, path, nil, zk.Ephemeral)
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	for _, path := range []string{"/", zk.ConfigPath} {
		_, err := app.SetACL(m.Ctx, path, zk.AnyVersion, zk.WorldACL(zk.PermAll))
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	_, _, err := app.Reconfig(m.Ctx, zk.Reconfiguration{Leaving: []int64{3}, Version: -1})
	require.ErrorIs(m, err, zk.ErrNoAuth)
	require.NoError(m, app.EnsurePath(m.Ctx, "/shop-own/locks"))
	require.NoError(m, app.DeleteAll(m.Ctx, "/shop-own"))
}

// joins reports whether a ZooKeeper server without the brokers' login gets the znodes from node 1 and its peers.
func joins(m *harness.Machines, id int64, host string, secure *tls.Config) bool {
	servers := m.Nodes[1].Server().Membership().Servers
	if int(id) > len(servers) {
		servers = append(servers[:len(servers):len(servers)], zk.ServerSpec{ID: id, Peer: host + ":2888", Observer: true})
	}
	s, err := zk.StartServer(m.Ctx, zk.Config{ID: id, Servers: servers, ReconfigEnabled: true, Peers: m.Network.Host(host), PeerTLS: secure, TickTime: 200 * time.Millisecond})
	require.NoError(m, err)
	defer s.Close()
	ctx, cancel := context.WithTimeout(m.Ctx, 2*time.Second)
	defer cancel()
	return s.Ready(ctx) == nil
}

func TestClosedNodes(t *testing.T) {
	withGuardedMachines(t, func(m *harness.Machines, application *tls.Config) {
		logIn(m)
		startAlone(m)
		require.Empty(m, m.Nodes[1].HealthDetails())
		l := startLoad(m)
		m.Start(2, 3)
		awaitReady(m, 1, 2, 3)
		l.administer("ann")
		requireClosed(m, session(m, "b", application, nil))
		require.False(m, joins(m, 200, "x", application), "a server that is not listed")
		require.False(m, joins(m, 200, "x", m.Config.TLS), "even with a node's certificate")

		m.Kill(3)
		require.False(m, joins(m, 3, "c", application), "a client under the id of a member")
		restart(m, 1)
		m.Start(3)
		awaitReady(m, 3)
		m.Kill(3)
		require.False(m, joins(m, 3, "c", application), "after a restart")
		require.True(m, joins(m, 3, "c", m.Config.TLS), "the member itself, as an older release")

		m.Config.Hosts, m.Disks[3] = []string{"a", "b", "d"}, vfs.NewMem()
		m.Config.Broker.Zookeeper = zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("kafka", "guessed")}}
		require.ErrorContains(m, m.TryAll(time.Minute, 3), "this broker has no access")
		logIn(m)
		m.Start(3) // a new machine at a new address
		awaitReady(m, 3)

		m.Config.Hosts = append(m.Config.Hosts, "x")
		m.Config.Broker.ZookeeperSetACL, m.Config.Broker.Zookeeper = false, zk.ClientConfig{}
		authorizer := m.Config.Broker.Authorizer
		m.Config.Broker.Authorizer = nil // it needs the login
		require.ErrorContains(m, m.TryAll(time.Minute, 4), "this broker has no access")
		m.Config.Broker.Authorizer = authorizer
		m.Config.Broker.ZookeeperSetACL, m.Config.Broker.Zookeeper.SASL = true, &zk.SASLLogin{User: "kafka", Password: "the next"}
		require.ErrorContains(m, m.TryAll(time.Minute, 4), "refuse this broker's login")
		m.Config.Hosts = m.Config.Hosts[:3]
		for id := range int32(3) { // the password changes
			restart(m, id+1)
		}
		l.finish()
	})
}

// A node on a new disk has never seen the member that is down, and learns of it from the other.
func TestReplacedNodeKnowsAbsentMembers(t *testing.T) {
	withGuardedMachines(t, func(m *harness.Machines, application *tls.Config) {
		logIn(m)
		m.Config.Hosts = []string{"a", "b", "c", "d"}
		m.Start(1, 2, 3, 4)
		m.Kill(2, 4)
		m.Disks[2] = vfs.NewMem()
		require.Error(m, m.TryAll(2*time.Second, 2), "there is no quorum")
		known, err := vfs.ReadFile(m.Disks[2], "data/zk-2/proved", 1<<10)
		require.NoError(m, err)
		require.EqualValues(m, 4, known[0])
	})
}

func TestClosingRunningNodes(t *testing.T) {
	withSecretMachines(t, func(m *harness.Machines, application *tls.Config) {
		m.Start(1, 2, 3)
		l, app := startLoad(m), session(m, "a,b,c", application, nil)
		own := []string{"/shop/orders", "/config/shop", "/cluster/shop", "/brokers-shop"}
		for _, path := range own {
			require.NoError(m, app.EnsurePath(m.Ctx, path))
		}
		require.NoError(m, app.EnsurePath(m.Ctx, "/brokers/of-a-later-release/x"))
		require.True(m, joins(m, 200, "x", application), "the cluster is open")
		require.NoError(m, m.Nodes[1].Health())
		require.Empty(m, m.Nodes[1].HealthDetails(), "only the secret's holders reach the znodes")

		open := m.Config
		logIn(m)
		restart(m, 1)
		l.administer("ann")
		restart(m, 2)
		l.administer("bob")
		m.Kill(3)
		time.Sleep(10 * time.Second) // virtual: node 3 is not registered, and may come back as it was
		require.Contains(m, m.Nodes[1].HealthDetails()[0], "brokers [3] do not")
		m.Config.Broker.Zookeeper = zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("kafka", "another")}}
		restart(m, 3)
		l.goesOn()
		require.Contains(m, m.Nodes[1].HealthDetails()[0], "brokers [3] do not")
		m.Config = open
		restart(m, 3)
		l.goesOn()

		logIn(m)
		restart(m, 3)
		testwait.Until(m.T, "the znodes stay open", func() bool {
			return len(m.Nodes[1].HealthDetails())+len(m.Nodes[2].HealthDetails())+len(m.Nodes[3].HealthDetails()) == 0
		})
		l.administer("eve")
		requireClosed(m, app)
		require.False(m, joins(m, 200, "x", application))
		for _, path := range append(own, "/", "/zookeeper") {
			list, _, err := app.ACL(m.Ctx, path)
			require.NoError(m, err)
			require.Equal(m, []zk.ACL{zk.WorldACL(zk.PermAll)}, list, path)
		}
		_, err := app.Set(m.Ctx, "/config/shop", nil, zk.AnyVersion)
		require.NoError(m, err)

		m.Kill(2)
		m.Config = open
		require.ErrorContains(m, m.TryAll(time.Minute, 2), "it needs ZookeeperSetACL")
		l.finish()
	})
}

// A closing that a kill has interrupted goes on, and a znode that the brokers cannot close is named.
func TestNodeFinishesClosing(t *testing.T) {
	withSecretMachines(t, func(m *harness.Machines, application *tls.Config) {
		startAlone(m)
		app := session(m, "a", application, nil)
		_, err := app.Create(m.Ctx, "/kafka-acl/Topic/planted", nil, zk.Persistent, zk.AuthACL(zk.PermAll))
		require.NoError(m, err)
		_, err = app.SetACL(m.Ctx, "/brokers/ids", zk.AnyVersion, zk.SASLACL(zk.PermAll, "kafka"))
		require.NoError(m, err)
		m.Kill(1)
		logIn(m)
		startAlone(m)
		testwait.Until(m.T, "the znode is not named", func() bool {
			return strings.Contains(strings.Join(m.Nodes[1].HealthDetails(), ""), "/kafka-acl/Topic/planted")
		})
		_, _, err = app.Children(m.Ctx, "/config/users")
		require.ErrorIs(m, err, zk.ErrNoAuth)
		require.NoError(m, session(m, "a", m.Config.TLS, brokersLogin.SASL).Delete(m.Ctx, "/kafka-acl/Topic/planted", zk.AnyVersion))
		testwait.Until(m.T, "the warning stays", func() bool { return len(m.Nodes[1].HealthDetails()) == 0 })
	})
}

func TestClosedNodeSettings(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Broker.ZookeeperSetACL = true
		require.ErrorContains(m, m.TryAll(time.Minute, 1), "ZookeeperSetACL needs a login")
		logIn(m)
		m.Config.Server.SASLUsers = map[string]string{"kafka": "another"}
		require.ErrorContains(m, m.TryAll(time.Minute, 1), "another password")

		m.Config.Server, m.Config.Broker.Zookeeper.Chroot = zk.Config{}, "/mq/one"
		m.Config.Broker.Listeners = []mq.Listener{{}, {Name: "APPS", Address: ":9094"}}
		startAlone(m)
		require.Equal(m, []string{"a:9092", "a:9094"}, m.Nodes[1].Broker().Addrs())
		app := session(m, "a", nil, nil)
		require.ErrorIs(m, app.Delete(m.Ctx, "/mq/one/controller", zk.AnyVersion), zk.ErrNoAuth)
		require.NoError(m, app.EnsurePath(m.Ctx, "/controller"))

		m.Kill(1)
		m.Config.Server.SkipACL, m.Config.Broker.Authorizer = true, &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true}
		startAlone(m)
		require.Contains(m, m.Nodes[1].HealthDetails()[0], "SkipACL")
	})
}

// Brokers on an ensemble of its own close their znodes as Kafka's do: others still read what holds no passwords.
func TestClosingRunningBrokers(t *testing.T) {
	harness.InBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()
		var brokers [2]*mq.Broker
		disks := [2]vfs.FS{vfs.NewMem(), vfs.NewMem()}
		start := func(i int, closed bool) (warned bool) {
			var log bytes.Buffer
			cfg := mq.Config{
				BrokerID: int32(i), FS: disks[i], Network: ensemble.Network(), Zookeeper: ensemble.ClientConfig(), ZookeeperSetACL: closed,
				Listeners: []mq.Listener{{Address: harness.SecuredHosts[i] + ":9092"}}, Authorizer: &mq.AuthorizerConfig{AllowEveryoneIfNoACLFound: true},
				Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
			}
			cfg.Zookeeper.Chroot = "/kafka"
			if closed {
				cfg.Zookeeper.Auth = []zk.Auth{zk.DigestAuth("kafka", "k")}
			}
			if brokers[i] != nil {
				require.NoError(t, brokers[i].Shutdown(ctx))
			}
			brokers[i], err = mq.StartBroker(ctx, cfg)
			require.NoError(t, err)
			require.NoError(t, brokers[i].Health())
			synctest.Wait()
			return strings.Contains(log.String(), "znodes with ACLs and users are open")
		}
		for i := range brokers {
			require.True(t, start(i, false))
			defer func() { _ = brokers[i].Close() }()
		}
		require.True(t, start(0, true))
		start(1, true)
		testwait.Until(t, "the znodes stay open", func() bool { return len(brokers[0].HealthDetails())+len(brokers[1].HealthDetails()) == 0 })
		require.False(t, start(0, true))

		other, err := ensemble.Connect(ctx)
		require.NoError(t, err)
		defer other.Close()
		_, _, err = other.Get(ctx, "/kafka/brokers/ids/1")
		require.NoError(t, err)
		_, _, err = other.Children(ctx, "/kafka/config/users")
		require.ErrorIs(t, err, zk.ErrNoAuth)
		require.ErrorIs(t, other.EnsurePath(ctx, "/kafka/kafka-acl/Topic/any"), zk.ErrNoAuth)
		require.ErrorIs(t, other.Delete(ctx, "/kafka/controller_epoch", zk.AnyVersion), zk.ErrNoAuth)
	})
}

func TestNodeWithAnAuthorizerProtectsItsZnodesOrDoesNotStart(t *testing.T) {
	withGuardedMachines(t, func(m *harness.Machines, application *tls.Config) {
		require.ErrorContains(m, m.TryAll(time.Minute, 1), "Broker.Zookeeper.SASL")

		m.Config.Broker.Zookeeper = brokersLogin
		m.Start(1, 2, 3)
		startLoad(m).finish()
		requireClosed(m, session(m, "a,b,c", application, nil))
	})
}
