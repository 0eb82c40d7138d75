//go:build integration

package walcli_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/mq"
)

func repair(t *testing.T, want int, args ...string) string {
	t.Helper()
	var out strings.Builder
	require.Equal(t, want, command.Run(t.Context(), append([]string{"repair"}, args...), &out, &out), out.String())
	return out.String()
}

// The first release wrote the directory. Partition 0 of orders has the values v0, v2, … v58.
func TestRepairOfFormat1(t *testing.T) {
	for _, end := range []string{"closed", "killed"} {
		dir := filepath.Join(t.TempDir(), "data")
		require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join("..", "..", "..", "mq", "testdata", "format1", end))))
		require.Contains(t, repair(t, 0, dir), "mq-1: whole")
		segments, err := filepath.Glob(filepath.Join(dir, "mq-1", "topics", "*", "0", "log", "*.seg"))
		require.NoError(t, err)
		for _, name := range segments {
			if b, _ := os.ReadFile(name); strings.Contains(string(b), "v20") {
				flip(t, name, "v20")
			}
		}
		require.Regexp(t, `would be lost: topic with id \S+ partition 0: offsets \d+-\d+\n(.|\n)*repair -apply`, repair(t, 1, dir))
		require.Regexp(t, `^\[\{"directory":".*mq-1","state":"damaged","damage":\[.*"lost":\["topic with id .*"state":"whole"\}\]\n`, repair(t, 1, dir, "--json"))
		require.Regexp(t, `mq-1: repaired\n(.|\n)*  lost: topic with id`, repair(t, 0, dir, "-apply"))
		repair(t, 0, dir)
		checkPasses(t, dir)
	}
}

func TestRepairNamesTopics(t *testing.T) {
	dir := t.TempDir()
	_, large := writeCluster(t, dir)
	require.NoError(t, os.Remove(oneMatch(t, filepath.Join(large, "log", "*.seg"))))
	require.Contains(t, repair(t, 0, "-apply", dir), "lost: topic t partition "+filepath.Base(large)+": offsets 0-")
	require.Contains(t, repair(t, 1, large), "is a part of the data directory "+filepath.Join(dir, "mq-1"))

	cluster, err := mq.StartCluster(t.Context(), mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir})
	require.NoError(t, err)
	defer cluster.Close()
	require.Contains(t, repair(t, 1, "-apply", dir), "in use")
	repair(t, 1, filepath.Join(dir, "zk-1"))
}

func TestRepairOfAPartNamesTheWhole(t *testing.T) {
	dir := shape{brokers: 1, servers: 1}.write(t).copy(t)
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "zk-1", "log")))
	require.Contains(t, repair(t, 1, "-apply", "-recover-topics", filepath.Join(dir, "zk-1")), "needs the directory of a broker")
	require.Regexp(t, `topic orders: ZooKeeper has forgotten it(.|\n)*run vivarium repair -apply \S+\n$`, repair(t, 1, "-apply", filepath.Join(dir, "zk-1")))
}

func TestAdviceQuotesTheDirectory(t *testing.T) {
	s := shape{brokers: 1, servers: 1}
	dir := filepath.Join(t.TempDir(), "Application Support")
	require.NoError(t, os.Rename(s.write(t).copy(t), dir))
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "zk-1", "log")))
	quoted := escape.ShellWord(dir)

	_, err := s.start(t.Context(), dir)
	require.ErrorContains(t, err, "vivarium repair "+quoted)
	require.Contains(t, repair(t, 1, dir), "vivarium repair -apply "+quoted)
	require.Contains(t, repair(t, 1, "-apply", filepath.Join(dir, "zk-1")), "vivarium repair -apply "+quoted)
}

func TestRepairRefusesBadArguments(t *testing.T) {
	require.Contains(t, repair(t, 1, t.TempDir()), "holds no data directory")
	repair(t, 1, filepath.Join(t.TempDir(), "missing"))
	repair(t, 2)
	require.Contains(t, repair(t, 2, "-recover-topics", t.TempDir()), "needs -apply")
	repair(t, 2, "-force", t.TempDir())
}
