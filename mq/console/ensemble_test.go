package console

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

func TestZnodesWithoutSecrets(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		ctx := b.Context()
		z := must(b.cluster.Ensemble().Connect(ctx))
		defer z.Close()
		owner := zk.DigestACL(zk.PermAll, "ann", "hunter2")
		must(z.Create(ctx, "/app", []byte("token"), zk.Persistent, owner, zk.WorldACL(zk.PermAll)))
		v := b.watch("znode&name=/app")
		require.NotContains(b, v.until("detail", `'text':'token'.*'digest','ann:\(hidden\)','cdrwa'`), owner.ID.ID)
		must(z.Set(ctx, "/app", []byte{0xff}, -1))
		v.until("detail", `'hex':'ff'.*'version','1'`)
		for i := range listMax + 1 {
			must(z.Create(ctx, fmt.Sprintf("/app/n%03d", i), nil, zk.Persistent))
		}
		v.until("detail", `'n499'\],'count':501`)
		b.watch("znode&name=/app&filter=N5").until("detail", `\['n500'\],'count':1`)
		require.NoError(b, z.DeleteAll(ctx, "/app"))
		v.until("problem", "/app")

		must(z.Create(ctx, "/closed", []byte("x"), zk.Persistent, owner))
		b.watch("znode&name=/closed").until("detail", `'data':null,'withheld':'The ACL`)
		require.NoError(b, b.client.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: "ann", Mechanism: "SCRAM-SHA-256"}, "hunter2"))
		b.watch("znode&name=/config/users/ann").until("detail", `'data':null,'withheld':'Hidden`)
	})
}

func TestCredentialsAreKnownByTheirPaths(t *testing.T) {
	for _, path := range []string{"/config/users", "/kafka/config/users", "/config/users/ann", "/kafka/config/users/ann", "/config/brokers/1", "/delegation_token/tokens/1"} {
		require.True(t, holdsCredentials(path), path)
	}
	for _, path := range []string{"/app/secrets/db", "/brokers/ids/1", "/config/topics/tokens", "/config/users-of-the-shop"} {
		require.False(t, holdsCredentials(path), path)
	}
}

func TestSessionsInThisProcess(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.watch("ensemble").until("detail", `'client':'mq-1:.*'watches':{'count':[1-9].*'/brokers/ids/1'`)
	})
}

func TestEnsembleElsewhere(t *testing.T) {
	for _, words := range [][]string{{"*"}, nil} {
		synctest.Test(t, func(t *testing.T) {
			e := must(zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Server: zk.Config{FourLetterWords: words}}))
			defer e.Close()
			z := must(e.Connect(t.Context()))
			defer z.Close()
			must(z.Create(t.Context(), "/mine", nil, zk.Ephemeral))
			must(z.Exists(t.Context(), "/zookeeper", zk.Watch(func(zk.Event) {})))
			v, leader := open(t, Config{Zookeeper: e.ClientConfig()}).watch("ensemble"), fmt.Sprint("server/", e.Leader()-1)
			v.until("console", `'kafka':false`)
			v.until(leader, `'role':'leader','zxid':'0x\w+','znodes':'\d`)
			if words == nil {
				v.until("detail", `cons is not in its 4lw.commands.whitelist`)
			} else {
				v.until("detail", hexID(z.SessionID())+`'.*'timeout':'10000'.*\['/zookeeper'\].*\['/mine'\]`)
			}
			require.NoError(t, e.Kill(e.Leader()))
			v.until(leader, `'down':true`)
		})
	}
}

// The console's own connections to servers use the files as they are now, not as they were loaded.
func TestEnsembleAfterAChangeOfAuthority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next, network := testcert.New(t.TempDir()), testcert.New(t.TempDir()), zk.NewMemoryNetwork()
		keys, properties := old.Issue("console"), filepath.Join(t.TempDir(), "client.properties")
		text := "zookeeper.client.secure=true\nzookeeper.ssl.keyStore.location=" + keys + "\nzookeeper.ssl.trustStore.location=" + old.File
		require.NoError(t, os.WriteFile(properties, []byte(platform.EscapePaths(text)), 0o600))
		dialing := must(zk.ClientTLSFromProperties(properties))
		serving := must(mq.TLSStores{KeyStore: next.Issue("zk", "zk-1"), TrustStore: next.File, ClientAuth: tls.RequireAndVerifyClientCert}.Load())
		e := must(zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1, Network: network, Clients: func(int64) []zk.Endpoint {
			return []zk.Endpoint{{Network: network, Address: "zk-1:2181", TLS: serving}}
		}}))
		defer e.Close()
		testcert.Join(keys, next.Issue("console"))
		testcert.Join(old.File, next.File)
		cfg := e.ClientConfig()
		cfg.TLS = dialing
		open(t, Config{Zookeeper: cfg}).watch("ensemble").until("server/0", `'zxid':'0x\w+','znodes':'\d`)
	})
}

func TestNodeOfAnAddressShowsItsServer(t *testing.T) {
	ports := testport.Free(t, 3)
	bus := must(mq.Open(t.Context(), fmt.Sprintf("node:%s?port=%d:%d:%d", t.TempDir(), ports[0], ports[1], ports[2])))
	t.Cleanup(func() { _ = bus.Close() })
	require.NoError(t, bus.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders"}))

	b := open(t, Config{Cluster: bus.Embedded()})
	v := b.watch("znode&name=/brokers/topics")
	v.until("detail", `\['orders'\]`)
	v.until("server/0", `'role':'leader'`)
	b.watch("topics").until("topic/orders", `'records':'0'`)
}
