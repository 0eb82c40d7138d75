//go:build integration && unix

package daemon_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/zk"
)

// TestExport exports a stopped server, and the snapshot of a running one, for Apache ZooKeeper.
func TestExport(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	config := filepath.Join(dir, "zoo.cfg")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, "dataDir=%s\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n", dir), 0o600))
	zkCommand := func(want int, args ...string) (stdout, stderr string) {
		t.Helper()
		var out, log bytes.Buffer
		require.Equal(t, want, command.Run(t.Context(), append([]string{"zk", "-config", config}, args...), &out, &log), log.String())
		return out.String(), log.String()
	}
	first, second := filepath.Join(dir, "first"), filepath.Join(dir, "second")
	_, said := zkCommand(1, "-export", first)
	require.Contains(t, said, filepath.Join(dir, "vivarium"))
	require.NoDirExists(t, first)
	zkCommand(0, "-import", apacheData)
	const options = "start Apache ZooKeeper with -Dzookeeper.extendedTypesEnabled=true\n"
	out, _ := zkCommand(0, "-export", first)
	require.Equal(t, fmt.Sprintf("exported zxid=0x1e znodes=21 sessions=1 into %s\n", filepath.Join(first, "version-2"))+options, out)
	_, said = zkCommand(1, "-export", first)
	require.Contains(t, said, first+": directory is not empty")

	parsed, err := zk.LoadConfig(config)
	require.NoError(t, err)
	cfg, err := parsed.ServerConfig()
	require.NoError(t, err)
	s, err := zk.StartServer(t.Context(), cfg)
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, s.Ready(t.Context()))
	_, said = zkCommand(1, "-export", second)
	require.Contains(t, said, "stop the server, or export a snapshot of it")
	snapshot := filepath.Join(dir, "snapshot")
	f, err := os.Create(snapshot)
	require.NoError(t, err)
	defer f.Close()
	zxid, err := s.WriteSnapshot(t.Context(), f)
	require.NoError(t, err)
	out, _ = zkCommand(0, "-export", second, "-export-snapshot", snapshot)
	require.Equal(t, fmt.Sprintf("exported zxid=0x%x znodes=21 sessions=1 into %s\n", zxid, filepath.Join(second, "version-2"))+options, out)
	_, said = zkCommand(1, "-export", filepath.Join(dir, "third"), "-export-snapshot", config)
	require.Contains(t, said, config+": zk: export of a snapshot: corrupt snapshot")
	zkCommand(1, "-export", filepath.Join(dir, "third"), "-export-snapshot", filepath.Join(dir, "none"))

	for _, wrong := range [][]string{{"-export", "x", "-new"}, {"-export", "x", "-import", "y"}, {"-export-snapshot", "x"}} {
		_, said = zkCommand(2, wrong...)
		require.Contains(t, said, "-export can only be used with")
	}
}
