package walcli_test

import (
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/command"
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
}
