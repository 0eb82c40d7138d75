package zk_test

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/zk"
)

// Each port presents the renewed certificate unless its key turns reloading off.
func TestFileSaysWhetherCertificatesAreReloaded(t *testing.T) {
	for setting, want := range map[string]struct{ client, quorum string }{
		"":                               {"second", "second"},
		"sslQuorumReloadCertFiles=true":  {"second", "second"},
		"sslQuorumReloadCertFiles=false": {"second", "first"},
		"client.certReload=false":        {"first", "second"},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca, network := testcert.New(t.TempDir()), zk.NewMemoryNetwork()
			keys, text := ca.Issue("first", "zk-1"), "sslQuorum=true\n"+setting
			for _, side := range []string{"ssl", "ssl.quorum"} {
				text += fmt.Sprintf("\n%[1]s.keyStore.location=%[2]s\n%[1]s.trustStore.location=%[3]s", side, keys, ca.File)
			}
			f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(platform.EscapePaths(text)))
			require.NoError(t, err)
			require.Empty(t, f.Warnings)
			clients, peers, err := tlsOfFile(text)
			require.NoError(t, err)
			var log strings.Builder // read when the server is closed
			s, err := zk.StartServer(t.Context(), zk.Config{
				ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "zk-1:2888"}}, Bootstrap: true, ReconfigEnabled: true, Peers: network, PeerTLS: peers,
				Clients: []zk.Endpoint{{Network: network, Address: "zk-1:2181", TLS: clients}}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			require.NoError(t, err)
			defer s.Close()
			shown := func(address string) string {
				time.Sleep(time.Second) // virtual
				nc, err := network.DialContext(t.Context(), "tcp", address)
				require.NoError(t, err)
				defer nc.Close()
				c := tls.Client(nc, &tls.Config{RootCAs: clients.RootCAs, Certificates: clients.Certificates, ServerName: "zk-1"})
				require.NoError(t, c.Handshake())
				return c.ConnectionState().PeerCertificates[0].Subject.CommonName
			}
			require.NoError(t, os.Truncate(keys, 300))
			require.Equal(t, "first first", shown("zk-1:2181")+" "+shown("zk-1:2888"))
			testcert.Join(keys, ca.Issue("second", "zk-1"))
			require.Equal(t, want.client+" "+want.quorum, shown("zk-1:2181")+" "+shown("zk-1:2888"), setting)
			require.NoError(t, s.Close())
			require.Contains(t, log.String(), "the former content stays in use")
		})
	}
}
