//go:build integration

package walcli_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/internal/testtools/platform"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/zk"
)

func walCheck(t *testing.T, paths ...string) (status int, output string) {
	var out strings.Builder
	status = command.Run(t.Context(), append([]string{"wal", "check"}, paths...), &out, &out)
	return status, out.String()
}

func checkPasses(t *testing.T, paths ...string) string {
	t.Helper()
	status, out := walCheck(t, paths...)
	require.Zero(t, status, out)
	return out
}

func checkFails(t *testing.T, says string, paths ...string) {
	t.Helper()
	status, out := walCheck(t, paths...)
	require.Equal(t, 1, status, out)
	require.Contains(t, out, says)
}

func oneMatch(t *testing.T, pattern string) string {
	names, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.NotEmpty(t, names, pattern)
	return names[0]
}

// flip flips a bit where the file first has text, and returns a function that repairs the file.
func flip(t *testing.T, name, text string) (mend func()) {
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	require.Contains(t, string(b), text)
	damaged := slices.Clone(b)
	damaged[bytes.Index(b, []byte(text))] ^= 1
	require.NoError(t, os.WriteFile(name, damaged, 0o600))
	return func() { require.NoError(t, os.WriteFile(name, b, 0o600)) }
}

// writeCluster leaves the data of a cluster in a directory, and returns the paths of a packed partition and another.
func writeCluster(t *testing.T, dir string) (packed, large string) {
	cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{
		Brokers: 1, Servers: 1, DataDir: dir, Broker: mq.Config{Properties: map[string]string{"log.pack.min.replicas": "0"}},
	})
	require.NoError(t, err)
	defer cluster.Close()
	c, err := cluster.Connect(t.Context())
	require.NoError(t, err)
	require.NoError(t, c.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Partitions: 2}))
	p, err := c.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(t, err)
	require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t", Value: []byte("small")}))
	require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t", Partition: 1, Value: bytes.Repeat([]byte("large"), 20_000)}))
	checkFails(t, "the broker must not run", dir)
	checkFails(t, "the server must not run", dir)
	require.NoError(t, c.Close())
	require.NoError(t, cluster.Shutdown(t.Context()))
	large = oneMatch(t, filepath.Join(dir, "mq-1/topics/*/1"))
	packed = filepath.Join(filepath.Dir(large), "0")
	require.NoDirExists(t, packed)
	return packed, large
}

func TestCheckDescends(t *testing.T) {
	platform.SkipOnWindows(t, "the test makes a symbolic link, and expects slashes in the output")
	dir := t.TempDir()
	packed, large := writeCluster(t, dir)
	broker := filepath.Join(dir, "mq-1")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "notes"), []byte("x"), 0o600))
	require.NoError(t, os.Symlink(dir, filepath.Join(dir, "cycle")))
	out := checkPasses(t, dir)
	for _, line := range []string{packed + "/log: 1 records", large + "/log: 1 records", "topics/packed: ", "zk-1/log: ", dir + ": not read: notes"} {
		require.Equal(t, 1, strings.Count(out, line), "%s in\n%s", line, out)
	}
	require.Contains(t, checkPasses(t, packed), packed+"/log: 1 records")

	l, err := wal.Open(filepath.Join(large, "log"), wal.Config{ReadOnly: true})
	require.NoError(t, err)
	aside := filepath.Join(broker, "set-aside", "t-1.log")
	require.NoError(t, os.Mkdir(filepath.Dir(aside), 0o700))
	for r, err := range l.All(0) {
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(aside, r.Payload, 0o600))
	}
	require.NoError(t, l.Close())

	segment := oneMatch(t, filepath.Join(large, "log/*.seg"))
	for _, damage := range []struct {
		file, text string
		paths      []string
	}{
		{segment, "large", []string{broker, filepath.Dir(large), large, filepath.Dir(segment), segment}},
		{filepath.Join(large, "meta"), "VVPM", []string{large}},
		{filepath.Join(large, "state"), "VVPS", []string{large}},
		{oneMatch(t, filepath.Join(broker, "topics/packed/*.seg")), "small", []string{broker, packed, filepath.Dir(packed)}},
		{filepath.Join(broker, "offsets"), "VVPO", []string{broker}},
		{filepath.Join(broker, "broker.json"), "{", []string{broker}},
		{aside, "large", []string{broker, filepath.Dir(aside), aside}},
		{oneMatch(t, filepath.Join(dir, "zk-1/log/*.seg")), "/brokers", []string{filepath.Join(dir, "zk-1")}},
		{filepath.Join(dir, "zk-1/epochs"), "accepted", nil},
	} {
		mend := flip(t, damage.file, damage.text)
		for _, path := range append(damage.paths, dir) {
			checkFails(t, filepath.Base(damage.file), path)
		}
		mend()
		for _, path := range append(damage.paths, dir) {
			checkPasses(t, path)
		}
	}

	t.Chdir(large)
	require.NotContains(t, checkPasses(t, "."), "not read")
	require.NoError(t, os.Truncate(aside, 1000))
	checkFails(t, "does not fit", aside)
	require.NoError(t, os.RemoveAll("log"))
	checkFails(t, "the log ends at offset 0, and has had records up to 1", large)
	require.NoError(t, os.RemoveAll(filepath.Join(broker, "topics/packed")))
	checkFails(t, packed+": the partition is missing", broker)
}

func TestCheckReadsSnapshots(t *testing.T) {
	dir, logDir := t.TempDir(), t.TempDir()
	e, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1})
	require.NoError(t, err)
	defer e.Close()
	var snapshot bytes.Buffer
	_, err = e.Server(1).WriteSnapshot(t.Context(), &snapshot)
	require.NoError(t, err)
	network := zk.NewMemoryNetwork()
	cfg := zk.Config{
		ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "zk:2888"}}, Peers: network, Clients: []zk.Endpoint{{Network: network, Address: "zk:2181"}},
		DataDir: dir, DataLogDir: logDir, TickTime: 50 * time.Millisecond,
	}
	_, err = zk.Restore(cfg, &snapshot)
	require.NoError(t, err)
	s, err := zk.StartServer(t.Context(), cfg)
	require.NoError(t, err)
	c, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: []string{"zk:2181"}, Network: network})
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.NoError(t, s.Shutdown(t.Context()))

	checkPasses(t, dir, logDir)
	hourly := filepath.Join(t.TempDir(), "hourly") // a file server's copy is no second candidate
	require.NoError(t, os.CopyFS(hourly, os.DirFS(logDir)))
	require.NoError(t, os.Rename(hourly, filepath.Join(logDir, ".snapshot")))
	checkPasses(t, dir, logDir)
	checkFails(t, "the log is missing", dir)
	name := oneMatch(t, filepath.Join(dir, "snapshot.*"))
	flip(t, name, "zookeeper")
	checkFails(t, name, dir, logDir)
	require.NoError(t, os.Remove(name))
	checkFails(t, "no readable snapshot", logDir, dir)
}

func TestCheckRefusesWhatIsNoLog(t *testing.T) {
	dir := t.TempDir()
	checkFails(t, "not a log", dir)
	name := filepath.Join(dir, fmt.Sprintf("%020d.log", 0))
	require.NoError(t, os.WriteFile(name, []byte("Apache Kafka's"), 0o600))
	checkFails(t, "not a log", dir)
	checkFails(t, "not a log", name)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "LOCK"), nil, 0o600)) // as LevelDB and RocksDB have
	checkFails(t, "not a log", dir)
	checkFails(t, syscall.ENOENT.Error(), filepath.Join(dir, "missing"))
	checkFails(t, "not a log", "../../../mq/testdata/format1/killed", dir)
	checkPasses(t, "../../../mq/testdata/format1", "../../../zk/testdata/format1")
	var out strings.Builder
	require.Equal(t, 1, command.Run(t.Context(), []string{"wal", "dump", dir}, &out, &out))
	require.Contains(t, out.String(), "not a log")
}
