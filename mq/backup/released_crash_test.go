package backup_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Each of the crashArchives has a directory after a loss of power. Its last records are only in the redo log.
var crashArchives = []string{
	"crash-9f500910.zip", "crash-1c5f01bd.zip", "crash-d6db5714.zip", "crash-342e7990.zip",
	"crash-e1aba2bd.zip", "crash-8f3778ef.zip", "crash-1f4a2d01.zip",
}

const (
	crashPartitions = 3
	crashRecords    = 30
)

func crashValue(i int) string { return fmt.Sprintf("<order %d>", i) }

func archiveCrash(t *testing.T, archive string) {
	disk := vfs.NewMem()
	broker := mq.Config{Properties: map[string]string{"log.shared.syncs": "always"}}
	client := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: "data", FS: disk, Broker: broker}).Connect()
	require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "orders", Partitions: crashPartitions}))
	producer := must(client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))(t)
	for i := range crashRecords {
		record := &mq.Record{Topic: "orders", Partition: int32(i % crashPartitions), Value: []byte(crashValue(i))}
		require.NoError(t, producer.SendSync(t.Context(), record))
	}

	synctest.Wait()
	dir := t.TempDir()
	unsynced.SaveAfterPowerCut(t, disk, dir)
	zipDirectory(t, archive, dir)
}

func checkCrashArchive(t *testing.T, archive string) {
	data := filepath.Join(unzip(t, archive), "data")
	segments := must(filepath.Glob(filepath.Join(data, "mq-1", "topics", "*", "*", "log", "*.seg")))(t)
	require.Len(t, segments, crashPartitions)
	for _, name := range segments {
		require.NotContains(t, string(must(os.ReadFile(name))(t)), crashValue(crashRecords-1), "no replay is needed")
	}

	testwait.Sleep(10 * time.Minute) // every bubble begins at the instant at which the archive was begun
	var want, got []string
	for i := range crashRecords {
		want = append(want, crashValue(i))
	}
	for _, record := range mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: data}).Records("orders") {
		got = append(got, string(record.Value))
	}
	require.ElementsMatch(t, want, got)
}
