//go:build integration

package server_test

import (
	"io"
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// hidingFS hides the optional interfaces of a file system and of its files. Comparing two values of it panics.
type hidingFS struct {
	vfs.FS
	_ func()
}

type hidingFile struct {
	vfs.File
	_ func()
}

func (h hidingFS) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := h.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return hidingFile{File: f}, nil
}

// On a user's wrapper around a file system, every layer locks its directory and finds its data after a restart.
func TestWrappedFS(t *testing.T) {
	for name, fsys := range map[string]vfs.FS{
		"OS": struct{ vfs.FS }{vfs.OS}, "Mem": struct{ vfs.FS }{vfs.NewMem()},
		"OS and files": hidingFS{FS: vfs.OS}, "Mem and files": hidingFS{FS: vfs.NewMem()},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for life := range 2 {
				useAllLayers(t, fsys, dir, life)
			}
		})
	}
}

// useAllLayers opens a log, a server and a broker, and adds one entry to each. Each must hold life entries before.
func useAllLayers(t *testing.T, fsys vfs.FS, dir string, life int) {
	ctx := t.Context()
	closing := func(c io.Closer) { require.NoError(t, c.Close()) }

	log, err := wal.Open(filepath.Join(dir, "wal"), wal.Config{FS: fsys})
	require.NoError(t, err)
	defer closing(log)
	_, err = wal.Open(filepath.Join(dir, "wal"), wal.Config{FS: fsys})
	require.ErrorIs(t, err, vfs.ErrLocked)
	records := 0
	for _, err := range log.All(0) {
		require.NoError(t, err)
		records++
	}
	require.Equal(t, life, records)
	require.NoError(t, log.Append(wal.Record{Key: uint64(life), Payload: []byte("x")}))

	servers := zk.EnsembleConfig{Servers: 1, FS: fsys, DataDir: dir}
	ensemble, err := zk.StartEnsemble(ctx, servers)
	require.NoError(t, err)
	defer closing(ensemble)
	_, err = zk.StartEnsemble(ctx, servers)
	require.ErrorIs(t, err, vfs.ErrLocked)

	cfg := mq.Config{
		BrokerID: 1, FS: fsys, DataDir: filepath.Join(dir, "mq"), Listeners: []mq.Listener{{Address: "mq-1:9092"}},
		Network: ensemble.Network(), Zookeeper: ensemble.ClientConfig(),
	}
	broker, err := mq.StartBroker(ctx, cfg)
	require.NoError(t, err)
	defer func() { require.NoError(t, broker.Shutdown(ctx)) }()
	cfg.Listeners = []mq.Listener{{Address: "mq-2:9092"}}
	_, err = mq.StartBroker(ctx, cfg)
	require.ErrorIs(t, err, vfs.ErrLocked)

	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: []string{"mq-1:9092"}, Network: ensemble.Network()})
	require.NoError(t, err)
	defer closing(client)
	if life == 0 { // later the topic must come from the server's disk
		require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 1}))
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	record := &mq.Record{Topic: "t"}
	require.NoError(t, producer.SendSync(ctx, record))
	require.EqualValues(t, life, record.Offset)
}
