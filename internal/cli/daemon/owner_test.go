//go:build integration && unix

package daemon_test

import (
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/owner"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const serviceUser = 65534

func dirOfService(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	require.NoError(t, os.Chown(dir, serviceUser, serviceUser))
	return dir
}

// filesByOwner counts a directory and all that it holds.
func filesByOwner(t *testing.T, dir string) map[uint32]int {
	count := map[uint32]int{}
	require.NoError(t, filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		require.NoError(t, err)
		count[info.Sys().(*syscall.Stat_t).Uid]++
		return nil
	}))
	return count
}

func TestRootServesAnotherUsersDirectory(t *testing.T) {
	for command, flags := range map[string]func(t *testing.T, dir string) []string{
		"up": func(_ *testing.T, dir string) []string {
			return []string{"-brokers", "1", "-servers", "1", "-zk-port", "0", "-kafka-port", "0", "-data", dir}
		},
		"broker": func(t *testing.T, dir string) []string {
			return []string{brokerFile(t, ""), "--override", "log.dirs=" + dir}
		},
		"node": func(t *testing.T, dir string) []string {
			ports := testport.Free(t, 2)
			return []string{"-config", writeProperties(t, kraftProperties(dir, ports[0], ports[1]))}
		},
		"zk": func(t *testing.T, dir string) []string {
			return []string{"-config", writeProperties(t, "dataDir="+dir+"\nclientPort=0\nclientPortAddress=localhost\nadmin.enableServer=false\n")}
		},
	} {
		t.Run(command, func(t *testing.T) {
			dir := dirOfService(t)
			stoppedAfter(t, math.MaxInt, append([]string{command}, flags(t, dir)...)...)
			require.Zero(t, filesByOwner(t, dir)[0])
			require.Greater(t, filesByOwner(t, dir)[serviceUser], 1)

			open := dirOfService(t)
			require.NoError(t, os.Chmod(open, 0o777))
			args := append([]string{command}, flags(t, open)...)
			for range 2 {
				require.Contains(t, stoppedAfter(t, math.MaxInt, args...), "ready")
			}
		})
	}
}

func TestRootGivesNothingAwayThroughALink(t *testing.T) {
	for _, existed := range []bool{false, true} {
		dir, ofRoot := filepath.Join(dirOfService(t), "data"), t.TempDir()
		if existed {
			require.NoError(t, os.Rename(dirOfService(t), dir))
		}
		give := owner.Keep(vfs.OS, dir)
		require.NoError(t, os.RemoveAll(dir))
		require.NoError(t, os.Symlink(ofRoot, dir))
		require.Error(t, give())
		require.Zero(t, filesByOwner(t, ofRoot)[serviceUser])
	}
}
