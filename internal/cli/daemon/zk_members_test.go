//go:build integration && unix

package daemon_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/zk"
)

// growing is an ensemble that begins with one server and grows by reconfig.
type growing struct {
	t       *testing.T
	lines   []string // server.N=
	clients []string
	dirs    []string
	files   []string
	servers []*process
}

// newGrowing writes the zoo.cfg of three servers. The first knows of itself only.
func newGrowing(t *testing.T, dynamic bool) *growing {
	g := &growing{t: t, servers: make([]*process, 3)}
	ports := testport.Free(t, 9)
	for i := range 3 {
		g.clients = append(g.clients, fmt.Sprintf("127.0.0.1:%d", ports[3*i]))
		g.lines = append(g.lines, fmt.Sprintf("server.%d=127.0.0.1:%d:%d:participant;%s", i+1, ports[3*i+1], ports[3*i+2], g.clients[i]))
		dir := t.TempDir()
		g.dirs = append(g.dirs, dir)
		g.files = append(g.files, filepath.Join(dir, "zoo.cfg"))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), fmt.Appendf(nil, "%d", i+1), 0o600))
		members := strings.Join(g.lines, "\n")
		if dynamic {
			require.NoError(t, os.WriteFile(g.dynamic(i), []byte(members), 0o640)) //nolint:gosec // its mode is kept
			members = "dynamicConfigFile=" + g.dynamic(i)
		}
		text := "tickTime=200\ninitLimit=50\nsyncLimit=25\nadmin.enableServer=false\nstandaloneEnabled=false\nreconfigEnabled=true\nskipACL=yes\n"
		require.NoError(t, os.WriteFile(g.files[i], []byte(text+"dataDir="+dir+"\n"+members+"\n"), 0o600))
	}
	return g
}

func (g *growing) dynamic(i int) string { return filepath.Join(g.dirs[i], "zoo.cfg.dynamic") }

func (g *growing) start(i int, flags ...string) {
	g.servers[i] = startProcess(g.t, append([]string{"zk", "-config", g.files[i]}, flags...)...)
	g.servers[i].ready(g.t)
}

// grow starts the first server, and has the others join it.
func (g *growing) grow() {
	g.start(0, "-new")
	for i := 1; i < 3; i++ {
		g.start(i)
		var out, errs testlog.Buffer
		require.Zero(g.t, command.Run(g.t.Context(), []string{"cli", "-server", g.clients[0], "reconfig", "-add", g.lines[i]}, &out, &errs), &errs)
	}
}

func (g *growing) logs(i int, text string) {
	require.Eventually(g.t, func() bool { return strings.Contains(g.servers[i].log.String(), text) }, time.Minute, time.Millisecond, "%s", g.servers[i].log)
}

func (g *growing) loseDisk(i int) {
	g.servers[i].end(g.t, syscall.SIGKILL)
	require.NoError(g.t, os.RemoveAll(filepath.Join(g.dirs[i], "vivarium")))
}

// The first server of a grown ensemble loses its disk. Its zoo.cfg still lists no other server, so it must not start:
// it would form a second ensemble, whose writes the others never see.
func TestFirstServerLosesItsDisk(t *testing.T) {
	t.Parallel()
	g := newGrowing(t, false)
	require.Contains(t, refused(t, g.files[0]), "If the ensemble is new, start this server once with -new, or make the file "+filepath.Join(g.dirs[0], "initialize"))
	g.grow()
	g.logs(0, "zoo.cfg is out of date")
	require.Equal(t, 1, strings.Count(g.servers[0].log.String(), "zoo.cfg is out of date"))
	require.Zero(t, g.servers[0].end(t, syscall.SIGTERM), g.servers[0].log)
	g.start(0)
	g.logs(0, "the file names other servers than the configuration that this server has stored")
	g.loseDisk(0)
	require.Contains(t, refused(t, g.files[0]), "put their lines server.N into "+g.files[0])
}

// A file with one line server.N, as container images write it, is enough for a server
// that cannot have grown by reconfig.
func TestServerAloneInItsFile(t *testing.T) {
	t.Parallel()
	file := writeEnsemble(t, 1)[0]
	require.NoError(t, os.Chmod(filepath.Dir(file), 0o777)) //nolint:gosec // as volumes are
	p := startProcess(t, "zk", "-config", file)
	p.ready(t)
	require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
	require.Contains(t, p.log.String(), "every user of this machine may replace the files in dataDir")
}

// An empty dynamicConfigFile does not prove that the server was always alone.
func TestEmptyDynamicConfigFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, dynamic := filepath.Join(dir, "zoo.cfg"), filepath.Join(dir, "dynamic")
	require.NoError(t, os.WriteFile(dynamic, nil, 0o600))
	require.NoError(t, os.WriteFile(file, []byte("dataDir="+dir+"\nclientPort=0\nclientPortAddress=127.0.0.1\ndynamicConfigFile="+dynamic+"\n"), 0o600))
	require.Contains(t, refused(t, file), "put their lines server.N into "+dynamic)
}

// With a dynamicConfigFile, a server that has lost its disk knows the others and syncs from them.
func TestDynamicConfigFileIsKept(t *testing.T) {
	t.Parallel()
	g := newGrowing(t, true)
	g.grow()
	for i := range 3 {
		want := strings.Join(g.lines, "\n") + "\n"
		require.Eventually(t, func() bool {
			b, err := os.ReadFile(g.dynamic(i))
			return err == nil && string(b) == want
		}, time.Minute, time.Millisecond)
	}
	info, err := os.Stat(g.dynamic(0))
	require.NoError(t, err)
	require.EqualValues(t, 0o640, info.Mode().Perm())
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: g.clients[1:]})
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Create(t.Context(), "/kept", nil, zk.Persistent)
	require.NoError(t, err)
	g.loseDisk(0)
	g.start(0)
	first, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: g.clients[:1]})
	require.NoError(t, err)
	defer first.Close()
	require.NoError(t, first.Sync(t.Context(), "/kept"))
	_, err = first.Exists(t.Context(), "/kept")
	require.NoError(t, err)
}
