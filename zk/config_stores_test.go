package zk_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	storesDir     = "../internal/security/keystore/testdata/" // with how they were made
	storePassword = "changeit"
)

// Java key stores are read as Apache ZooKeeper reads them.
func TestConfigStores(t *testing.T) {
	dir := t.TempDir()
	file := func(name, text string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	_, missing := os.Stat(abspath.Of("/none"))
	right, wrong := file("right", storePassword+"\n"), file("wrong", "topsecret\r\n")
	for _, c := range []struct{ keyStore, trustStore, want string }{
		{"location=java.jks password=changeit type=JKS", "location=java_trust.p12 password=changeit type=pkcs12", ""},
		{"location=java8.p12 password=changeit", "location=java_trust.jks password=changeit", ""},
		{"location=java.p12 password=changeit type=JKS", "location=java_all.jks password=changeit type=PKCS12", ""}, // either is read as the other
		{"location=encrypted_SHA256.pem password=changeit type=PEM", "location=encrypted_SHA256.pem", ""},
		{"location=java.jks password=topsecret passwordPath=" + right, "location=java_trust.jks password=changeit", ""},
		{"location=java.jks password=changeit", "location=java.p12 password=changeit", "ssl.trustStore.location: " + storesDir + "java.p12: no trusted certificate"}, // a key's alone
		{"location=java.jks password=changeit passwordPath=" + wrong, "location=ca.pem", "ssl.keyStore.location: " + storesDir + "java.jks: the password is wrong"},
		{"location=java.jks passwordPath=/none", "location=ca.pem", "ssl.keyStore.passwordPath: " + missing.Error()},
		{"location=java.jks password=changeit type=PEM", "location=ca.pem", "ssl.keyStore.type: " + storesDir + "java.jks is JKS, not PEM"},
		{"location=pkcs8.pem", "location=ca.pem type=JKS", "ssl.trustStore.type: " + storesDir + "ca.pem is PEM, not JKS"},
		{"location=pkcs8.pem", "location=java_trust.p12 password=topsecret", "ssl.trustStore.location: " + storesDir + "java_trust.p12: the password is wrong"},
		{"location=java_trust.jks password=changeit", "location=ca.pem", "java_trust.jks: no private key"},
		{"location=java.jceks password=changeit", "location=ca.pem", "keytool -importkeystore"},
	} {
		for _, side := range []string{"ssl.", "ssl.quorum."} {
			var text strings.Builder
			fmt.Fprintln(&text, "sslQuorum =", side == "ssl.quorum.")
			for store, keys := range map[string]string{"keyStore.": c.keyStore, "trustStore.": c.trustStore} {
				for key := range strings.FieldsSeq(strings.Replace(keys, "location=", "location="+storesDir, 1)) {
					text.WriteString(side + store + key + "\n")
				}
			}
			clients, peers, err := tlsOfFile(text.String())
			got := cmp.Or(clients, peers)
			if c.want != "" {
				require.ErrorContains(t, err, strings.Replace(c.want, "ssl.", side, 1))
				require.NotContains(t, err.Error(), "topsecret")
				require.NotContains(t, err.Error(), storePassword)
				continue
			}
			require.NoError(t, err, text.String())
			require.Len(t, got.Certificates[0].Certificate, 2, "the leaf and its issuer")
			_, err = got.Certificates[0].Leaf.Verify(x509.VerifyOptions{Roots: got.RootCAs})
			require.NoError(t, err, text.String())
		}
	}
}

// A server with Java key stores serves clients that use such stores too, and never reveals their passwords.
func TestServerWithJavaStores(t *testing.T) {
	dir := t.TempDir()
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(platform.EscapePaths("dataDir="+dir+`
clientPort=0
clientPortAddress=127.0.0.1
secureClientPort=0
secureClientPortAddress=127.0.0.1
4lw.commands.whitelist=*
ssl.keyStore.location=`+storesDir+`java.jks
ssl.keyStore.password=changeit
ssl.trustStore.location=`+storesDir+`java_trust.p12
ssl.trustStore.password=changeit
`)))
	require.NoError(t, err)
	cfg, err := f.ServerConfig()
	require.NoError(t, err)
	var log bytes.Buffer // read when the server is closed
	cfg.Bootstrap, cfg.Logger = true, slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	s, err := zk.StartServer(t.Context(), cfg)
	require.NoError(t, err)
	defer s.Close()

	properties := filepath.Join(dir, "client.properties")
	require.NoError(t, os.WriteFile(properties, []byte(platform.EscapePaths("zookeeper.client.secure=true\n"+
		"zookeeper.ssl.keyStore.location="+storesDir+"openssl3.p12\nzookeeper.ssl.keyStore.password=changeit\n"+
		"zookeeper.ssl.trustStore.location="+storesDir+"java_trust.jks\nzookeeper.ssl.trustStore.password=changeit\n")), 0o600))
	secure, err := zk.ClientTLSFromProperties(properties)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	cl, err := zk.Connect(ctx, zk.ClientConfig{Servers: []string{s.Addrs()[1].String()}, TLS: secure})
	require.NoError(t, err)
	_, err = cl.Create(ctx, "/a", nil, zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, cl.Close())

	require.NoError(t, os.WriteFile(properties, []byte(platform.EscapePaths("zookeeper.ssl.client.enable=true\n"+ // as Kafka's scripts take it
		"zookeeper.ssl.keystore.location="+storesDir+"openssl3.p12\nzookeeper.ssl.keystore.password=changeit\n"+
		"zookeeper.ssl.truststore.location="+storesDir+"java_trust.jks\nzookeeper.ssl.truststore.password=changeit\n")), 0o600))
	secure, err = zk.ClientTLSFromProperties(properties)
	require.NoError(t, err)
	require.NotNil(t, secure)
	cl, err = zk.Connect(ctx, zk.ClientConfig{Servers: []string{s.Addrs()[1].String()}, TLS: secure})
	require.NoError(t, err)
	require.NoError(t, cl.Close())

	conn, err := net.Dial("tcp", s.Addrs()[0].String())
	require.NoError(t, err)
	defer conn.Close()
	_, err = io.WriteString(conn, "conf")
	require.NoError(t, err)
	conf, err := io.ReadAll(conn)
	require.NoError(t, err)
	answer := httptest.NewRecorder()
	s.AdminHandler().ServeHTTP(answer, httptest.NewRequest("GET", "/commands/configuration", nil))
	require.NoError(t, s.Close())
	for _, text := range []string{string(conf), answer.Body.String(), log.String()} {
		require.NotEmpty(t, text)
		require.NotContains(t, text, storePassword)
	}
}
