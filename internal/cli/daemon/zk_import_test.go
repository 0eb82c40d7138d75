//go:build integration && unix

package daemon_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/zk"
)

const apacheData = "../../../zk/internal/apache/testdata/3.8"

// TestImport moves the data of an Apache ZooKeeper into a server, and takes what
// that server holds into another.
func TestImport(t *testing.T) {
	t.Parallel()
	file := func(dir string) string {
		name := filepath.Join(dir, "zoo.cfg")
		text := fmt.Sprintf("tickTime=2000\ndataDir=%s\nclientPort=0\nclientPortAddress=127.0.0.1\n", dir)
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	first, second := t.TempDir(), t.TempDir()
	config := file(first)
	var out, log bytes.Buffer
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", config, "-import", apacheData}, &out, &log), log.String())
	require.Equal(t, fmt.Sprintf("imported zxid=0x1e znodes=21 sessions=1 into %s\n", filepath.Join(first, "vivarium")), out.String())
	require.Equal(t, 1, command.Run(t.Context(), []string{"zk", "-config", config, "-import", apacheData}, &out, &log))
	require.Contains(t, log.String(), filepath.Join(first, "vivarium")+": directory is not empty: to use the existing data, start the server")

	// With a separate dataLogDir the import uses that of zoo.cfg or fails; it never leaves out the logs.
	parted, logs := t.TempDir(), t.TempDir()
	require.NoError(t, os.CopyFS(logs, os.DirFS(apacheData)))
	require.NoError(t, os.MkdirAll(filepath.Join(parted, "version-2"), 0o700))
	for _, name := range []string{"snapshot.0", "snapshot.11"} {
		require.NoError(t, os.Rename(filepath.Join(logs, "version-2", name), filepath.Join(parted, "version-2", name)))
	}
	other := filepath.Join(first, "other.cfg")
	require.NoError(t, os.WriteFile(other, fmt.Appendf(nil, "dataDir=%s\ndataLogDir=%s\nclientPort=0\n", parted, logs), 0o600))
	require.Equal(t, 1, command.Run(t.Context(), []string{"zk", "-config", file(t.TempDir()), "-import", parted}, &out, &log))
	require.Contains(t, log.String(), "snapshots and no logs")
	out.Reset()
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", other, "-import", filepath.Join(parted, "version-2")}, &out, &log), log.String())
	require.Contains(t, out.String(), "zxid=0x1e znodes=21")
	require.NoError(t, os.RemoveAll(filepath.Join(parted, "vivarium")))
	require.NoError(t, os.RemoveAll(filepath.Join(logs, "vivarium")))
	out.Reset()
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", other, "-import", logs}, &out, &log), log.String())
	require.Contains(t, out.String(), "zxid=0x1e znodes=21", "the other directory goes along")
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", file(t.TempDir()), "-import", parted, "-import-logs", logs}, &out, &log), log.String())
	out.Reset()
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", file(t.TempDir()), "-import", parted, "-import-logs", parted}, &out, &log), log.String())
	require.Contains(t, out.String(), "zxid=0x11 ")

	parsed, err := zk.LoadConfig(config)
	require.NoError(t, err)
	cfg, err := parsed.ServerConfig()
	require.NoError(t, err)
	s, err := zk.StartServer(t.Context(), cfg)
	require.NoError(t, err)
	require.NoError(t, s.Ready(t.Context()))
	snapshot := filepath.Join(second, "snapshot")
	f, err := os.Create(snapshot)
	require.NoError(t, err)
	_, err = s.WriteSnapshot(t.Context(), f)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.NoError(t, s.Close())

	out.Reset()
	require.Equal(t, 0, command.Run(t.Context(), []string{"zk", "-config", file(second), "-restore", snapshot}, &out, &log), log.String())
	require.Contains(t, out.String(), "znodes=21 sessions=1")

	require.Equal(t, 2, command.Run(t.Context(), []string{"zk", "-config", config, "-import", "x", "-restore", "y"}, &out, &log))
	require.Equal(t, 1, command.Run(t.Context(), []string{"zk", "-config", file(t.TempDir()), "-restore", filepath.Join(first, "none")}, &out, &log))
	require.Contains(t, log.String(), filepath.Join(first, "none"))
}

// A server that finds Apache ZooKeeper's data in its directory refuses to start with an empty tree.
func TestDataOfApacheIsNotPassedOver(t *testing.T) {
	t.Parallel()
	dir, logs := t.TempDir(), t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(apacheData)))
	config := filepath.Join(dir, "zoo.cfg")
	text := "dataDir=%s\ndataLogDir=%s\nclientPort=0\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n"
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, text, dir, logs), 0o600))
	said := refused(t, config)
	require.Contains(t, said, filepath.Join(dir, "version-2")+" has the data of an Apache ZooKeeper")
	require.Contains(t, said, "-import "+dir+", or start with an empty tree with -new")
	require.NoDirExists(t, filepath.Join(dir, "vivarium"))

	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, text, logs, dir), 0o600))
	require.Contains(t, refused(t, config), "has the data of an Apache ZooKeeper", "in dataLogDir")
	p := startProcess(t, "zk", "-config", config, "-new")
	p.ready(t)
	require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
	p = startProcess(t, "zk", "-config", config)
	p.ready(t)
	require.Zero(t, p.end(t, syscall.SIGTERM), p.log)
}
