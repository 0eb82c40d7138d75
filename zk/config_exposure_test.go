package zk_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/zk"
)

// exposureKeys returns a function that parses the keys of a server 1, in which SECURE stands for a port with TLS.
func exposureKeys(t *testing.T) func(keys string) *zk.FileConfig {
	ca := testcert.New(t.TempDir())
	secure := fmt.Sprintf("secureClientPort=2281 ssl.keyStore.location=%s ssl.trustStore.location=%s",
		filepath.ToSlash(ca.Issue("server", "localhost")), filepath.ToSlash(ca.File))
	return func(keys string) *zk.FileConfig {
		keys = "dataDir=unused initLimit=5 syncLimit=5 " + strings.ReplaceAll(keys, "SECURE", secure)
		f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(strings.ReplaceAll(keys, " ", "\n")))
		require.NoError(t, err)
		f.MyID = 1
		f.Server.SASLUsers = map[string]string{"app": "sesame"}
		return f
	}
}

func TestFileForOneMachineListensOnLoopback(t *testing.T) {
	parse := exposureKeys(t)
	const metrics = "metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider "
	for _, c := range []struct{ keys, address, opened string }{
		{"clientPort=2181", "127.0.0.1:2181", ":2181"},
		{"server.1=a:1:2;2181", "127.0.0.1:2181", "0.0.0.0:2181"},
		{"clientPort=2181 server.1=localhost:1:2 server.2=127.0.0.1:3:4", "127.0.0.1:2181", ":2181"},
		{"clientPort=2181 enforce.auth.enabled=true enforce.auth.schemes=digest", "127.0.0.1:2181", ":2181"},
		{"SECURE ssl.clientAuth=none", "127.0.0.1:2281", ":2281"},
		{"SECURE", ":2281", ":2281"},
		{"clientPort=2181 sessionRequireClientSASLAuth=true", ":2181", ":2181"},
		{"clientPort=2181 clientPortAddress=0.0.0.0", "0.0.0.0:2181", "0.0.0.0:2181"},
		{"server.1=a:1:2;0.0.0.0:2181", "0.0.0.0:2181", "0.0.0.0:2181"},
		{"clientPort=2181 server.1=a:1:2 server.2=b:1:2", ":2181", ":2181"},
	} {
		for allowInsecure, want := range map[bool]string{false: c.address, true: c.opened} {
			f := parse(metrics + c.keys)
			f.Server.AllowInsecure = allowInsecure
			cfg, err := f.ServerConfig()
			require.NoError(t, err, c.keys)
			require.Equal(t, want, cfg.Clients[0].Address, c.keys)
			moved := want != c.opened
			require.Equal(t, moved, strings.Contains(strings.Join(f.Warnings, "\n"), "PortAddress=0.0.0.0"), c.keys)
			require.Equal(t, moved, f.Metrics.Host == "127.0.0.1", c.keys)
		}
	}

	cfg, err := parse("clientPort=2181 clientPortAddress=localhost server.1=a:1:2;2181").ServerConfig()
	require.NoError(t, err)
	require.Equal(t, "localhost:2181", cfg.Clients[0].Address)
}

func TestAdminServerIsOffWhereClientsMustLogIn(t *testing.T) {
	parse := exposureKeys(t)
	const logins = "clientPort=2181 sessionRequireClientSASLAuth=true"
	for _, c := range []struct {
		keys       string
		off, warns bool
	}{
		{keys: "clientPort=2181"},
		{keys: "clientPort=2181 SECURE"},
		{keys: logins + " admin.enableServer=true"},
		{keys: logins, off: true},
		{keys: "SECURE", off: true},
		{keys: logins + " admin.serverPort=8081", off: true, warns: true},
	} {
		f := parse(c.keys)
		_, err := f.ServerConfig()
		require.NoError(t, err)
		require.Equal(t, c.off, f.Admin.Disabled, c.keys)
		require.Equal(t, c.warns, strings.Contains(strings.Join(f.Warnings, "\n"), "admin.enableServer=true"), c.keys)
	}
}
