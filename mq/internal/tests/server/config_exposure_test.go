//go:build integration

package server_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestListenerAdvertisedAtLoopbackListensThere(t *testing.T) {
	const (
		local = "advertised.listeners=PLAINTEXT://127.0.0.1:9092"
		sasl  = "listeners=PLAINTEXT://:9092\nlistener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT\n" + local +
			"\nsasl.enabled.mechanisms=PLAIN\nsasl.mechanism.inter.broker.protocol=PLAIN\nlistener.name.plaintext.plain.sasl.jaas.config=" +
			`org.apache.kafka.common.security.plain.PlainLoginModule required username="a" password="b" user_a="b";`
	)
	for _, c := range []struct{ keys, address, opened string }{
		{local, "127.0.0.1:9092", ":9092"},
		{"listeners=PLAINTEXT://:1\nadvertised.listeners=PLAINTEXT://[::1]:2", "[::1]:1", ":1"},
		{"listeners=PLAINTEXT://0.0.0.0:9092\n" + local, "0.0.0.0:9092", "0.0.0.0:9092"},
		{"advertised.listeners=PLAINTEXT://mq1:9092", ":9092", ":9092"},
		{sasl, ":9092", ":9092"},
	} {
		for allowInsecure, want := range map[bool]string{false: c.address, true: c.opened} {
			text := "broker.id=1\nzookeeper.connect=localhost\nlog.dirs=" + filepath.ToSlash(t.TempDir()) + "\n" + c.keys
			f, err := mq.ParseConfig("server.properties", strings.NewReader(text))
			require.NoError(t, err)
			f.AllowInsecure = allowInsecure
			cfg, err := f.BrokerConfig()
			require.NoError(t, err)
			require.Equal(t, want, cfg.Listeners[0].Address, c.keys)
			require.Equal(t, want != c.opened, strings.Contains(strings.Join(f.Warnings, "\n"), "-allow-insecure"), c.keys)
		}
	}
}

func TestNodeWithAnAuthorizerTakesTheLoginOfItsJAASFile(t *testing.T) {
	jaas := filepath.Join(t.TempDir(), "jaas.conf")
	client := `Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="sesame"; };`
	require.NoError(t, os.WriteFile(jaas, []byte(client), 0o600))
	for _, c := range []struct {
		keys, jaas string
		starts     bool
	}{{"", jaas, true}, {"", "", false}, {"zookeeper.set.acl=false", jaas, false}} {
		f, err := mq.ParseConfig("server.properties", strings.NewReader("authorizer.class.name=kafka.security.authorizer.AclAuthorizer\n"+c.keys))
		require.NoError(t, err)
		f.JAASFile = c.jaas
		cfg, err := f.NodeConfig()
		require.NoError(t, err)
		require.Equal(t, c.starts, cfg.Broker.ZookeeperSetACL)

		cfg.ID = 1
		cfg.Hosts = []string{"localhost"}
		if c.starts {
			require.NoError(t, cfg.Validate())
		} else {
			require.ErrorContains(t, cfg.Validate(), "section Client")
		}
	}
}
