//go:build integration

package walcli_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
)

func TestDirs(t *testing.T) {
	dirs := func(want int, args ...string) string {
		var out strings.Builder
		require.Equal(t, want, command.Run(t.Context(), append([]string{"dirs"}, args...), &out, &out), out.String())
		return out.String()
	}
	dir := t.TempDir()
	_, large := writeCluster(t, dir)
	require.Regexp(t, `\nt +2 +1 +[1-9]\d+ +`+regexp.QuoteMeta(filepath.Dir(large))+`\n`, dirs(0, dir))
	var rows []struct {
		Topic, Directory string
		Bytes, Packed    int
	}
	require.NoError(t, json.Unmarshal([]byte(dirs(0, dir, "-partitions", "--json")), &rows))
	require.Len(t, rows, 2)
	for _, row := range rows {
		require.Equal(t, "t", row.Topic)
		require.Positive(t, row.Bytes)
		require.Equal(t, row.Directory == large, row.Packed == 0)
	}
	require.Contains(t, dirs(1, filepath.Join(dir, "zk-1")), "no data directory of a broker")
	dirs(2)

	// The first release left the names to ZooKeeper.
	for _, state := range []string{"closed", "killed"} {
		old := t.TempDir()
		require.NoError(t, os.CopyFS(old, os.DirFS("../../../mq/testdata/format1/"+state)))
		broker, elsewhere := filepath.Join(old, "mq-1"), filepath.Join(t.TempDir(), "zookeeper")
		named := dirs(0, old)
		require.Contains(t, named, "\n__consumer_offsets ")
		require.NotContains(t, named, "unknown")
		require.Equal(t, named, dirs(0, broker))
		require.NoError(t, os.Rename(filepath.Join(old, "zk-1"), elsewhere))
		require.Regexp(t, `(?s)add the directory of a stopped server.*\(unknown\)`, dirs(0, broker))
		require.Equal(t, named, dirs(0, broker, elsewhere))
	}
}
