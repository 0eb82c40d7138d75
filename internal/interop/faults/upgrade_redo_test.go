package faults

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// These logs fill the redo log's first half, so that it is emptied by size, and go on in the second.
const (
	sharingLogs   = 4
	sharedRecords = 42
)

// sharedPayload is nearly the most that a log copies. Release 9f50091 copied up to 16 KiB.
func sharedPayload(log int, key uint64) []byte {
	return bytes.Repeat([]byte{byte(log), byte(key)}, 32_000)
}

// A process loses power during a rolling upgrade, and returns with its former release.
func TestUpgradeLeavesARedoLogThatTheReleaseReplays(t *testing.T) {
	source, err := filepath.Abs("testdata/upgrade/replay/main.go")
	require.NoError(t, err)
	replay := harness.Build(t, harness.CheckOut(t, "9f50091"), "replay", source)

	dir := t.TempDir()
	var id string
	synctest.Test(t, func(t *testing.T) { id = crashWithLargeCopies(t, dir) })
	require.Less(t, countSharedRecords(t, dir), sharingLogs*sharedRecords, "no replay is needed")
	out, err := exec.Command(replay, filepath.Join(dir, "redo"), id).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Equal(t, sharingLogs*sharedRecords, countSharedRecords(t, dir))
}

// crashWithLargeCopies writes to dir what a loss of power leaves of the logs, and returns the redo log's id.
func crashWithLargeCopies(t *testing.T, dir string) string {
	disk := vfs.NewMem()
	flusher := wal.NewFlusher(sharingLogs)
	defer flusher.Close()
	var mark string
	require.NoError(t, flusher.OpenRedo(wal.RedoConfig{
		FS: disk, Dir: "redo", Always: true,
		Lost: func(_ string, cause error) error { return cause },
		SetMark: func(id string) error {
			mark = id
			return nil
		},
	}))

	for i := range sharingLogs {
		log, err := wal.Open(strconv.Itoa(i), wal.Config{FS: disk, Flusher: flusher, NoLock: true})
		require.NoError(t, err)
		defer log.Close()
		for key := range uint64(sharedRecords) {
			require.NoError(t, log.Append(wal.Record{Key: key, Payload: sharedPayload(i, key)}))
			require.NoError(t, log.Sync())
			synctest.Wait()
		}
	}

	unsynced.SaveAfterPowerCut(t, disk, dir)
	return mark
}

func countSharedRecords(t *testing.T, dir string) (count int) {
	for i := range sharingLogs {
		log, err := wal.Open(filepath.Join(dir, strconv.Itoa(i)), wal.Config{ReadOnly: true})
		require.NoError(t, err)
		for record, err := range log.All(0) {
			require.NoError(t, err)
			require.Equal(t, sharedPayload(i, record.Key), record.Payload)
			count++
		}
		require.NoError(t, log.Close())
	}
	return count
}
