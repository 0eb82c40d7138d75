package zk_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/zk"
)

// Errors that only StartServer finds also name file, line and key.
func TestConfigExplains(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), []byte("1"), 0o600))
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	_, port, err := net.SplitHostPort(taken.Addr().String())
	require.NoError(t, err)
	const foreign = "192.0.2.1" // nobody has it
	for _, c := range []struct{ text, want string }{
		{"dataDir=" + file, "zoo.cfg:1: dataDir: "},
		{"dataDir=" + dir + "\ndataLogDir=" + file, "zoo.cfg:2: dataLogDir: "},
		{"dataDir=" + dir + "\ndataLogDir=" + file + "/x", "zoo.cfg:2: dataLogDir: "},
		{"dataDir=" + dir + "\nclientPort=2181\nclientPortAddress=" + foreign, "zoo.cfg:3: clientPortAddress: "},
		{"dataDir=" + dir + "\nclientPortAddress=127.0.0.1\nclientPort=" + port, "zoo.cfg:2: clientPortAddress: "},
		{"dataDir=" + dir + "\nclientPort=" + port, "zoo.cfg:2: clientPort: "},
		{"dataDir=" + dir + "\nserver.1=127.0.0.1:1:2;" + foreign + ":1", "zoo.cfg:2: server.1: "},
		{"dataDir=" + dir + "\nstandaloneEnabled=false\nreconfigEnabled=true\nserver.1=127.0.0.1:" + port + ":2", "zoo.cfg:4: server.1: "},
	} {
		f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(platform.EscapePaths(c.text)))
		require.NoError(t, err)
		f.MyID = 1
		cfg, err := f.ServerConfig()
		require.NoError(t, err)
		cfg.Bootstrap = true
		_, err = zk.StartServer(t.Context(), cfg)
		require.Error(t, err, c.text)
		require.ErrorContains(t, f.Explain(err), c.want, c.text)
	}
}

// Messages call a myid of 0 by that number.
func TestConfigWithoutServerZero(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), []byte("0"), 0o600))
	require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(fmt.Sprintf("dataDir=%s\nclientPort=1\ninitLimit=5\nsyncLimit=5\nserver.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2", dir))), 0o600))
	f, err := zk.LoadConfig(path)
	require.NoError(t, err)
	_, err = f.ServerConfig()
	require.ErrorContains(t, err, path+": there is no server.0, which is this server's id according to the file "+filepath.Join(dir, "myid"))
}

// The file that zkCli takes by -client-configuration says how to speak to a
// secureClientPort.
func TestClientTLSFromProperties(t *testing.T) {
	dir := t.TempDir()
	store, trust := writeCertificate(t, dir)
	load := func(lines ...string) (*tls.Config, error) {
		path := filepath.Join(dir, "client.properties")
		require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(strings.Join(lines, "\n"))), 0o600))
		return zk.ClientTLSFromProperties(path)
	}
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		c, err := tls.LoadX509KeyPair(store, store)
		return &c, err
	}})
	require.NoError(t, err)
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_ = c.(*tls.Conn).HandshakeContext(t.Context()) // the other side says what it thinks of it
			_ = c.Close()
		}
	}()
	shake := func(c *tls.Config, host string) error {
		c = c.Clone()
		c.ServerName = host
		conn, err := tls.Dial("tcp", l.Addr().String(), c)
		if err == nil {
			_ = conn.Close()
		}
		return err
	}
	const secure = "zookeeper.client.secure=true"
	c, err := load(secure, "zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty", "zookeeper.ssl.keyStore.location="+store, "zookeeper.ssl.trustStore.location="+trust)
	require.NoError(t, err)
	require.Len(t, c.Certificates, 1)
	require.NoError(t, shake(c, "localhost"))
	require.Error(t, shake(c, "elsewhere"))

	c, err = load(secure, "zookeeper.ssl.trustStore.location="+trust, "zookeeper.ssl.hostnameVerification=false")
	require.NoError(t, err)
	require.NoError(t, shake(c, "elsewhere"))
	_, other := writeCertificate(t, t.TempDir())
	c, err = load(secure, "zookeeper.ssl.trustStore.location="+other, "zookeeper.ssl.hostnameVerification=false")
	require.NoError(t, err)
	require.Error(t, shake(c, "localhost"), "signed by nobody whom the client trusts")

	c, err = load("zookeeper.ssl.trustStore.location=" + trust)
	require.NoError(t, err)
	require.Nil(t, c, "client.secure is not set")
	_, err = load(secure, "zookeeper.ssl.keyStore.location=../internal/security/keystore/testdata/java.jks")
	require.ErrorContains(t, err, "client.properties:2: zookeeper.ssl.keyStore.location: ../internal/security/keystore/testdata/java.jks: the password is wrong or missing")
	_, err = load(secure, "zookeeper.ssl.ciphersuites=x")
	require.ErrorContains(t, err, "client.properties:2: zookeeper.ssl.ciphersuites")
	_, err = zk.ClientTLSFromProperties(filepath.Join(dir, "none"))
	require.ErrorIs(t, err, os.ErrNotExist)
}
