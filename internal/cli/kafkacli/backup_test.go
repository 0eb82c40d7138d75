//go:build integration

package kafkacli

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/backup"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func TestBackupAndRestore(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		dir := t.TempDir()
		file, data := filepath.Join(dir, "a.backup"), filepath.Join(dir, "data")
		sh.ok("topics $B --create --topic a")
		sh.ok("console-producer $B --topic a", "one", "two")
		sh.fails("backup $B", "--file")
		require.Contains(t, sh.ok("backup $B --file "+file), " topics=1 partitions=1 offsets=2 ")
		require.Contains(t, sh.ok("backup --verify "+file), "verified cluster="+sh.Broker(1).ClusterID())
		sh.fails("backup $B --verify "+file, "takes no --bootstrap-server")

		piped := sh.ok("backup $B --file -")
		require.Contains(t, sh.ok("backup --verify -", piped), "verified ")
		sh.ok("backup --verify --file " + sh.file(piped))
		sh.fails("restore --data "+data+" --file "+sh.file(piped[:len(piped)-1]), "cut off")
		sh.fails("restore --data "+data+" --file "+file+" --nodes 3 --id 2", "--name")
		require.Contains(t, sh.ok("restore --data "+data+" --file "+file), "restored ")
		sh.fails("restore --data "+data+" --file "+file, "is not empty")
		ends, err := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: data}).Connect().ListOffsets(t.Context(), "a", mq.OffsetLatest)
		require.NoError(t, err)
		require.EqualValues(t, 2, ends[0].Offset)

		sh.Ensemble().Close()
		sh.fails("backup $B --timeout-ms 3000 --file "+file, "no cut within 3s")
		sh.ok("backup --verify " + file)
		left, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Len(t, left, 2, "a failed backup leaves no file")
	})
}

func TestBackupReplacesOnlyOneOfTheSameCluster(t *testing.T) {
	withShell(t, oneBroker, func(t *testing.T, sh *shell) {
		file := sh.file("")
		sh.ok("backup $B --file " + file)
		sh.ok("backup $B --file " + file)
		sh.fails("backup $B --file "+sh.file("notes"), "is no backup of this cluster")

		var other bytes.Buffer
		info, err := backup.Write(t.Context(), mqtest.Start(t).Connect(), &other, backup.Config{})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file, other.Bytes(), 0o600))
		sh.fails("backup $B --file "+file, "is a backup of cluster "+info.Cluster)
		require.Contains(t, sh.ok("backup --verify "+file), info.Cluster)
	})
}

func TestBackupSyncsAsItGoes(t *testing.T) {
	disk := unsynced.NewDisk()
	f, err := disk.FS.OpenFile("backup", os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, writeSynced(f, func(w io.Writer) error {
		_, err := w.Write(make([]byte, 3*writeback.StepBytes))
		return err
	}))
	disk.RequireAtMost(t, writeback.StepBytes)
}
