//go:build integration

package server_test

import (
	"context"
	"io/fs"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var models = map[string]vfs.NameSync{"unix": vfs.NamesByDir, "windows": vfs.NamesByRename, "shared": vfs.NamesByFile}

// onEachModel runs a test in virtual time, on each of package vfs's models of a system.
func onEachModel(t *testing.T, test func(t *testing.T, model vfs.NameSync)) {
	for name, model := range models {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, model) })
		})
	}
}

// realDisk hides that a disk is in memory, so that logs treat it as they treat a real one.
type realDisk struct{ vfs.FS }

func (d realDisk) Boot() string { return vfs.Boot(d.FS) }

// OpenFile keeps the megabytes of a reserve off the disk, or each image of a crash would copy them.
func (d realDisk) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := d.FS.OpenFile(name, flag, perm)
	if err == nil && filepath.Base(name) == "reserve" {
		return discardingFile{f}, nil
	}
	return f, err
}

type discardingFile struct{ vfs.File }

func (discardingFile) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// bus is a cluster of one broker and one server, with a client.
type bus struct {
	*testing.T
	ctx     context.Context
	cluster *mq.Cluster
	client  *mq.Client
	log     testlog.Buffer
}

func startBus(t *testing.T, disk vfs.FS, dir string) *bus {
	return startBusWith(t, disk, dir, mq.Config{})
}

func startBusWith(t *testing.T, disk vfs.FS, dir string, broker mq.Config) *bus {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	b := &bus{T: t, ctx: ctx}

	var err error
	b.cluster, err = mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir, FS: disk, Broker: broker, Logger: b.log.Logger()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = b.cluster.Close() })
	b.client, err = b.cluster.Connect(ctx)
	require.NoError(t, err)
	t.Cleanup(func() { _ = b.client.Close() })
	return b
}

func (b *bus) stop() {
	require.NoError(b, b.client.Shutdown(b.ctx))
	require.NoError(b, b.cluster.Shutdown(b.ctx))
}

// fill creates a topic, and writes a record to each partition.
func (b *bus) fill(topic string, partitions int32) {
	require.NoError(b, b.client.CreateTopic(b.ctx, mq.TopicSpec{Name: topic, Partitions: int(partitions)}))
	b.write(topic, partitions)
}

func (b *bus) write(topic string, partitions int32) {
	producer, err := b.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	require.NoError(b, err)
	var records []*mq.Record
	for i := range partitions {
		records = append(records, &mq.Record{Topic: topic, Partition: i, Value: []byte("tea")})
	}
	require.NoError(b, producer.SendSync(b.ctx, records...))
}

// walk returns the directories and the files at and below a path.
func walk(disk vfs.FS, path string) (dirs, files []string) {
	names, err := disk.ReadDir(path)
	if err != nil {
		return nil, []string{path}
	}
	dirs = []string{path}
	for _, name := range names {
		moreDirs, moreFiles := walk(disk, path+"/"+name)
		dirs = append(dirs, moreDirs...)
		files = append(files, moreFiles...)
	}
	return dirs, files
}
