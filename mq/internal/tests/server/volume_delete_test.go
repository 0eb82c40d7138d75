//go:build integration

package server_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

const topicsDir = "data/mq-1/topics"

// scatter puts a file into each directory at and below root, and returns the paths.
func scatter(t *testing.T, disk vfs.FS, root, name string) (paths []string) {
	dirs, _ := walk(disk, root)
	for _, dir := range dirs {
		paths = append(paths, dir+"/"+name)
		require.NoError(t, vfs.WriteFile(disk, dir+"/"+name, []byte("theirs")))
	}
	return paths
}

func TestLitterGoesWithATopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := realDisk{vfs.NewMem()}
		for _, dir := range []string{"data", "data/zk-1", "data/mq-1"} {
			require.NoError(t, vfs.MakeDir(disk, dir+"/lost+found"))
		}
		b := startBus(t, disk, "data")
		b.fill("orders", 2)
		for _, name := range []string{".DS_Store", "Thumbs.db", "._0.kept-1", "._00000001.seg"} {
			scatter(t, disk, "data", name)
		}
		b.stop()

		b = startBus(t, disk, "data")
		require.NoError(t, b.client.DeleteTopics(b.ctx, "orders"))
		testwait.Until(t, "the topic's folders are gone", func() bool {
			dirs, _ := walk(disk, topicsDir)
			return len(dirs) == 1
		})
		b.fill("orders", 2)
		require.NotContains(t, b.log.String(), "level=WARN")
	})
}

func TestForeignFilesOutliveATopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := realDisk{vfs.NewMem()}
		b := startBus(t, disk, "data")
		b.fill("orders", 2)
		foreign := scatter(t, disk, topicsDir, "notes.txt")
		foreign = append(foreign, scatter(t, disk, topicsDir, "0.kept-1.zip")...)

		require.NoError(t, b.client.DeleteTopics(b.ctx, "orders"))
		require.NoError(t, b.client.CreateTopic(b.ctx, mq.TopicSpec{Name: "orders", Partitions: 1}))
		_, files := walk(disk, topicsDir)
		require.ElementsMatch(t, foreign, files)
		require.Contains(t, b.log.String(), "files that are not the broker's")
		b.stop()

		require.NoError(t, startBus(t, disk, "data").cluster.Health())
	})
}

func TestRestoreBesideLitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ensemble, err := zk.StartEnsemble(t.Context(), zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()
		var snapshot bytes.Buffer
		_, err = ensemble.Server(1).WriteSnapshot(t.Context(), &snapshot)
		require.NoError(t, err)

		for name, restores := range map[string]bool{"lost+found": true, "System Volume Information": true, "photos": false} {
			cfg := zk.Config{ID: 1, Servers: []zk.ServerSpec{{ID: 1, Peer: "localhost:0"}}, FS: vfs.NewMem(), DataDir: "data"}
			require.NoError(t, vfs.MakeDir(cfg.FS, "data/"+name))
			_, err := zk.Restore(cfg, bytes.NewReader(snapshot.Bytes()))
			require.Equal(t, restores, err == nil, "%s: %v", name, err)
		}
	})
}

func TestFailedRestoreSparesTheTrash(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, vfs.MakeDir(disk, "volume/.Trashes"))
	require.NoError(t, vfs.WriteFile(disk, "volume/.Trashes/thesis", nil))

	restoring, err := logdir.BeginRestore(disk, "volume", nil)
	require.NoError(t, err)
	require.NoError(t, restoring.Discard())
	_, files := walk(disk, "volume")
	require.Equal(t, []string{"volume/.Trashes/thesis"}, files)
}

func TestFailedRestoreSparesForeignFiles(t *testing.T) {
	disk := vfs.NewMem()
	restoring, err := logdir.BeginRestore(disk, "volume", nil)
	require.NoError(t, err)
	id := zklayout.ID{1}
	dir := restoring.LogConfig(logdir.Key{Topic: id}).Dir
	require.NoError(t, vfs.MakeDir(disk, dir+"/log"))
	require.NoError(t, vfs.WriteFile(disk, dir+"/meta", nil))
	require.NoError(t, vfs.WriteFile(disk, dir+"/log/00000001.seg", nil))
	require.NoError(t, restoring.Finish(1, id, "cluster", nil, map[zklayout.ID]string{id: "orders"}))
	foreign := scatter(t, disk, "volume", "notes.txt")

	require.NoError(t, restoring.Discard())
	_, files := walk(disk, "volume")
	require.ElementsMatch(t, foreign, files)
}

func TestForeignFilesOutliveAHalfUnpackedPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		grow := func(b *bus) int64 {
			producer, err := b.client.NewProducer(mq.ProducerConfig{})
			require.NoError(t, err)
			record := &mq.Record{Topic: "orders", Value: make([]byte, 100_000)}
			_, _ = rand.NewChaCha8([32]byte{}).Read(record.Value)
			require.NoError(t, producer.SendSync(b.ctx, record))
			return record.Offset
		}
		packs := mq.Config{Properties: map[string]string{"log.pack.min.replicas": "0"}}
		disk := vfs.NewMem()
		var killed *vfs.Mem
		b := startBusWith(t, vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && filepath.Base(op.Name) == packfs.MarkerTempName {
				killed = disk.Clone()
			}
			return nil
		}), "data", packs)
		b.fill("orders", 1)
		grow(b)
		b.stop()
		require.NotNil(t, killed)

		foreign := scatter(t, killed, topicsDir, "notes.txt")
		b = startBusWith(t, killed, "data", packs)
		b.write("orders", 1)
		require.EqualValues(t, 2, grow(b))
		require.NoError(t, b.cluster.Health())
		_, files := walk(killed, topicsDir)
		require.Subset(t, files, foreign)
	})
}

func TestFailedRemovalIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		heldUntil := time.Now().Add(20 * time.Second)
		disk := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpRemove && filepath.Base(op.Name) == "meta" && time.Now().Before(heldUntil) {
				return errors.New("held by a scanner")
			}
			return nil
		})
		b := startBus(t, disk, "data")
		b.fill("orders", 1)
		require.NoError(t, b.client.DeleteTopics(b.ctx, "orders"))
		testwait.Within(t, time.Minute, "the files are gone", func() bool {
			_, files := walk(disk, topicsDir)
			return len(files) == 0
		})
		require.Contains(t, b.log.String(), "held by a scanner")
	})
}

func TestConfirmedDeletionIsDurable(t *testing.T) {
	onEachModel(t, func(t *testing.T, model vfs.NameSync) {
		disk := vfs.NewMemNames(model)
		b := startBus(t, realDisk{disk}, "data")
		b.fill("orders", 2)
		require.NoError(t, b.client.DeleteTopics(b.ctx, "orders"))
		require.NoError(t, b.client.CreateTopic(b.ctx, mq.TopicSpec{Name: "orders", Partitions: 1})) // waits for the confirmation

		rng := rand.New(rand.NewPCG(1, 1))
		for range 20 {
			_, files := walk(disk.CrashClone(rng), topicsDir)
			require.Empty(t, files)
		}
	})
}
