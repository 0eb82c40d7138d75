//go:build integration && unix

package server_test

import (
	"context"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// smallDisk is a directory whose files may take so many bytes.
type smallDisk struct {
	dir      string
	capacity atomic.Int64
}

func (d *smallDisk) used() (bytes int64) {
	_ = filepath.Walk(d.dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

func (d *smallDisk) check(op vfs.Op) error {
	if op.Kind != vfs.OpWrite || !strings.HasPrefix(op.Name, d.dir) || d.capacity.Load() == math.MaxInt64 {
		return nil
	}
	if info, err := os.Stat(op.Name); err == nil && op.Off+int64(op.Len)-info.Size() > max(d.capacity.Load()-d.used(), 0) {
		return syscall.ENOSPC
	}
	return nil
}

// fullDisk is a cluster whose broker 1 has stored some records of the topic t, and has not a byte left.
type fullDisk struct {
	smallDisk
	*mqtest.Cluster
	client *mq.Client
}

const storedRecords = 8

func fillDisk(t *testing.T, replicas ...int32) *fullDisk {
	root := t.TempDir()
	d := &fullDisk{dir: filepath.Join(root, "mq-1")}
	d.capacity.Store(math.MaxInt64)
	d.Cluster = mqtest.Start(t, mq.ClusterConfig{
		Brokers: len(replicas), Servers: 1, DataDir: root, FS: vfs.Inject(vfs.OS, d.check),
	})
	d.client = d.Connect()
	require.NoError(t, d.client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{replicas}}))
	for range storedRecords {
		require.NoError(t, d.send(t, time.Minute))
	}
	d.Stop(1) // so that the log has no zeros ahead to write into
	d.Restart(1)
	d.WaitInSync("t", 0, len(replicas))
	d.capacity.Store(d.used())
	return d
}

func (d *fullDisk) send(t *testing.T, timeout time.Duration) error {
	p, err := d.client.NewProducer(mq.ProducerConfig{DeliveryTimeout: timeout})
	require.NoError(t, err)
	defer p.Close()
	return p.SendSync(t.Context(), &mq.Record{Topic: "t", Value: make([]byte, 500<<10)})
}

// read has a new group consume everything, and commit.
func (d *fullDisk) read(t *testing.T, group string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c, err := d.client.NewConsumer(mq.ConsumerConfig{Group: group, Topics: []string{"t"}})
	require.NoError(t, err)
	defer c.Close()
	harness.Take(t, c, storedRecords)
	require.NoError(t, c.Commit(ctx))
}

func TestFullDisk(t *testing.T) {
	for name, freeSpace := range map[string]func(*testing.T, *fullDisk){
		"larger disk": func(t *testing.T, d *fullDisk) { d.capacity.Add(4 << 20) },
		"retention": func(t *testing.T, d *fullDisk) {
			require.NoError(t, d.client.AlterTopicConfigs(t.Context(), "t", mq.ConfigChange{Name: "retention.ms", Value: "1"}))
		},
		"killed, then records deleted": func(t *testing.T, d *fullDisk) {
			d.Kill(1)
			d.Restart(1)
			d.read(t, "another")
			_, err := d.client.DeleteRecords(t.Context(), "t", map[int32]int64{0: -1})
			require.NoError(t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := fillDisk(t, 1)
				require.ErrorContains(t, d.send(t, 6*time.Second), "KAFKA_STORAGE_ERROR")
				d.read(t, "group")
				freeSpace(t, d)
				require.NoError(t, d.send(t, time.Minute))
				ends, err := d.client.ListOffsets(t.Context(), "t", mq.OffsetLatest)
				require.NoError(t, err)
				require.EqualValues(t, storedRecords+1, ends[0].Offset)
			})
		})
	}
}

func TestFullDiskOfAFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := fillDisk(t, 2, 1)
		require.NoError(t, d.send(t, time.Minute))
		d.WaitInSync("t", 0, 1)
		d.capacity.Add(4 << 20)
		d.WaitInSync("t", 0, 2)
	})
}
