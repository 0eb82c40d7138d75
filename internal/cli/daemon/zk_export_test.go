//go:build integration && unix

package daemon_test

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/mq"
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

// exportFrom runs the export with a dataDir, and returns the directory that it was to write, and its log.
func exportFrom(t *testing.T, dataDir string, status int) (exported, said string) {
	t.Helper()
	config := filepath.Join(t.TempDir(), "zoo.cfg")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, "dataDir=%s\nclientPort=2181\n", dataDir), 0o600))
	exported = t.TempDir()
	var log bytes.Buffer
	require.Equal(t, status, command.Run(t.Context(), []string{"zk", "-config", config, "-export", exported}, io.Discard, &log), log.String())
	return exported, log.String()
}

func TestExportOfAService(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	require.Zero(t, command.Run(t.Context(), []string{"secret", secret}, io.Discard, io.Discard))
	for scheme, count := range map[string]int{"file": 1, "node": 3} {
		t.Run(scheme, func(t *testing.T) {
			network := zk.NewMemoryNetwork()
			clients := make([]*mq.Client, count)
			var dataDirs []string
			var opening errgroup.Group
			for i := range clients {
				dir := t.TempDir()
				dataDirs = append(dataDirs, dir, filepath.Join(dir, fmt.Sprint("zk-", i+1)))
				address := scheme + ":" + dir
				if scheme == "node" {
					address += fmt.Sprintf("?hosts=a,b,c&network=custom&id=%d&secret-file=%s", i+1, secret)
				}
				opening.Go(func() (err error) {
					clients[i], err = mq.OpenWith(t.Context(), address, mq.ClientConfig{Network: network, Logger: slog.New(slog.DiscardHandler)})
					return err
				})
			}
			require.NoError(t, opening.Wait())
			session, err := clients[0].ConnectZookeeper(t.Context())
			require.NoError(t, err)
			require.NoError(t, session.EnsurePath(t.Context(), "/config"))
			require.NoError(t, session.Close())

			for _, dir := range dataDirs {
				_, said := exportFrom(t, dir, 1)
				require.Contains(t, said, "stop the server")
			}
			for _, client := range clients {
				require.NoError(t, client.Close())
			}

			withZnode := 0
			for _, dir := range dataDirs {
				exported, _ := exportFrom(t, dir, 0)
				snapshots, err := filepath.Glob(filepath.Join(exported, "version-2", "snapshot.*"))
				require.NoError(t, err)
				require.Len(t, snapshots, 1)
				data, err := os.ReadFile(snapshots[0])
				require.NoError(t, err)
				withZnode += bytes.Count(data, []byte("/application/config"))
			}
			require.Greater(t, withZnode, len(dataDirs)/2, "a quorum has the znode")
		})
	}
}

func TestExportDoesNotGuessAServer(t *testing.T) {
	dir := t.TempDir()
	first, second := filepath.Join(dir, "zk-1"), filepath.Join(dir, "zk-2")
	require.NoError(t, os.Mkdir(first, 0o700))
	require.NoError(t, os.Mkdir(second, 0o700))
	_, said := exportFrom(t, dir, 1)
	require.Contains(t, said, "the highest zxid, of "+first+", "+second)
}
