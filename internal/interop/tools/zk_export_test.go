package tools

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
)

// TestExport takes what our server holds to Apache ZooKeeper and back. At each station a client
// sees the same znodes, and goes on with them.
func TestExport(t *testing.T) {
	for _, release := range []struct {
		name    string
		classes func(t *testing.T) string
		servers int
	}{
		{"3.8", func(t *testing.T) string { harness.NeedApacheZK(t); return harness.ZookeeperJar }, 1},
		{"3.9", classes39, 1},
		{"ensemble of 3.9", classes39, 3},
	} {
		t.Run(release.name, func(t *testing.T) {
			classes := release.classes(t)
			ctx, dir := t.Context(), t.TempDir()
			ens := startStored(t, dir)
			cl := harness.ConnectTo(t, ens.Addrs()...)
			stays, leaves := connectFor(t, ens.Addrs(), time.Minute), connectFor(t, ens.Addrs(), time.Second)
			plantExported(t, cl, stays, leaves)
			want := describeTree(t, cl)
			require.Len(t, want, 17)
			stays.Abandon()
			leaves.Abandon()
			cl.Abandon()
			require.NoError(t, ens.Close())

			out := filepath.Join(t.TempDir(), "out")
			got, err := zk.Export(storedConfig(dir), out)
			require.NoError(t, err)
			require.Equal(t, []string{"-Dzookeeper.extendedTypesEnabled=true"}, got.Options)

			servers := startApacheWith(t, classes, out, release.servers)
			cl = harness.ConnectTo(t, addrsOf(servers)...)
			_, err = cl.Set(ctx, "/locked", nil, zk.AnyVersion)
			require.ErrorIs(t, err, zk.ErrNoAuth)
			require.Equal(t, want, describeTree(t, cl))
			for _, s := range servers {
				stats, err := harness.FourLetterWord(s.Addr, "mntr")
				require.NoError(t, err)
				require.Contains(t, stats, "zk_digest_mismatches_count\t0\n")
			}
			harness.WaitFor(t, "the end of a session", func() bool {
				_, err := cl.Exists(ctx, "/leaving/e")
				return errors.Is(err, zk.ErrNoNode)
			})
			changeExported(t, cl)
			want = describeTree(t, cl)
			require.Equal(t, "count=8,bytes=7", want["/zookeeper/quota/app/zookeeper_stats"].data)
			cl.Abandon()
			for _, s := range servers {
				s.Kill()
			}

			back := t.TempDir()
			_, err = zk.Import(storedConfig(back), servers[0].Dir, "")
			require.NoError(t, err)
			cl = harness.ConnectTo(t, startStored(t, back).Addrs()...)
			require.Equal(t, want, describeTree(t, cl))
			path, err := cl.Create(ctx, "/app/s-", nil, zk.PersistentSequential)
			require.NoError(t, err)
			require.Equal(t, "/app/s-0000000008", path)
		})
	}
}

func classes39(t *testing.T) string {
	return filepath.Join(harness.MavenJars(t, "zookeeper-3.9.5", harness.ZookeeperPOM), "*")
}

// startStored starts one server of ours, over TCP, whose data lies below dir.
func startStored(t *testing.T, dir string) *zk.Ensemble {
	t.Helper()
	cfg := zk.EnsembleConfig{Servers: 1, DataDir: dir, Network: &harness.TCPNetwork{}, Server: harness.DiffConfig()}
	cfg.Server.SnapCount = 25 // some is in the log, and some is not
	ens, err := zk.StartEnsemble(harness.Context(t), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { ens.Close() })
	return ens
}

// storedConfig is that server's, for what works on its data.
func storedConfig(dir string) zk.Config {
	return zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "127.0.0.1:2888"}}, DataDir: filepath.Join(dir, "zk-1")}
}

// connectFor opens a session that ends some time after its client was abandoned.
func connectFor(t *testing.T, addrs []string, timeout time.Duration) *zk.Client {
	t.Helper()
	cl, err := zk.Connect(harness.Context(t), zk.ClientConfig{Servers: addrs, SessionTimeout: timeout})
	require.NoError(t, err)
	t.Cleanup(cl.Abandon)
	return cl
}

// plantExported makes znodes of every kind, two of them ephemerals of other sessions.
func plantExported(t *testing.T, cl, stays, leaves *zk.Client) {
	t.Helper()
	require.NoError(t, cl.AddAuth(t.Context(), zk.DigestAuth("u", "p")))
	for _, n := range []struct {
		cl   *zk.Client
		path string
		data string
		mode zk.CreateMode
		acl  []zk.ACL
	}{
		{path: "/app", data: "x"},
		{path: "/app/s-", mode: zk.PersistentSequential},
		{path: "/app/s-", mode: zk.PersistentSequential},
		{path: "/app/s-", mode: zk.PersistentSequential},
		{cl: stays, path: "/app/live", data: "here", mode: zk.Ephemeral},
		{path: "/leaving"},
		{cl: leaves, path: "/leaving/e", mode: zk.Ephemeral},
		{path: "/box", mode: zk.Container},
		{path: "/box/in", data: "\x00\xff"},
		{path: "/ttl", mode: zk.PersistentTTL(time.Hour)},
		{path: "/ttl/in", mode: zk.PersistentSequentialTTL(time.Hour)},
		{path: "/locked", data: "näh", acl: []zk.ACL{zk.DigestACL(zk.PermAll, "u", "p"), zk.WorldACL(zk.PermRead)}},
		{path: "/locked/Übung", acl: []zk.ACL{{Perms: zk.PermAll, ID: zk.ID{Scheme: "ip", ID: "127.0.0.1"}}}},
		{path: "/zookeeper/quota/app"},
		{path: "/zookeeper/quota/app/zookeeper_limits", data: "count=100,bytes=-1"},
		{path: "/zookeeper/quota/app/zookeeper_stats", data: "count=0,bytes=0"},
	} {
		if n.cl == nil {
			n.cl = cl
		}
		_, err := n.cl.Create(t.Context(), n.path, []byte(n.data), n.mode, n.acl...)
		require.NoError(t, err, n.path)
	}
	_, err := cl.Create(t.Context(), "/null", nil, zk.Persistent)
	require.NoError(t, err)
	for i := range 30 {
		_, err := cl.Set(t.Context(), "/app", fmt.Append(nil, i%10), zk.AnyVersion)
		require.NoError(t, err)
	}
	require.NoError(t, cl.Delete(t.Context(), "/app/s-0000000002", zk.AnyVersion))
	_, err = cl.SetACL(t.Context(), "/box", zk.AnyVersion, zk.WorldACL(zk.PermAll&^zk.PermAdmin))
	require.NoError(t, err)
}

// changeExported goes on where plantExported has ended, in numbers and in counts.
func changeExported(t *testing.T, cl *zk.Client) {
	t.Helper()
	for i := range 4 {
		path, err := cl.Create(t.Context(), "/app/s-", nil, zk.PersistentSequential)
		require.NoError(t, err)
		require.Equal(t, fmt.Sprintf("/app/s-%010d", 4+i), path)
	}
	_, err := cl.Set(t.Context(), "/app", []byte("abc"), 30)
	require.NoError(t, err)
	_, err = cl.Set(t.Context(), "/locked", nil, zk.AnyVersion)
	require.NoError(t, err)
	require.NoError(t, cl.Delete(t.Context(), "/ttl/in0000000000", zk.AnyVersion))
}

// shownNode is all that a client is shown of a znode.
type shownNode struct {
	data string
	stat zk.Stat
	acl  []zk.ACL
}

// describeTree shows all znodes by their paths, but for that of the configuration and those below
// /leaving, which come and go. The client is authenticated then.
func describeTree(t *testing.T, cl *zk.Client) map[string]shownNode {
	t.Helper()
	require.NoError(t, cl.AddAuth(t.Context(), zk.DigestAuth("u", "p")))
	shown := make(map[string]shownNode)
	for paths := []string{"/"}; len(paths) > 0; paths = paths[1:] {
		path := paths[0]
		if path == "/zookeeper/config" || path == "/leaving" {
			continue
		}
		data, stat, err := cl.Get(t.Context(), path)
		require.NoError(t, err)
		acl, _, err := cl.ACL(t.Context(), path)
		require.NoError(t, err)
		n := shownNode{string(data), stat, acl}
		if data == nil {
			n.data = "null"
		}
		shown[path] = n
		names, _, err := cl.Children(t.Context(), path)
		require.NoError(t, err)
		for _, name := range names {
			paths = append(paths, strings.TrimSuffix(path, "/")+"/"+name)
		}
	}
	return shown
}

// startApacheWith starts servers of Apache ZooKeeper that each begin with a copy of a dataDir.
func startApacheWith(t *testing.T, classes, dataDir string, n int) []*harness.ApacheZKServer {
	t.Helper()
	ports := harness.FreePorts(t, 3*n)
	members := ""
	for i := range n {
		members += fmt.Sprintf("server.%d=127.0.0.1:%d:%d\n", i+1, ports[n+2*i], ports[n+2*i+1])
	}
	if n == 1 {
		members = ""
	}
	var servers []*harness.ApacheZKServer
	for i := range n {
		s := &harness.ApacheZKServer{Dir: t.TempDir(), Addr: fmt.Sprintf("127.0.0.1:%d", ports[i]), Classes: classes}
		require.NoError(t, os.CopyFS(s.Dir, os.DirFS(dataDir)))
		require.NoError(t, os.WriteFile(filepath.Join(s.Dir, "myid"), fmt.Appendf(nil, "%d\n", i+1), 0o600))
		require.NoError(t, os.WriteFile(s.Config(), fmt.Appendf(nil, "tickTime=200\ninitLimit=50\nsyncLimit=20\nminSessionTimeout=400\nmaxSessionTimeout=60000\n"+
			"dataDir=%s\nclientPort=%d\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n4lw.commands.whitelist=*\n%s", s.Dir, ports[i], members), 0o600))
		require.NoError(t, s.Start())
		t.Cleanup(s.Kill)
		servers = append(servers, s)
	}
	for _, s := range servers {
		harness.WaitServing(t, s.Addr)
	}
	return servers
}

func addrsOf(servers []*harness.ApacheZKServer) []string {
	return slices.Collect(func(yield func(string) bool) {
		for _, s := range servers {
			if !yield(s.Addr) {
				return
			}
		}
	})
}
