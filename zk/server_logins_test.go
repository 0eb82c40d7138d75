package zk_test

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
)

// startLogged starts a server in memory, and returns its log and a client's configuration.
func startLogged(t *testing.T, cfg zk.Config) (*zk.Server, *testlog.Buffer, zk.ClientConfig) {
	log, network := new(testlog.Buffer), zk.NewMemoryNetwork()
	cfg.ID, cfg.Servers = 1, []zk.ServerSpec{{ID: 1, Peer: "zk-1:2888"}}
	cfg.Bootstrap, cfg.Peers, cfg.Logger = true, network, log.Logger()
	cfg.Clients = append(cfg.Clients, zk.Endpoint{Network: network, Address: "zk-1:2181"})
	s, err := zk.StartServer(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s, log, zk.ClientConfig{Network: network, Servers: []string{"zk-1:2181"}}
}

func TestRefusedLoginIsLoggedOnceAndCounted(t *testing.T) {
	for reason, login := range map[string]zk.ClientConfig{
		"wrong name or password": {SASL: &zk.SASLLogin{User: "ann", Password: "stale"}},
		"is not known":           {Auth: []zk.Auth{{Scheme: "other", Data: []byte("stale")}}},
		"RequireAuth":            {},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, log, cfg := startLogged(t, zk.Config{SASLUsers: map[string]string{"ann": "secret"}, RequireAuth: []string{"sasl"}})
			cfg.SASL, cfg.Auth = login.SASL, login.Auth
			client, err := zk.Connect(t.Context(), cfg)
			if err == nil {
				defer client.Close()
				_, _, err = client.Get(t.Context(), "/")
			}
			require.Error(t, err)

			synctest.Wait()
			attempts := s.Stats().ConnectionRequests // a client without any credential connects twice
			require.EqualValues(t, attempts, log.Count("level=WARN"), log)
			require.Regexp(t, "login refused.*client=.*"+reason, log.String())
			require.NotContains(t, log.String(), "stale")
			require.Equal(t, attempts, s.Stats().AuthFailures)
		})
	}
}

func TestServerFollowsItsJAASFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, err := zk.ParseConfig("zoo.cfg", strings.NewReader("dataDir=unused"))
		require.NoError(t, err)
		f.JAASFile = filepath.Join(t.TempDir(), "jaas.conf")
		write := func(rest string) {
			text := "Server { org.apache.zookeeper.server.auth.DigestLoginModule required " + rest
			require.NoError(t, os.WriteFile(f.JAASFile, []byte(text), 0o600))
			testwait.Sleep(5 * time.Second)
		}
		write(`user_ann="secret" user_bob="secret"; };`)
		read, err := f.ServerConfig()
		require.NoError(t, err)
		_, log, cfg := startLogged(t, zk.Config{SASLUsers: read.SASLUsers, SASLPassword: read.SASLPassword})
		connect := func(user string) *zk.Client {
			cfg.SASL = &zk.SASLLogin{User: user, Password: "secret"}
			client, err := zk.Connect(t.Context(), cfg)
			require.NoError(t, err)
			t.Cleanup(func() { _ = client.Close() })
			return client
		}
		ann, bob := connect("ann"), connect("bob")

		write(`user_bob="sec`)
		require.NoError(t, ann.Sync(t.Context(), "/"), "a half-written file changes nothing")

		write(`user_bob="secret" user_eve="secret"; };`)
		require.ErrorIs(t, ann.Sync(t.Context(), "/"), zk.ErrAuthFailed)
		require.NoError(t, bob.Sync(t.Context(), "/"))
		connect("eve")
		require.Equal(t, 1, log.Count("withdrawn"))
	})
}

func TestClientCannotKeepAReplacedPasswordValid(t *testing.T) {
	for _, acl := range []zk.ACL{zk.WorldACL(zk.PermAll), zk.AuthACL(zk.PermAll)} {
		synctest.Test(t, func(t *testing.T) {
			var password atomic.Value
			password.Store("old")
			_, _, cfg := startLogged(t, zk.Config{SASLPassword: func(string) (string, bool) { return password.Load().(string), true }})
			cfg.SASL = &zk.SASLLogin{User: "app", Password: "old"}
			client, err := zk.Connect(t.Context(), cfg)
			require.NoError(t, err)
			defer client.Close()

			// Any client can look like a Kafka broker.
			require.NoError(t, client.EnsurePath(t.Context(), "/brokers/ids"))
			_, err = client.Create(t.Context(), "/brokers/ids/1", nil, zk.Ephemeral, acl)
			require.NoError(t, err)

			password.Store("new")
			testwait.Sleep(2 * time.Second)
			require.ErrorIs(t, client.Sync(t.Context(), "/"), zk.ErrAuthFailed)
			_, err = zk.Connect(t.Context(), cfg)
			require.ErrorIs(t, err, zk.ErrAuthFailed)
		})
	}
}

func TestSessionOutlastsChangesOfItsPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var atServer, atClient atomic.Value
		atServer.Store("first")
		atClient.Store("second") // the client learns each password before the server does
		_, _, cfg := startLogged(t, zk.Config{
			SASLPassword: func(string) (string, bool) { return atServer.Load().(string), true },
			RequireAuth:  []string{"sasl"},
		})
		cfg.SASL = &zk.SASLLogin{User: "app", Password: "first"}
		cfg.SASLNewPassword = func() string { return atClient.Load().(string) }
		client, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		defer client.Close()

		for _, password := range []string{"second", "third"} {
			atClient.Store(password)
			atServer.Store(password)
			testwait.Sleep(3 * time.Second)
			require.NoError(t, client.Sync(t.Context(), "/"))
		}
		require.Equal(t, "first", cfg.SASL.Password, "the caller's login is not changed")

		atServer.Store("unknown to the client")
		testwait.Sleep(3 * time.Second)
		require.ErrorIs(t, client.Sync(t.Context(), "/"), zk.ErrAuthFailed)
	})
}

func TestJoinSecretOfAFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "join.secret")
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader("dataDir=unused\npeerJoinSecretPath="+filepath.ToSlash(path)))
	require.NoError(t, err)
	require.Empty(t, f.Warnings)
	_, err = f.ServerConfig()
	require.ErrorIs(t, err, os.ErrNotExist)

	for _, text := range []string{"sesame", "sesame\n", "\ufeffsesame \r\n"} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		cfg, err := f.ServerConfig()
		require.NoError(t, err)
		require.Equal(t, "sesame", string(cfg.PeerJoinSecret))
	}

	require.NoError(t, os.WriteFile(path, []byte("\n"), 0o600))
	_, err = f.ServerConfig()
	require.ErrorContains(t, err, "peerJoinSecretPath")
}

func TestJoiningByACertificateAloneIsLogged(t *testing.T) {
	ca := testcert.New(t.TempDir())
	peers, err := tlskeys.Keys{"keyStore.location": ca.Issue("server", "zk-1"), "trustStore.location": ca.File}.Server(false)
	require.NoError(t, err)
	for secret, warnings := range map[string]int{"": 1, "sesame": 0} {
		synctest.Test(t, func(t *testing.T) {
			_, log, _ := startLogged(t, zk.Config{ReconfigEnabled: true, PeerTLS: peers, PeerJoinSecret: []byte(secret)})
			require.Equal(t, warnings, log.Count("can join the ensemble"))
		})
	}
}

// seeminglyOpen is a network whose listeners are of a program's own type, and report the address of all interfaces.
type seeminglyOpen struct{ zk.Network }

func (n seeminglyOpen) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	l, err := n.Network.Listen(ctx, network, address)
	return seeminglyOpenListener{l}, err
}

type seeminglyOpenListener struct{ net.Listener }

func (seeminglyOpenListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 1} }

func TestWrappedOpenListenerIsLoggedAndServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := seeminglyOpen{zk.NewMemoryNetwork()}
		_, log, cfg := startLogged(t, zk.Config{Clients: []zk.Endpoint{{Network: network, Address: "zk-1:2181"}}})
		require.Equal(t, 1, log.Count(`level=ERROR msg="INSECURE`))

		cfg.Network = network
		client, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		require.NoError(t, client.Close())
	})
}

func TestFourLetterWordsEscapePaths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, cfg := startLogged(t, zk.Config{FourLetterWords: []string{"*"}})
		client, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		defer client.Close()
		path, err := client.Create(t.Context(), "/a\u2028b", nil, zk.Ephemeral)
		require.NoError(t, err)
		_, _, err = client.Get(t.Context(), path, zk.Watch(func(zk.Event) {}))
		require.NoError(t, err)

		for _, word := range []string{"wchc", "wchp", "dump"} {
			conn, err := cfg.Network.DialContext(t.Context(), "tcp", cfg.Servers[0])
			require.NoError(t, err)
			defer conn.Close()
			_, err = io.WriteString(conn, word)
			require.NoError(t, err)
			text, err := io.ReadAll(conn)
			require.NoError(t, err)
			require.Contains(t, string(text), `/a\u2028b`, word)
		}
	})
}
