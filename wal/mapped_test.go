package wal

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A process is killed while it appends through a mapping. Every append that had returned is found, though none but the
// first was synced.
func TestMappedKill9(t *testing.T) {
	const step = 5000
	if dir := os.Getenv("WAL_KILL9_DIR"); dir != "" {
		//lint:ignore SA1019 Mapped has to work for as long as it is exported.
		l, err := Open(dir, Config{FS: vfs.Mapped})
		require.NoError(t, err)
		for k := range uint64(20 * step) {
			require.NoError(t, l.Append(recs(0, int(k%7), k)...))
			if k == 0 {
				require.NoError(t, l.Sync()) // the manifest names the segment
			} else if k%step == 0 {
				fmt.Println(k)
			}
		}
		return
	}
	for round := range *kills {
		dir := t.TempDir()
		cmd := exec.Command(os.Args[0], "-test.run=^TestMappedKill9$")
		cmd.Env = append(os.Environ(), "WAL_KILL9_DIR="+dir)
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		lines := bufio.NewScanner(out)
		for range 1 + round*3%8 {
			lines.Scan()
		}
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		appended, err := strconv.Atoi(lines.Text())
		require.NoError(t, err)
		l, err := Open(dir, Config{})
		require.NoError(t, err)
		got := contents(t, l)
		require.Greater(t, len(got), appended)
		for k, r := range got {
			require.True(t, sameRecord(recs(0, k%7, uint64(k))[0], r))
		}
		require.NoError(t, l.Close())
	}
}
