package mq

import (
	"bytes"
	"context"
	"crypto/tls"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

var brokersLogin = zk.ClientConfig{SASL: &zk.SASLLogin{User: "kafka", Password: "secret"}}

// withGuardedMachines has nodes with TLS and an authorizer. The application's certificate is of the same authority, and
// even names their hosts.
func withGuardedMachines(t *testing.T, fn func(m *machines, application *tls.Config)) {
	ca := testcert.New(t.TempDir())
	stores := func(name string) TLSStores {
		return TLSStores{KeyStore: ca.Issue(name, "a", "b", "c", "d", "x"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert}
	}
	withMachines(t, func(m *machines) {
		m.cfg.TLS = loaded(m.T, stores("node"))
		m.cfg.Broker.Authorizer = &AuthorizerConfig{SuperUsers: []string{"User:CN=node,O=Example"}}
		fn(m, loaded(m.T, stores("shop")))
	})
}

func (m *machines) logIn() { m.cfg.Broker.ZookeeperSetACL, m.cfg.Broker.Zookeeper = true, brokersLogin }

func (m *machines) restart(id int32) {
	m.kill(id)
	m.start(id)
	m.ready(id)
}

func (m *machines) session(host string, secure *tls.Config, login *zk.SASLLogin) *zk.Client {
	c, err := zk.Connect(m.ctx, zk.ClientConfig{Servers: []string{host}, Network: m.network, TLS: secure, SASL: login})
	require.NoError(m, err)
	m.Cleanup(c.Abandon)
	return c
}

// administer has the brokers create znodes of the kinds that a load does not.
func (l *nodeLoad) administer(name string) {
	m := l.m
	require.NoError(m, l.SetSCRAMPassword(m.ctx, SCRAMUser{Name: name}, "open sesame"))
	require.NoError(m, l.CreateACLs(m.ctx, ACL{Principal: "User:shop", Operation: ACLRead, Resource: ACLTopic, Name: name}))
	require.NoError(m, l.AlterQuotas(m.ctx, QuotaEntity{ClientID: name}, ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
	require.NoError(m, l.CreateTopic(m.ctx, TopicSpec{Name: name, Partitions: 2}))
}

// requireClosed tries every znode but ZooKeeper's and those with "shop" in their paths, and the names that brokers may
// need.
func (m *machines) requireClosed(app *zk.Client) {
	brokers, seen := m.session("a", m.cfg.TLS, brokersLogin.SASL), 0
	refused := func(path string) {
		for _, op := range []zk.Op{zk.SetOp(path, nil, zk.AnyVersion), zk.DeleteOp(path, zk.AnyVersion), zk.CreateOp(path+"/x", nil, zk.Ephemeral)} {
			_, err := app.Multi(m.ctx, op)
			require.ErrorIs(m, err, zk.ErrNoAuth, path)
		}
		_, err := app.SetACL(m.ctx, path, zk.AnyVersion, zk.WorldACL(zk.PermAll))
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	for paths := []string{"/"}; len(paths) > 0; paths = paths[1:] {
		names, _, err := brokers.Children(m.ctx, paths[0])
		require.NoError(m, err, paths[0])
		for _, name := range names {
			if path := zk.JoinPath(paths[0], name); path != "/zookeeper" && !strings.Contains(path, "shop") {
				_, _, err := app.Get(m.ctx, path)
				require.ErrorIs(m, err, zk.ErrNoAuth, path)
				refused(path)
				paths, seen = append(paths, path), seen+1
			}
		}
	}
	require.Greater(m, seen, 60)
	for _, path := range []string{"/controller", "/feature", "/zookeeper/quota/brokers/zookeeper_limits"} {
		_, err := app.Create(m.ctx, path, nil, zk.Ephemeral)
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	for _, path := range []string{"/", zk.ConfigPath} {
		_, err := app.SetACL(m.ctx, path, zk.AnyVersion, zk.WorldACL(zk.PermAll))
		require.ErrorIs(m, err, zk.ErrNoAuth, path)
	}
	_, _, err := app.Reconfig(m.ctx, zk.Reconfiguration{Leaving: []int64{3}, Version: -1})
	require.ErrorIs(m, err, zk.ErrNoAuth)
	require.NoError(m, app.EnsurePath(m.ctx, "/shop-own/locks"))
	require.NoError(m, app.DeleteAll(m.ctx, "/shop-own"))
}

// joins reports whether a ZooKeeper server without the brokers' login gets the znodes from node 1 and its peers.
func (m *machines) joins(id int64, host string, secure *tls.Config) bool {
	servers := m.nodes[1].Server().Membership().Servers
	if int(id) > len(servers) {
		servers = append(servers[:len(servers):len(servers)], zk.ServerSpec{ID: id, Peer: host + ":2888", Observer: true})
	}
	s, err := zk.StartServer(m.ctx, zk.Config{ID: id, Servers: servers, ReconfigEnabled: true, Peers: m.network.Host(host), PeerTLS: secure, TickTime: 200 * time.Millisecond})
	require.NoError(m, err)
	defer s.Close()
	ctx, cancel := context.WithTimeout(m.ctx, 2*time.Second)
	defer cancel()
	return s.Ready(ctx) == nil
}

func TestClosedNodes(t *testing.T) {
	withGuardedMachines(t, func(m *machines, application *tls.Config) {
		m.logIn()
		m.startAlone()
		require.Empty(m, m.nodes[1].HealthDetails())
		l := m.load()
		m.start(2, 3)
		m.ready(1, 2, 3)
		l.administer("ann")
		m.requireClosed(m.session("b", application, nil))
		require.False(m, m.joins(200, "x", application), "a server that is not listed")
		require.False(m, m.joins(200, "x", m.cfg.TLS), "even with a node's certificate")

		m.kill(3)
		require.False(m, m.joins(3, "c", application), "a client under the id of a member")
		m.restart(1)
		m.start(3)
		m.ready(3)
		m.kill(3)
		require.False(m, m.joins(3, "c", application), "after a restart")
		require.True(m, m.joins(3, "c", m.cfg.TLS), "the member itself, as an older release")

		m.cfg.Hosts, m.disks[3] = []string{"a", "b", "d"}, vfs.NewMem()
		m.cfg.Broker.Zookeeper = zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("kafka", "guessed")}}
		require.ErrorContains(m, m.tryAll(time.Minute, 3), "closed to this broker")
		m.logIn()
		m.start(3) // a new machine at a new address
		m.ready(3)

		m.cfg.Hosts = append(m.cfg.Hosts, "x")
		m.cfg.Broker.ZookeeperSetACL, m.cfg.Broker.Zookeeper = false, zk.ClientConfig{}
		require.ErrorContains(m, m.tryAll(time.Minute, 4), "closed to this broker")
		m.cfg.Broker.ZookeeperSetACL, m.cfg.Broker.Zookeeper.SASL = true, &zk.SASLLogin{User: "kafka", Password: "the next"}
		require.ErrorContains(m, m.tryAll(time.Minute, 4), "refuse this broker's login")
		m.cfg.Hosts = m.cfg.Hosts[:3]
		for id := range int32(3) { // the password changes
			m.restart(id + 1)
		}
		l.finish()
	})
}

// A node on a new disk has never seen the member that is down, and learns of it from the other.
func TestReplacedNodeKnowsAbsentMembers(t *testing.T) {
	withGuardedMachines(t, func(m *machines, application *tls.Config) {
		m.logIn()
		m.cfg.Hosts = []string{"a", "b", "c", "d"}
		m.start(1, 2, 3, 4)
		m.kill(2, 4)
		m.disks[2] = vfs.NewMem()
		require.Error(m, m.tryAll(2*time.Second, 2), "there is no quorum")
		known, err := vfs.ReadFile(m.disks[2], "data/zk-2/proved", 1<<10)
		require.NoError(m, err)
		require.EqualValues(m, 4, known[0])
	})
}

func TestClosingRunningNodes(t *testing.T) {
	withGuardedMachines(t, func(m *machines, application *tls.Config) {
		m.start(1, 2, 3)
		l, app := m.load(), m.session("a,b,c", application, nil)
		own := []string{"/shop/orders", "/config/shop", "/cluster/shop", "/brokers-shop"}
		for _, path := range own {
			require.NoError(m, app.EnsurePath(m.ctx, path))
		}
		require.NoError(m, app.EnsurePath(m.ctx, "/brokers/of-a-later-release/x"))
		require.True(m, m.joins(200, "x", application), "the cluster is open")
		require.NoError(m, m.nodes[1].Health())
		require.Contains(m, m.nodes[1].HealthDetails()[0], "set ZookeeperSetACL")

		open := m.cfg
		m.logIn()
		m.restart(1)
		l.administer("ann")
		m.restart(2)
		l.administer("bob")
		m.kill(3)
		time.Sleep(10 * time.Second) // virtual: node 3 is not registered, and may come back as it was
		require.Contains(m, m.nodes[1].HealthDetails()[0], "brokers [3] do not")
		m.cfg.Broker.Zookeeper = zk.ClientConfig{Auth: []zk.Auth{zk.DigestAuth("kafka", "another")}}
		m.restart(3)
		l.goesOn()
		require.Contains(m, m.nodes[1].HealthDetails()[0], "brokers [3] do not")
		m.cfg = open
		m.restart(3)
		l.goesOn()

		m.logIn()
		m.restart(3)
		testwait.Until(m.T, "the znodes stay open", func() bool {
			return len(m.nodes[1].HealthDetails())+len(m.nodes[2].HealthDetails())+len(m.nodes[3].HealthDetails()) == 0
		})
		l.administer("eve")
		m.requireClosed(app)
		require.False(m, m.joins(200, "x", application))
		for _, path := range append(own, "/", "/zookeeper") {
			list, _, err := app.ACL(m.ctx, path)
			require.NoError(m, err)
			require.Equal(m, []zk.ACL{zk.WorldACL(zk.PermAll)}, list, path)
		}
		_, err := app.Set(m.ctx, "/config/shop", nil, zk.AnyVersion)
		require.NoError(m, err)

		m.kill(2)
		m.cfg = open
		require.ErrorContains(m, m.tryAll(time.Minute, 2), "it needs ZookeeperSetACL")
		l.finish()
	})
}

// A closing that a kill has interrupted goes on, and a znode that the brokers cannot close is named.
func TestNodeFinishesClosing(t *testing.T) {
	withGuardedMachines(t, func(m *machines, application *tls.Config) {
		m.startAlone()
		app := m.session("a", application, nil)
		_, err := app.Create(m.ctx, "/kafka-acl/Topic/planted", nil, zk.Persistent, zk.AuthACL(zk.PermAll))
		require.NoError(m, err)
		_, err = app.SetACL(m.ctx, "/brokers/ids", zk.AnyVersion, zk.SASLACL(zk.PermAll, "kafka"))
		require.NoError(m, err)
		m.kill(1)
		m.logIn()
		m.startAlone()
		testwait.Until(m.T, "the znode is not named", func() bool {
			return strings.Contains(strings.Join(m.nodes[1].HealthDetails(), ""), "/kafka-acl/Topic/planted")
		})
		_, _, err = app.Children(m.ctx, "/config/users")
		require.ErrorIs(m, err, zk.ErrNoAuth)
		require.NoError(m, m.session("a", m.cfg.TLS, brokersLogin.SASL).Delete(m.ctx, "/kafka-acl/Topic/planted", zk.AnyVersion))
		testwait.Until(m.T, "the warning stays", func() bool { return len(m.nodes[1].HealthDetails()) == 0 })
	})
}

func TestClosedNodeSettings(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Broker.ZookeeperSetACL = true
		require.ErrorContains(m, m.tryAll(time.Minute, 1), "ZookeeperSetACL needs a login")
		m.logIn()
		m.cfg.Server.SASLUsers = map[string]string{"kafka": "another"}
		require.ErrorContains(m, m.tryAll(time.Minute, 1), "another password")

		m.cfg.Server, m.cfg.Broker.Zookeeper.Chroot = zk.Config{}, "/mq/one"
		m.cfg.Broker.Listeners = []Listener{{}, {Name: "APPS", Address: ":9094"}}
		m.startAlone()
		require.Equal(m, []string{"a:9092", "a:9094"}, m.nodes[1].Broker().Addrs())
		app := m.session("a", nil, nil)
		require.ErrorIs(m, app.Delete(m.ctx, "/mq/one/controller", zk.AnyVersion), zk.ErrNoAuth)
		require.NoError(m, app.EnsurePath(m.ctx, "/controller"))

		m.kill(1)
		m.cfg.Server.SkipACL, m.cfg.Broker.Authorizer = true, &AuthorizerConfig{AllowEveryoneIfNoACLFound: true}
		m.startAlone()
		require.Contains(m, m.nodes[1].HealthDetails()[0], "SkipACL")
	})
}

// Brokers on an ensemble of its own close their znodes as Kafka's do: others still read what holds no passwords.
func TestClosingRunningBrokers(t *testing.T) {
	inBubble(t, time.Minute, func(ctx context.Context, t *testing.T) {
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()
		var brokers [2]*Broker
		disks := [2]vfs.FS{vfs.NewMem(), vfs.NewMem()}
		start := func(i int, closed bool) (warned bool) {
			var log bytes.Buffer
			cfg := Config{
				BrokerID: int32(i), FS: disks[i], Network: ensemble.Network(), Zookeeper: ensemble.ClientConfig(), ZookeeperSetACL: closed,
				Listeners: []Listener{{Address: securedHosts[i] + ":9092"}}, Authorizer: &AuthorizerConfig{AllowEveryoneIfNoACLFound: true},
				Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
			}
			cfg.Zookeeper.Chroot = "/kafka"
			if closed {
				cfg.Zookeeper.Auth = []zk.Auth{zk.DigestAuth("kafka", "k")}
			}
			if brokers[i] != nil {
				require.NoError(t, brokers[i].Shutdown(ctx))
			}
			brokers[i], err = StartBroker(ctx, cfg)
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
