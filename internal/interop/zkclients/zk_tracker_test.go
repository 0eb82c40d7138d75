package zkclients

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// TestCuratorTracksEveryEnsemble runs Curator with its defaults against each way to start an ensemble, and against
// nodes whose configuration a released version has stored.
func TestCuratorTracksEveryEnsemble(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs and builds a release")
	}
	jars := filepath.Join(harness.MavenJars(t, "curator-5.9.0", curatorPom), "*")
	vivarium := harness.BuildCommand(t, harness.Root)
	track := func(t *testing.T, servers string) {
		harness.RunToDone(t, "java", "-cp", jars, "testdata/Tracker.java", servers)
	}
	t.Run("StartEnsemble", func(t *testing.T) { track(t, harness.StartOurZK(t, 3, false).Servers[0]) })
	t.Run("up", func(t *testing.T) {
		ports := harness.FreePorts(t, 3)
		for ports[2] != ports[0]+2 { // the servers' ports count up from the first
			ports = harness.FreePorts(t, 3)
		}
		for _, port := range []int{0, ports[0]} {
			p := harness.StartProgram(t, filepath.Join(t.TempDir(), "log"), vivarium, "up", "-zk-port", strconv.Itoa(port), "-kafka-port", "0")
			require.True(t, p.Serves(t))
			track(t, regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(p.Line))
		}
	})
	t.Run("zk", func(t *testing.T) {
		ports, lines := harness.FreePorts(t, 6), ""
		for i := range 3 { // the same port twice, as released versions have written it
			lines += fmt.Sprintf("server.%d=127.0.0.1:%d:%[2]d;127.0.0.1:%d\n", i+1, ports[i], ports[3+i])
		}
		awaitAll(t, func(id int) *harness.Program {
			dir := t.TempDir()
			file := filepath.Join(dir, "zoo.cfg")
			require.NoError(t, os.WriteFile(file, []byte("tickTime=200\ninitLimit=50\nsyncLimit=20\ndataDir="+dir+"\n"+lines), 0o600))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "myid"), []byte(strconv.Itoa(id)), 0o600))
			return harness.StartProgram(t, filepath.Join(t.TempDir(), "log"), vivarium, "zk", "-config", file)
		})
		track(t, fmt.Sprint("127.0.0.1:", ports[3]))
	})
	t.Run("node", func(t *testing.T) {
		start, address := threeNodes(t)
		awaitAll(t, func(id int) *harness.Program { return start(vivarium, id) })
		track(t, address)
	})
	t.Run("KRaft file", func(t *testing.T) { track(t, startKRaftNodes(t)) })
	t.Run("upgraded nodes", func(t *testing.T) {
		released := harness.BuildCommand(t, harness.CheckOut(t, "e6da48dbeda04da02f966cb287a871881a664dea"))
		start, address := threeNodes(t)
		nodes := awaitAll(t, func(id int) *harness.Program { return start(released, id) })
		parses := func() bool {
			c := harness.ConnectTo(t, address)
			defer c.Close()
			data, _, err := c.Get(harness.Context(t), zk.ConfigPath)
			m, _ := zk.ParseMembership(string(data))
			return err == nil && len(m.Servers) == 3 && m.Servers[0].Election != m.Servers[0].Peer
		}
		require.False(t, parses())
		for _, node := range nodes { // that release is too old for a rolling upgrade
			node.Stop(t)
		}
		awaitAll(t, func(id int) *harness.Program { return start(vivarium, id) })
		harness.WaitFor(t, "a mended configuration", parses)
		track(t, address)
	})
}

// threeNodes returns a function that starts a node of three on its directory, and the first one's ZooKeeper address.
func threeNodes(t *testing.T) (start func(program string, id int) *harness.Program, address string) {
	ports, dir := harness.FreePorts(t, 9), t.TempDir()
	var hosts []string
	for i := range 3 {
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[3*i], ports[3*i+1], ports[3*i+2]))
	}
	return func(program string, id int) *harness.Program {
		data := filepath.Join(dir, strconv.Itoa(id))
		return harness.StartProgram(t, data+".log", program, "node", "-id", strconv.Itoa(id), "-hosts", strings.Join(hosts, ","), "-data", data)
	}, fmt.Sprint("127.0.0.1:", ports[1])
}

// startKRaftNodes starts three nodes from KRaft files, and returns the first one's ZooKeeper address. Only the host
// program can give such a node a port for ZooKeeper's clients.
func startKRaftNodes(t *testing.T) string {
	ports := harness.FreePorts(t, 9)
	voters := fmt.Sprintf("1@127.0.0.1:%d,2@127.0.0.1:%d,3@127.0.0.1:%d", ports[0], ports[1], ports[2])
	var group errgroup.Group
	for i := range 3 {
		file, err := mq.ParseConfig("server.properties", strings.NewReader(fmt.Sprintf(
			"process.roles=broker,controller\nnode.id=%d\ncontroller.quorum.voters=%s\ncontroller.listener.names=CONTROLLER\n"+
				"listeners=CONTROLLER://127.0.0.1:%d,PLAINTEXT://127.0.0.1:%d\nlog.dirs=%s\n", i+1, voters, ports[i], ports[3+i], t.TempDir())))
		require.NoError(t, err)
		cfg, err := file.NodeConfig()
		require.NoError(t, err)
		cfg.Server.Clients = []zk.Endpoint{{Address: fmt.Sprint("127.0.0.1:", ports[6+i])}}
		group.Go(func() error {
			node, err := mq.StartNode(harness.Context(t), cfg)
			if err == nil {
				t.Cleanup(func() { require.NoError(t, node.Close()) })
			}
			return err
		})
	}
	require.NoError(t, group.Wait())
	return fmt.Sprint("127.0.0.1:", ports[6])
}

// awaitAll starts three programs, and waits until all of them serve.
func awaitAll(t *testing.T, start func(id int) *harness.Program) []*harness.Program {
	all := []*harness.Program{start(1), start(2), start(3)}
	for _, p := range all {
		require.True(t, p.Serves(t))
	}
	return all
}
