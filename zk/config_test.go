package zk_test

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/zk"
)

// A zoo.cfg as people write them, with what Java's properties allow.
const zooCfg = `# a comment
! another
tickTime=2000
initLimit : 10
syncLimit 5
dataDir=/var/lib/\
    zookeeper
dataLogDir=/var/log/zookeeper
clientPort=2181
maxClientCnxns=0
minSessionTimeout=-1
maxSessionTimeout=60000
autopurge.purgeInterval=24
autopurge.snapRetainCount=1
4lw.commands.whitelist=mntr, stat ,nope
zookeeper.snapCount=5000
globalOutstandingLimit=100
jute.maxbuffer=0x200000
zookeeper.extendedTypesEnabled=true
znode.container.checkIntervalMs=1000
zookeeper.DigestAuthenticationProvider.superDigest=super:abc=
enforceQuota=true
admin.serverPort=8081
admin.serverAddress=127.0.0.1
metricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider
metricsProvider.httpPort=7070
my.own\u003dkey=a value
server.1=zoo1.example:2888:3888
server.2=zoo2.example:2888:3888:participant;2181
server.3=[2001:db8::3]:2888:3888|10.0.0.3:2889:3889:observer;[::1]:2182
group.1=1:2
weight.2=3
`

func TestParseConfig(t *testing.T) {
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(zooCfg))
	require.NoError(t, err)
	require.Equal(t, 2*time.Second, f.Server.TickTime)
	require.Equal(t, 10, f.Server.InitLimit)
	require.Equal(t, 5, f.Server.SyncLimit)
	require.Equal(t, "/var/lib/zookeeper", f.DataDir)
	require.Equal(t, "/var/log/zookeeper", f.DataLogDir)
	require.Equal(t, 2181, f.ClientPort)
	require.Equal(t, -1, f.Server.ClientCnxnsMax)
	require.Zero(t, f.Server.MinSessionTimeout)
	require.Equal(t, time.Minute, f.Server.MaxSessionTimeout)
	require.Equal(t, 24*time.Hour, f.Server.PurgeInterval)
	require.Equal(t, 3, f.Server.SnapRetainCount)
	require.Equal(t, []string{"mntr", "stat"}, f.Server.FourLetterWords)
	require.Equal(t, 5000, f.Server.SnapCount)
	require.Equal(t, 100, f.Server.OutstandingMax)
	require.Equal(t, 2<<20, f.Server.FrameBytesMax)
	require.True(t, f.Server.ExtendedTypes)
	require.True(t, f.Server.EnforceQuota)
	require.Equal(t, "super:abc=", f.Server.SuperDigest)
	require.Equal(t, time.Second, f.Server.ContainerCheckInterval)
	require.Equal(t, zk.AdminConfig{Port: 8081, Address: "127.0.0.1", Explicit: true}, f.Admin)
	require.Equal(t, zk.MetricsConfig{Enabled: true, Port: 7070}, f.Metrics)
	require.Equal(t, "a value", f.Properties["zookeeper.my.own=key"])
	require.Equal(t, "5000", f.Properties["zookeeper.snapCount"])
	require.Equal(t, []zk.ServerSpec{
		{ID: 1, Peer: "zoo1.example:2888", Election: "zoo1.example:3888", Group: 1, Weight: 1},
		{ID: 2, Peer: "zoo2.example:2888", Election: "zoo2.example:3888", Client: "0.0.0.0:2181", Group: 1, Weight: 3},
		{
			ID: 3, Peer: "[2001:db8::3]:2888", Election: "[2001:db8::3]:3888", More: []zk.PeerAddress{{Peer: "10.0.0.3:2889", Election: "10.0.0.3:3889"}},
			Observer: true, Client: "[::1]:2182",
		},
	}, f.Members)
	require.Contains(t, strings.Join(f.Warnings, "\n"), `no command "nope"`)

	f.MyID = 2
	c, err := f.ServerConfig()
	require.NoError(t, err)
	require.EqualValues(t, 2, c.ID)
	require.Equal(t, "/var/lib/zookeeper/vivarium", filepath.ToSlash(c.DataDir))
	require.Equal(t, "/var/log/zookeeper/vivarium", filepath.ToSlash(c.DataLogDir))
	require.Equal(t, 4*time.Second, c.MinSessionTimeout)
	require.True(t, c.Standalone)
	require.Equal(t, []zk.Endpoint{{Address: "0.0.0.0:2181"}}, c.Clients)
	require.Contains(t, strings.Join(f.Warnings, "\n"), "all interfaces")
}

// Each wrong value is an error that names file, line and key, all at once.
func TestParseConfigErrors(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"tickTime=abc", `zk: zoo.cfg:1: tickTime: "abc" is not a whole number`},
		{"\n\ntickTime=0", "zoo.cfg:3: tickTime: 0 is not between 1"},
		{"clientPort=70000", "clientPort: 70000 is not between"},
		{"a=1\\\n2\nstandaloneEnabled=maybe", "zoo.cfg:3: standaloneEnabled: \"maybe\" is neither"},
		{"clientPortAddress=127.0.0.1", "clientPortAddress: is set, but clientPort is not"},
		{"server.x=a:1:2", "server.x: server id \"x\" is not a number"},
		{"server.300=a:1:2", "server id: 300 is not between 1 and 254"},
		{"server.1=a:1", `address "a:1" is not host:port:port`},
		{"server.1=a:1:2:king", `role "king" is neither`},
		{"server.1=a:1:99999", `port "99999"`},
		{"server.1=[::1:1:2", "no closing bracket"},
		{"server.1=[zz]:1:2", "not an IPv6 address"},
		{"server.1=a:1:2;x:y:z", "client address"},
		{"server.1=a:1:2:observer", "no participant has a vote"},
		{"server.1=a:1:2:observer|b:1:2:participant", "roles observer and participant"},
		{"server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1", "1 of 2 participants are in a group"},
		{"server.1=a:1:2\nserver.2=b:1:2\nweight.1=2", "weight.1: server.1 is in no group"},
		{"server.0=a:1:2\nserver.254=b:1:2", "listed twice"},
		{"dynamicConfigFile=d\nserver.1=a:1:2", "zoo.cfg:2: server.1: must be in the dynamic"},
		{"server.1=a:1:2\ngroup.1=1:9", "zoo.cfg:2: group.1: there is no server.9"},
		{"server.1=a:1:2\nweight.1=-1", "weight.1: \"-1\" is not a weight"},
		{"minSessionTimeout=100\nmaxSessionTimeout=10", "minSessionTimeout: is above"},
		{"electionAlg=0", "electionAlg: 0 is not supported"},
		{"peerType=king", "peerType:"},
		{`k=\u12`, `zoo.cfg:1: k: escape`},
		{`k=\uzzzz`, "four hexadecimal digits"},
		{"ssl.clientAuth=perhaps", "ssl.clientAuth:"},
		{"ssl.keyStore.type=BCFKS", "BCFKS is not supported"},
		{"ssl.quorum.trustStore.type=p12", "ssl.quorum.trustStore.type: \"p12\" is not JKS, PKCS12 or PEM"},
		{"ssl.enabledProtocols=TLSv1", "not safe"},
		{"ssl.ciphersuites=TLS_NULL", "cipher suite"},
		{"quorum.auth.enableSasl=true", "not supported"},
		{"clientPort=1\nclientPortAddress=999.1.1.1", `zoo.cfg:2: clientPortAddress: "999.1.1.1" is not an address`},
		{"admin.commandURL=x", "slash"},
	} {
		_, err := zk.ParseConfig("zoo.cfg", strings.NewReader(c.text))
		require.ErrorContains(t, err, c.want, c.text)
		var ce *zk.ConfigError
		require.ErrorAs(t, err, &ce, c.text)
		require.Equal(t, "zoo.cfg", ce.File)
	}
	_, err := zk.ParseConfig("zoo.cfg", strings.NewReader("tickTime=a\nsyncLimit=b"))
	require.ErrorContains(t, err, "zoo.cfg:1: tickTime")
	require.ErrorContains(t, err, "zoo.cfg:2: syncLimit")
	_, err = zk.ParseConfig("zoo.cfg", strings.NewReader(strings.Repeat("#", 1<<20+1)))
	require.ErrorContains(t, err, "more than")
	_, err = zk.ParseConfig("zoo.cfg", failingReader{})
	require.ErrorIs(t, err, os.ErrPermission)
}

type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, os.ErrPermission }

func TestServerConfigErrors(t *testing.T) {
	_, missing := os.Stat(abspath.Of("/none"))
	for _, c := range []struct {
		text, want string
		myid       int64
	}{
		{"clientPort=1", "dataDir: is not set", 1},
		{"dataDir=/d\nclientPort=1\nserver.1=a:1:2\nserver.2=b:1:2", "initLimit: is not set", 1},
		{"dataDir=/d\nclientPort=1\nserver.1=a:1:2\nserver.2=b:1:2\ninitLimit=1\nsyncLimit=1", "there is no server.7", 7},
		{"dataDir=/d\nclientPort=1\nstandaloneEnabled=false\nserver.1=a:1:2", "there is no server.7", 7},
		{"dataDir=/d\nclientPort=2\nclientPortAddress=10.0.0.1\nserver.1=a:1:2;0.0.0.0:2", "clientPortAddress: is 10.0.0.1, and server.1 says 0.0.0.0", 1},
		{"dataDir=/d\nclientPort=1\nserver.1=a:1:2;2", "clientPort: is 1, and server.1 says 2", 1},
		{"dataDir=/d\nsecureClientPort=1", "secureClientPort: is set, but no key ssl.*", 1},
		{"dataDir=/d\nsecureClientPort=1\nssl.clientAuth=none", "ssl.keyStore.location: is missing", 1},
		{"dataDir=/d\nsecureClientPort=1\nzookeeper.ssl.keyStore.location=/none", "zoo.cfg:3: zookeeper.ssl.keyStore.location: " + missing.Error(), 1},
		{"dataDir=/d\nsslQuorum=true\nssl.quorum.keyStore.location=/none", "zoo.cfg:3: ssl.quorum.keyStore.location: " + missing.Error(), 1},
		{"dataDir=/d\nstandaloneEnabled=false", "zoo.cfg:2: standaloneEnabled: is false, which needs a line server.N", 1},
		{"dataDir=/d\nclientPort=1\ntickTime=1000\nminSessionTimeout=90000", "minSessionTimeout", 1},
	} {
		f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(c.text))
		require.NoError(t, err, c.text)
		f.MyID = c.myid
		_, err = f.ServerConfig()
		require.ErrorContains(t, err, c.want, c.text)
	}
}

func TestLoadConfig(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(text)), 0o600))
		return path
	}
	dynamic := write("zoo.cfg.dynamic", "server.5=localhost:1:2:participant;127.0.0.1:3\nversion=100000003\n")
	path := write("zoo.cfg", "standaloneEnabled=false\ndataDir="+dir+"\ndynamicConfigFile="+dynamic+"\n")
	_, err := zk.LoadConfig(path)
	require.ErrorContains(t, err, "myid")
	write("myid", "5\n")
	f, err := zk.LoadConfig(path)
	require.NoError(t, err)
	require.EqualValues(t, 5, f.MyID)
	require.EqualValues(t, int64(0x100000003), f.Version)
	c, err := f.ServerConfig()
	require.NoError(t, err)
	require.Equal(t, "127.0.0.1:3", c.Clients[0].Address)

	write("myid", "five")
	_, err = zk.LoadConfig(path)
	require.ErrorContains(t, err, filepath.Join(dir, "myid")+":1")
	_, err = zk.LoadConfig(write("both.cfg", "dataDir="+dir+"\nserver.1=a:1:2\ndynamicConfigFile="+dynamic))
	require.ErrorContains(t, err, "both.cfg:2: server.1: must be in the dynamic")
	_, err = zk.LoadConfig(write("gone.cfg", "dynamicConfigFile="+dir+"/none"))
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = zk.LoadConfig(filepath.Join(dir, "none"))
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = zk.LoadConfig(write("gone.cfg", "dynamicConfigFile="+write("zoo.cfg.dynamic.100000abc", "server.5=localhost:1:2;127.0.0.1:3\ngroup.1=5:6\n")))
	require.ErrorContains(t, err, "zoo.cfg.dynamic.100000abc:2: group.1: there is no server.6")
	write("zoo.cfg.dynamic", "tickTime=1\n")
	_, err = zk.LoadConfig(path)
	require.ErrorContains(t, err, "zoo.cfg.dynamic:1: tickTime: not a key")
}

// Files as Apache ZooKeeper and its packages write them, and what it makes of them.
func TestConfigsInUse(t *testing.T) {
	const limits = "initLimit=10\nsyncLimit=5\nclientPort=2181\n"
	const dynamic = "server.1=127.0.0.1:2888:3888:participant;0.0.0.0:2181\nserver.2=127.0.0.2:2888:3888:participant;0.0.0.0:2181\nserver.3=127.0.0.3:2888:3888:participant;0.0.0.0:2181"
	for _, c := range []struct {
		name, text, myid, dynamic string
		id                        int64
		client, warning           string
		check                     func(c zk.Config) bool
	}{
		{name: "the dynamic file of a reconfiguration", text: "initLimit=1\nsyncLimit=1\n", myid: "3\r\n", dynamic: dynamic, id: 3, client: "0.0.0.0:2181", warning: "all interfaces"},
		{
			name: "a reconfiguration has changed the client port", text: limits + "clientPortAddress=127.0.0.3\n", myid: "3", dynamic: strings.ReplaceAll(dynamic, "2181", "2182"),
			id: 3, client: "127.0.0.3:2182", warning: "clientPort 2181 is out of date",
		},
		{name: "one line without myid", text: limits + "server.1=localhost:2888:3888", id: 1, client: "127.0.0.1:2181"},
		{name: "one line, another myid", text: limits + "server.1=localhost:2888:3888", myid: "7", id: 1, client: "127.0.0.1:2181"},
		{name: "from 0, alone", text: limits + "server.0=localhost:2888:3888", id: 254, client: "127.0.0.1:2181", warning: "server.0 is known as server.254"},
		{
			name: "from 0", text: limits + "server.0=a:2888:3888\nserver.1=b:2888:3888\nserver.2=c:2888:3888\ngroup.1=0:1:2\nweight.0=2", myid: "0", id: 254, client: ":2181",
			check: func(c zk.Config) bool { return c.Servers[0].Weight == 2 },
		},
		{name: "myid with a second line", text: limits + "server.1=a:1:2\nserver.2=b:1:2", myid: "2\n# the second\n", id: 2, client: ":2181", warning: "two participants"},
		{name: "a semicolon with nothing behind it", text: limits + "server.1=a:1:2;\nserver.2=b:1:2", myid: "1", id: 1, client: ":2181"},
		{name: "an address in the line", text: limits + "server.1=a:1:2;127.0.0.1:2181", id: 1, client: "127.0.0.1:2181"},
		{name: "any address in the file", text: limits + "clientPortAddress=0.0.0.0\nserver.1=a:1:2;127.0.0.1:2181", id: 1, client: "127.0.0.1:2181"},
		{name: "brackets", text: limits + "clientPortAddress=[::1]", id: 1, client: "[::1]:2181"},
		{
			name: "a role for each address", text: limits + "server.1=a:1:2:observer|b:1:2:observer\nserver.2=c:1:2", myid: "1", id: 1, client: ":2181",
			check: func(c zk.Config) bool { return c.Servers[0].Observer && c.Servers[0].More[0].Peer == "b:1" },
		},
		{
			name: "no limits, said in another way", text: "clientPort=1\nmaxClientCnxns=-1\nautopurge.purgeInterval=-1\nsnapCount=0", id: 1, client: "127.0.0.1:1", warning: "snapCount 0 is taken as 2",
			check: func(c zk.Config) bool { return c.ClientCnxnsMax < 0 && c.PurgeInterval < 0 && c.SnapCount == 2 },
		},
		{
			name: "large frames", text: "clientPort=1\njute.maxbuffer=104857600", id: 1, client: "127.0.0.1:1", warning: "jute.maxbuffer 104857600 is taken as 33554432",
			check: func(c zk.Config) bool { return c.FrameBytesMax == 32<<20 },
		},
		{
			name: "a prefix that means nothing", text: "clientPort=1\nzookeeper.tickTime=77", id: 1, client: "127.0.0.1:1", warning: "zookeeper.tickTime has no effect",
			check: func(c zk.Config) bool { return c.TickTime == 3*time.Second },
		},
		{name: "no port", text: "tickTime=2000", id: 1, warning: "no client can connect"},
		{name: "classes", text: "clientPort=1\nauthProvider.1=com.example.OurProvider", id: 1, client: "127.0.0.1:1", warning: "has no OurProvider"},
		{
			name: "who is asked, and what for", id: 1, client: "127.0.0.1:1",
			text: "clientPort=1\nauthProvider.1=org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider\nzookeeper.ensembleAuthName= blue, azure \nDigestAuthenticationProvider.enabled=false",
			check: func(c zk.Config) bool {
				return slices.Equal(c.EnsembleNames, []string{"blue", "azure"}) && c.DisableDigest
			},
		},
		{name: "metrics", text: "clientPort=1\nmetricsProvider.className=org.example.Mine", id: 1, client: "127.0.0.1:1", warning: "has no org.example.Mine"},
		{name: "no syncing", text: "clientPort=1\nforceSync=no", id: 1, client: "127.0.0.1:1", warning: "always synced"},
		{name: "mistyped refusal", text: "clientPort=1\nquorum.auth.enableSasl=ture", id: 1, client: "127.0.0.1:1", warning: "counts as false"},
		{name: "audit", text: "clientPort=1\naudit.enable=true", id: 1, client: "127.0.0.1:1", warning: "no audit log"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			text := "dataDir=" + dir + "\n" + c.text
			if c.myid != "" {
				require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), []byte(c.myid), 0o600))
			}
			if c.dynamic != "" {
				path := filepath.Join(dir, "zoo.cfg.dynamic.300000001")
				require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(c.dynamic)), 0o600))
				text += "\ndynamicConfigFile=" + path
			}
			path := filepath.Join(dir, "zoo.cfg")
			require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(text)), 0o600))
			f, err := zk.LoadConfig(path)
			require.NoError(t, err)
			cfg, err := f.ServerConfig()
			require.NoError(t, err)
			require.Equal(t, c.id, cfg.ID)
			if c.dynamic != "" {
				require.EqualValues(t, int64(0x300000001), f.Version)
			}
			if c.client != "" {
				require.Equal(t, c.client, cfg.Clients[0].Address)
			}
			require.Contains(t, strings.Join(f.Warnings, "\n"), c.warning)
			require.True(t, c.check == nil || c.check(cfg))
		})
	}
}

// What a dynamic configuration says is written as it was read.
func TestMembersRoundTrip(t *testing.T) {
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(zooCfg))
	require.NoError(t, err)
	text := zk.FormatMembers(f.Members, 0x100000000)
	require.Equal(t, strings.Join([]string{
		"server.1=zoo1.example:2888:3888:participant",
		"server.2=zoo2.example:2888:3888:participant;0.0.0.0:2181",
		"server.3=[2001:db8::3]:2888:3888|10.0.0.3:2889:3889:observer;[::1]:2182",
		"group.1=1:2", "weight.2=3", "version=100000000",
	}, "\n"), text)
	dir := t.TempDir()
	path := filepath.Join(dir, "dynamic")
	require.NoError(t, os.WriteFile(path, []byte(platform.EscapePaths(text)), 0o600))
	cfg := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(cfg, []byte(platform.EscapePaths("dynamicConfigFile="+path)), 0o600))
	g, err := zk.LoadConfig(cfg)
	require.NoError(t, err)
	require.Equal(t, f.Members, g.Members)
	require.EqualValues(t, int64(0x100000000), g.Version)
}

// tlsOfFile returns the TLS configurations that a server gets from the lines of a zoo.cfg. The server has a secure
// client port if the lines name a key store for it.
func tlsOfFile(lines string) (clients, peers *tls.Config, _ error) {
	lines += "\ndataDir=data\nclientPortAddress=localhost\nclientPort=2181"
	if strings.Contains(lines, "ssl.keyStore.") {
		lines += "\nsecureClientPort=2281"
	}
	f, err := zk.ParseConfig("zoo.cfg", strings.NewReader(platform.EscapePaths(lines)))
	if err != nil {
		return nil, nil, err
	}
	cfg, err := f.ServerConfig()
	if err != nil {
		return nil, nil, err
	}
	return cfg.Clients[len(cfg.Clients)-1].TLS, cfg.PeerTLS, nil
}

func TestConfigTLS(t *testing.T) {
	dir := t.TempDir()
	store, trust := writeCertificate(t, dir)
	parse := func(lines ...string) (*tls.Config, error) {
		clients, peers, err := tlsOfFile(strings.Join(lines, "\n"))
		return cmp.Or(clients, peers), err
	}
	c, err := parse("ssl.keyStore.location="+store, "zookeeper.ssl.trustStore.location="+trust, "ssl.clientAuth=want", "ssl.enabledProtocols=TLSv1.2,TLSv1.3",
		"ssl.ciphersuites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
	require.NoError(t, err)
	require.Len(t, c.Certificates, 1)
	require.Equal(t, tls.VerifyClientCertIfGiven, c.ClientAuth)
	require.EqualValues(t, tls.VersionTLS12, c.MinVersion)
	require.EqualValues(t, tls.VersionTLS13, c.MaxVersion)
	require.Equal(t, []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}, c.CipherSuites)

	c, err = parse("sslQuorum=true", "ssl.quorum.keyStore.location="+store, "ssl.quorum.trustStore.location="+trust)
	require.NoError(t, err)
	require.NotNil(t, c.RootCAs)

	_, err = parse("ssl.keyStore.location=" + store)
	require.ErrorContains(t, err, "ssl.trustStore.location: is missing")
	_, err = parse("ssl.keyStore.location="+store, "ssl.trustStore.location="+dir+"/none.pem")
	require.ErrorIs(t, err, os.ErrNotExist)
}

// A server configured with secureClientPort and sslQuorum=true uses TLS with clients and peers, and refuses a
// connection without a certificate.
func TestConfigSecureEnsemble(t *testing.T) {
	dir := t.TempDir()
	store, trust := writeCertificate(t, dir)
	var members strings.Builder
	for id := range 3 {
		fmt.Fprintf(&members, "server.%d=localhost:%d:1\n", id+1, testport.Free(t, 1)[0])
	}
	var addrs []string
	for id := range 3 {
		data := filepath.Join(dir, strconv.Itoa(id))
		require.NoError(t, os.MkdirAll(data, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(data, "myid"), []byte(strconv.Itoa(id+1)), 0o600))
		file := filepath.Join(data, "zoo.cfg")
		require.NoError(t, os.WriteFile(file, []byte(platform.EscapePaths(fmt.Sprintf("tickTime=200\ninitLimit=50\nsyncLimit=50\ndataDir=%s\nsecureClientPort=0\nsecureClientPortAddress=127.0.0.1\nsslQuorum=true\n"+
			"ssl.keyStore.location=%[2]s\nssl.trustStore.location=%[3]s\nssl.quorum.keyStore.location=%[2]s\nssl.quorum.trustStore.location=%[3]s\n%[4]s", data, store, trust, &members))), 0o600))
		f, err := zk.LoadConfig(file)
		require.NoError(t, err)
		c, err := f.ServerConfig()
		require.NoError(t, err)
		c.Bootstrap = true
		s, err := zk.StartServer(t.Context(), c)
		require.NoError(t, err)
		defer s.Close()
		addrs = append(addrs, s.Addrs()[0].String())
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	pair, err := tls.LoadX509KeyPair(store, store)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	text, err := os.ReadFile(trust)
	require.NoError(t, err)
	require.True(t, roots.AppendCertsFromPEM(text))
	c, err := zk.Connect(ctx, zk.ClientConfig{Servers: addrs, TLS: &tls.Config{RootCAs: roots, ServerName: "localhost", Certificates: []tls.Certificate{pair}}})
	require.NoError(t, err)
	_, err = c.Create(ctx, "/a", nil, zk.Persistent)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	_, err = zk.Connect(short, zk.ClientConfig{Servers: addrs, TLS: &tls.Config{RootCAs: roots, ServerName: "localhost"}})
	require.Error(t, err)
	_, err = zk.Connect(short, zk.ClientConfig{Servers: addrs})
	require.Error(t, err)
}

// writeCertificate makes a self-signed certificate: a store with its key, and one without.
func writeCertificate(t *testing.T, dir string) (store, trust string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true}
	cert, err := x509.CreateCertificate(rand.Reader, &template, &template, &key.PublicKey, key)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	keyPEM := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	store, trust = filepath.Join(dir, "store.pem"), filepath.Join(dir, "trust.pem")
	require.NoError(t, os.WriteFile(store, append(certPEM, keyPEM...), 0o600))
	require.NoError(t, os.WriteFile(trust, certPEM, 0o600))
	return store, trust
}

func FuzzParseConfig(f *testing.F) {
	f.Add(zooCfg)
	f.Add("a\\\\\\\n b: c\\u0041\\q\nserver.1=[::1]:1:2|[::2]:3:4:observer;[::]:5\n\\")
	f.Fuzz(func(t *testing.T, text string) {
		c, err := zk.ParseConfig("zoo.cfg", strings.NewReader(text))
		if err != nil {
			var ce *zk.ConfigError
			require.True(t, errors.As(err, &ce), err)
			return
		}
		_, _ = c.ServerConfig()
		for _, m := range c.Members {
			again, err := zk.ParseServerSpec(m.ID, m.String())
			require.NoError(t, err)
			again.Group, again.Weight = m.Group, m.Weight
			require.Equal(t, m, again)
		}
	})
}

func TestMistypedSwitchLeavesNoClientInPlainText(t *testing.T) {
	path := filepath.Join(t.TempDir(), "client.properties")
	require.NoError(t, os.WriteFile(path, []byte("zookeeper.client.secure=yes"), 0o600))
	_, err := zk.ClientTLSFromProperties(path)
	require.ErrorContains(t, err, `zookeeper.client.secure: "yes" is neither true nor false`)
}
