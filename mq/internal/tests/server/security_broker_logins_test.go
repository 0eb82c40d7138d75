//go:build integration

package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/zk"
)

// startWithListener starts a broker that has a further listener, and returns it with its log.
func startWithListener(t *testing.T, l mq.Listener) (*mqtest.Cluster, *testlog.Buffer) {
	log := new(testlog.Buffer)
	l.Name, l.Address, l.Advertised = "USERS", "mq-1:9094", "mq-1:9094"
	return mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: log.Logger(), Listen: func(int32) []mq.Listener {
		return []mq.Listener{{Address: "mq-1:9092"}, l}
	}}), log
}

func TestWithdrawnPasswordEndsItsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, path := t.Context(), filepath.Join(t.TempDir(), "jaas.conf")
		write := func(users string) {
			text := `KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_kept="secret" ` + users + "; };"
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		}
		write(`user_deleted="secret" user_replaced="secret"`)
		file, err := mq.ParseConfig("server.properties", strings.NewReader("zookeeper.connect=localhost\nbroker.id=1\n"+
			"listeners=PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094\nsasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512"))
		require.NoError(t, err)
		file.JAASFile = path
		cfg, err := file.BrokerConfig()
		require.NoError(t, err)
		cluster, log := startWithListener(t, cfg.Listeners[1])
		admin := cluster.Connect()
		connect := func(mechanism, user, password string) (*mq.Client, error) {
			login := &mq.SASLLogin{Mechanism: mechanism, User: user, Password: password}
			return mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"mq-1:9094"}, Network: cluster.Network, SASL: login})
		}

		var clients []*mq.Client
		for _, user := range []string{"kept", "deleted", "replaced"} {
			require.NoError(t, admin.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: user}, "secret"))
			for _, mechanism := range []string{"PLAIN", "SCRAM-SHA-512"} {
				client, err := connect(mechanism, user, "secret")
				require.NoError(t, err)
				defer client.Close()
				_, err = client.Quotas(ctx)
				require.NoError(t, err)
				clients = append(clients, client)
			}
		}

		_, err = connect("PLAIN", "kept", "wrong")
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
		synctest.Wait()
		require.Equal(t, 1, log.Count("login refused"))
		require.EqualValues(t, 1, cluster.Broker(1).Stats().RefusedLogins)

		write(`user_replaced="new"`)
		require.NoError(t, admin.DeleteSCRAMPassword(ctx, mq.SCRAMUser{Name: "deleted"}))
		require.NoError(t, admin.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "replaced"}, "new"))
		testwait.Sleep(3 * time.Second)
		for _, client := range clients {
			_, err := client.Quotas(ctx)
			if login := client.Config().SASL; login.User == "kept" {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed, login)
			}
		}
		require.NotContains(t, log.String(), "User:kept")

		client, err := connect("PLAIN", "replaced", "new")
		require.NoError(t, err)
		require.NoError(t, client.Close())
	})
}

// requireWithdrawal checks that withdraw replaces the password "old" of ann by "new", and removes bob.
func requireWithdrawal(t *testing.T, l mq.Listener, mechanism string, withdraw func()) {
	cluster, _ := startWithListener(t, l)
	connect := func(user, password string) *mq.Client {
		login := &mq.SASLLogin{Mechanism: mechanism, User: user, Password: password}
		client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{"mq-1:9094"}, Network: cluster.Network, SASL: login})
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		_, err = client.Quotas(t.Context())
		require.NoError(t, err)
		return client
	}
	clients := []*mq.Client{connect("ann", "old"), connect("bob", "old")}

	withdraw()
	testwait.Sleep(3 * time.Second)
	for _, client := range clients {
		_, err := client.Quotas(t.Context())
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
	}
	connect("ann", "new")
}

func TestConfiguredSCRAMPasswordIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var withdrawn atomic.Bool
		users := &mq.SASLConfig{
			SCRAMUsers:    map[string]string{"ann": "old", "bob": "old"},
			SCRAMPassword: func(user string) (string, bool) { return map[string]string{"ann": "new"}[user], withdrawn.Load() },
		}
		requireWithdrawal(t, mq.Listener{SASL: users}, "SCRAM-SHA-256", func() { withdrawn.Store(true) })
	})
}

func TestInlinePasswordIsWithdrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const inline = "listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
		path := filepath.Join(t.TempDir(), "server.properties")
		write := func(rest string) {
			text := "\ufeffzookeeper.connect=localhost\r\nbroker.id=1\r\nsasl.enabled.mechanisms=PLAIN\r\n" +
				"listeners=PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094\r\n" + inline + rest
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		}
		listenerOf := func(file *mq.FileConfig, err error) mq.Listener {
			require.NoError(t, err)
			file.Logger = slog.New(slog.DiscardHandler)
			cfg, err := file.BrokerConfig()
			require.NoError(t, err)
			return cfg.Listeners[1]
		}
		write(`user_ann="old" user_bob="old";`)
		overridden := mq.ConfigSources{File: path, Overrides: []string{inline + `user_eve="old";`}}
		require.Nil(t, listenerOf(overridden.Load()).SASL.PlainPassword, "the file's line does not count")
		require.NotNil(t, listenerOf(mq.LoadConfig(path)).SASL.PlainPassword)
		l := listenerOf(mq.ConfigSources{File: path}.Load())

		write(`user_ann="ne`) // a half-written file changes nothing
		requireWithdrawal(t, l, "PLAIN", func() { write(`user_ann="new";` + "\nnum.partitions=many") })
	})
}

func TestBrokersFollowTheirEditedPasswords(t *testing.T) {
	for name, users := range map[string][]string{"one user": {"a", "a"}, "a user each": {"a", "b"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { editPasswordsOfBrokers(t, users) })
		})
	}
}

// editPasswordsOfBrokers runs a broker for each user, and replaces its passwords for the others and for ZooKeeper.
func editPasswordsOfBrokers(t *testing.T, users []string) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	dir := t.TempDir()
	editFiles := func(password string) {
		const text = `KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required
			username=%q password=%[2]q user_a=%[2]q user_b=%[2]q user_app="secret"; };
			Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password=%[2]q; };`
		for _, user := range users {
			require.NoError(t, os.WriteFile(filepath.Join(dir, user), fmt.Appendf(nil, text, user, password), 0o600))
		}
	}
	editFiles("old")

	var atZookeeper atomic.Value
	atZookeeper.Store("old")
	server := zk.Config{SASLPassword: func(string) (string, bool) { return atZookeeper.Load().(string), true }}
	ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Server: server})
	require.NoError(t, err)
	defer ensemble.Close()
	for id, user := range users {
		startBrokerWithJAAS(t, ensemble, id, filepath.Join(dir, user))
	}

	connect := func(user, password string) (*mq.Client, error) {
		login := &mq.SASLLogin{Mechanism: "PLAIN", User: user, Password: password}
		return mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"mq-0:9092"}, Network: ensemble.Network(), SASL: login})
	}
	client, err := connect("app", "secret")
	require.NoError(t, err)
	defer client.Close()
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	requireReplication := func(topic string) {
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: topic, Replicas: 2}))
		require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: topic}))
	}

	editFiles("new")
	atZookeeper.Store("new")
	testwait.Sleep(3 * time.Second)
	requireReplication("first")
	for _, user := range users {
		_, err = connect(user, "old")
		require.ErrorIs(t, err, mq.ErrSASLAuthenticationFailed)
	}

	// If ZooKeeper's password changes first, the brokers lose their sessions until their files are edited too.
	atZookeeper.Store("newest")
	testwait.Sleep(10 * time.Second)
	editFiles("newest")
	testwait.Sleep(10 * time.Second)
	requireReplication("second")
}

func startBrokerWithJAAS(t *testing.T, ensemble *zk.Ensemble, id int, jaasFile string) {
	file, err := mq.ParseConfig("server.properties", strings.NewReader(fmt.Sprintf(`
		broker.id=%d
		listeners=SASL_PLAINTEXT://localhost:9092
		security.inter.broker.protocol=SASL_PLAINTEXT
		sasl.enabled.mechanisms=PLAIN
		sasl.mechanism.inter.broker.protocol=PLAIN
		min.insync.replicas=2
		zookeeper.session.timeout.ms=3000
		zookeeper.connect=%s`, id, ensemble.Addrs()[0])))
	require.NoError(t, err)
	file.JAASFile = jaasFile
	cfg, err := file.BrokerConfig()
	require.NoError(t, err)

	cfg.DataDir = ""
	cfg.Logger = slog.New(slog.DiscardHandler)
	cfg.Network = ensemble.Network()
	cfg.Zookeeper.Network = ensemble.Network()
	cfg.Listeners[0].Address = fmt.Sprintf("mq-%d:9092", id)
	cfg.Listeners[0].Advertised = cfg.Listeners[0].Address
	broker, err := mq.StartBroker(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = broker.Close() })
}

func TestClientLogsInWithItsNewSCRAMPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var password atomic.Value
		current := func() string { return password.Load().(string) }
		password.Store("old")
		users := &mq.SASLConfig{SCRAMPassword: func(string) (string, bool) { return current(), true }}
		cluster, _ := startWithListener(t, mq.Listener{SASL: users})
		login := &mq.SASLLogin{User: "ann", Password: "old", NewPassword: current}
		client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{"mq-1:9094"}, Network: cluster.Network, SASL: login})
		require.NoError(t, err)
		defer client.Close()

		password.Store("new")
		testwait.Sleep(3 * time.Second)
		_, err = client.Quotas(t.Context())
		require.NoError(t, err)
	})
}

// seeminglyOpen is a network whose listeners are of a program's own type, and report the address of all interfaces.
type seeminglyOpen struct{ mq.Network }

func (n seeminglyOpen) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return seeminglyOpenListener{l}, err
}

type seeminglyOpenListener struct{ net.Listener }

func (seeminglyOpenListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 1} }

func TestWrappedOpenListenerIsLoggedAndServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := seeminglyOpen{zk.NewMemoryNetwork()}
		_, log := startWithListener(t, mq.Listener{Network: network})
		require.Equal(t, 1, log.Count(`level=ERROR msg="INSECURE`))

		client, err := mq.Connect(t.Context(), mq.ClientConfig{Seeds: []string{"mq-1:9094"}, Network: network})
		require.NoError(t, err)
		require.NoError(t, client.Close())
	})
}
