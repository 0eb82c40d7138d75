//go:build integration

package server_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// admits reports for the Kafka, ZooKeeper and quorum port of node 1 whether it keeps a connection of this client open.
func admits(m *harness.Machines, client *tls.Config) (open []bool) {
	client = client.Clone()
	client.ServerName = "a"
	for _, address := range []string{"a:9092", "a:2181", "a:2888"} {
		nc, err := m.Network.DialContext(m.Ctx, "tcp", address)
		require.NoError(m, err)
		require.NoError(m, nc.SetDeadline(time.Now().Add(100*time.Millisecond)))
		_, err = tls.Client(nc, client).Read(make([]byte, 1))
		open = append(open, errors.Is(err, os.ErrDeadlineExceeded))
		require.NoError(m, nc.Close())
	}
	return open
}

var allPorts, noPort = []bool{true, true, true}, []bool{false, false, false}

func TestSettingsOfACloneGuardEveryPort(t *testing.T) {
	ca, other := testcert.New(t.TempDir()), testcert.New(t.TempDir())
	both := testcert.Join(filepath.Join(t.TempDir(), "both.pem"), ca.File, other.File)
	harness.WithMachines(t, func(m *harness.Machines) {
		client := func(keys string) *tls.Config {
			return harness.LoadTLS(m.T, mq.TLSStores{KeyStore: keys, TrustStore: ca.File})
		}
		c := harness.LoadTLS(m.T, mq.TLSStores{KeyStore: ca.Issue("node", "a", "b", "c"), TrustStore: both}).Clone()
		c.ClientAuth, c.MinVersion, c.ClientCAs = tls.RequireAndVerifyClientCert, tls.VersionTLS13, client("").RootCAs
		c.VerifyConnection = func(s tls.ConnectionState) error {
			if s.PeerCertificates[0].Subject.CommonName == "banned" {
				return errors.New("banned")
			}
			return nil
		}
		m.Config.TLS = c
		m.Start(1, 2, 3)
		good := client(ca.Issue("app"))
		require.Equal(m, allPorts, admits(m, good))
		require.Equal(m, noPort, admits(m, client("")))
		require.Equal(m, noPort, admits(m, client(ca.Issue("banned"))))
		require.Equal(m, noPort, admits(m, client(other.Issue("app"))))
		good.MaxVersion = tls.VersionTLS12
		require.Equal(m, noPort, admits(m, good))
	})
}

func TestOwnGetConfigForClientLiftsNoRequirement(t *testing.T) {
	ca := testcert.New(t.TempDir())
	harness.WithMachines(t, func(m *harness.Machines) {
		lax := harness.LoadTLS(m.T, mq.TLSStores{KeyStore: ca.Issue("node", "a", "b", "c"), TrustStore: ca.File})
		m.Config.TLS = &tls.Config{
			ClientAuth:         tls.RequireAndVerifyClientCert,
			GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return lax, nil },
		}
		m.Start(1, 2, 3)
		require.Equal(m, allPorts, admits(m, lax))
		require.Equal(m, noPort, admits(m, &tls.Config{RootCAs: lax.RootCAs}))
	})
}

// Two nodes and a client run through a change of authority, with broken files on the way. The third node restarts
// after each step, so that everybody has to dial and to accept with what the files hold then.
func TestNodesChangeAuthority(t *testing.T) {
	old, next := testcert.New(t.TempDir()), testcert.New(t.TempDir())
	dir := t.TempDir()
	first := old.Issue("node", "a", "b", "c")
	stores := mq.TLSStores{
		KeyStore: testcert.Join(filepath.Join(dir, "cert"), first), TrustStore: testcert.Join(filepath.Join(dir, "ca"), old.File),
		ClientAuth: tls.RequireAndVerifyClientCert,
	}
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.TLS = harness.LoadTLS(m.T, stores)
		m.Start(1, 2, 3)
		load := startLoad(m)
		restart := func() {
			time.Sleep(time.Second) // virtual
			m.Kill(3)
			m.Start(3)
			awaitReady(m, 1, 2, 3)
			load.goesOn()
		}
		require.NoError(m, os.Truncate(stores.KeyStore, 400))
		require.NoError(m, os.Truncate(stores.TrustStore, 0))
		restart()

		next.NotAfter = time.Now().Add(100 * time.Hour)
		testcert.Join(stores.TrustStore, old.File, next.File)
		testcert.Join(stores.KeyStore, next.Issue("node", "a", "b", "c"))
		m.Config.TLS = harness.LoadTLS(m.T, stores)
		restart()
		former := harness.LoadTLS(m.T, mq.TLSStores{KeyStore: first, TrustStore: next.File})
		require.Equal(m, allPorts, admits(m, former))

		testcert.Join(stores.TrustStore, next.File)
		m.Config.TLS = harness.LoadTLS(m.T, stores)
		restart()
		require.Equal(m, noPort, admits(m, former))
		load.finish()

		broker, server := m.Nodes[1].Broker().MetricsHandler(), m.Nodes[1].Server().MetricsHandler()
		require.Regexp(m, `\nvivarium_broker_certificate_expiry_seconds{use="listener",listener="SSL"} 359\d{3}\n`, pageOf(broker))
		require.Regexp(m, `\nvivarium_zookeeper_certificate_expiry_seconds{use="client",endpoint="0"} 359\d{3}\n`, pageOf(server))
		require.Regexp(m, `\nvivarium_zookeeper_certificate_expiry_seconds{use="quorum"} 359\d{3}\n`, pageOf(server))
	})
}

func TestClientsWarnOfUnusableFiles(t *testing.T) {
	ca := testcert.New(t.TempDir())
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.TLS = harness.LoadTLS(m.T, mq.TLSStores{KeyStore: ca.Issue("node", "a"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert})
		startAlone(m)
		for name, connect := range map[string]func(*tls.Config, *slog.Logger) (io.Closer, error){
			"mq": func(c *tls.Config, log *slog.Logger) (io.Closer, error) {
				return mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{"a:9092"}, Network: m.Network, TLS: c, Logger: log})
			},
			"zk": func(c *tls.Config, log *slog.Logger) (io.Closer, error) {
				return zk.Connect(m.Ctx, zk.ClientConfig{Servers: []string{"a"}, Network: m.Network, TLS: c, Logger: log})
			},
		} {
			keys := ca.Issue(name)
			secure := harness.LoadTLS(m.T, mq.TLSStores{KeyStore: keys, TrustStore: ca.File})
			require.NoError(m, os.Truncate(keys, 400))
			time.Sleep(time.Second) // virtual
			var log strings.Builder
			client, err := connect(secure, slog.New(slog.NewTextHandler(&log, nil)))
			require.NoError(m, err)
			require.NoError(m, client.Close())
			require.Contains(m, log.String(), "the former content stays in use", name)
		}
	})
}

func pageOf(h http.Handler) string {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return w.Body.String()
}

func TestBrokerRenewsItsCertificateForZookeeper(t *testing.T) {
	ca := testcert.New(t.TempDir())
	harness.InBubble(t, 10*time.Minute, func(ctx context.Context, t *testing.T) {
		network := zk.NewMemoryNetwork()
		serving := harness.LoadTLS(t, mq.TLSStores{KeyStore: ca.Issue("zk", "zk-1"), TrustStore: ca.File, ClientAuth: tls.RequireAndVerifyClientCert})
		e, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1, Network: network, Clients: func(int64) []zk.Endpoint {
			return []zk.Endpoint{{Network: network, Address: "zk-1:2181", TLS: serving}}
		}})
		require.NoError(t, err)
		defer e.Close()
		ca.NotAfter = time.Now().Add(10 * time.Second)
		b, err := mq.StartBroker(ctx, mq.Config{
			BrokerID: 1, Network: network, Listeners: []mq.Listener{{Address: "mq-1:9092"}},
			Zookeeper: zk.ClientConfig{
				Servers: []string{"zk-1:2181"}, Network: network, TLS: harness.LoadTLS(t, mq.TLSStores{KeyStore: ca.Issue("broker"), TrustStore: ca.File}),
			},
		})
		require.NoError(t, err)
		defer b.Close()
		synctest.Sleep(20 * time.Second) // virtual
		require.Regexp(t, `certificate_expiry_seconds{use="zookeeper"} -1\d\n`, pageOf(b.MetricsHandler()))
		ca.NotAfter = time.Time{}
		ca.Issue("broker")
		require.NoError(t, e.Kill(1))
		testwait.Until(t, "the broker misses no server", func() bool { return b.Health() != nil })
		require.NoError(t, e.Restart(ctx, 1))
		require.NoError(t, b.Ready(ctx))
	})
}
