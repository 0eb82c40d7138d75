package zk

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// smallEnsemble is three servers whose disks have 20 MiB each.
type smallEnsemble struct {
	*testing.T
	ctx     context.Context
	network *MemoryNetwork
	disks   [3]*vfs.Mem
	servers [3]*Server
	client  *Client
}

func withSmallEnsemble(t *testing.T, fn func(e *smallEnsemble)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		e := &smallEnsemble{T: t, ctx: ctx, network: NewMemoryNetwork()}
		for i := range e.disks {
			e.disks[i] = vfs.NewMem()
			e.disks[i].SetCapacity(20 << 20)
		}
		e.start()
		defer e.stop()
		fn(e)
	})
}

func (e *smallEnsemble) start() {
	specs := []ServerSpec{{ID: 1, Peer: "1:2888"}, {ID: 2, Peer: "2:2888"}, {ID: 3, Peer: "3:2888"}}
	var err error
	for i, disk := range e.disks {
		e.servers[i], err = StartServer(e.ctx, Config{
			ID: int64(i + 1), Servers: specs, Peers: e.network, FS: disk, DataDir: "data", Bootstrap: true, TickTime: 200 * time.Millisecond,
			Clients: []Endpoint{{Network: e.network, Address: fmt.Sprint(i+1, ":2181")}},
		})
		require.NoError(e, err)
	}
	e.client, err = Connect(e.ctx, ClientConfig{Servers: []string{"1:2181"}, Network: e.network})
	require.NoError(e, err)
}

// stop also requires that every server has kept running.
func (e *smallEnsemble) stop() {
	e.client.Abandon()
	for _, s := range e.servers {
		require.NoError(e, s.Err())
		require.NoError(e, s.Close())
	}
}

// fill creates znodes of a size, sixteen at a time, until all are refused even after a pause for compaction.
func (e *smallEnsemble) fill(size int) (paths []string) {
	var mu sync.Mutex
	for before := -1; before < len(paths); <-time.After(2 * time.Second) {
		before = len(paths)
		var wg sync.WaitGroup
		for range 16 {
			wg.Go(func() {
				path, err := e.client.Create(e.ctx, "/n", make([]byte, size), PersistentSequential)
				for ; err == nil; path, err = e.client.Create(e.ctx, "/n", make([]byte, size), PersistentSequential) {
					mu.Lock()
					paths = append(paths, path)
					mu.Unlock()
				}
				if !errors.Is(err, ErrQuotaExceeded) {
					e.Error(err)
				}
			})
		}
		wg.Wait()
	}
	return paths
}

func TestClientsFillTheDisksWithZnodes(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		require.NoError(e, e.client.EnsurePath(e.ctx, "/kafka/admin/delete_topics"))
		paths := e.fill(500_000)
		require.Greater(e, len(paths), 8, "a good part of the disk is usable")
		e.fill(1000)
		require.ErrorContains(e, e.servers[0].Health(), "disk is full")

		e.stop()
		e.start()
		data, _, err := e.client.Get(e.ctx, paths[0])
		require.NoError(e, err)
		require.Len(e, data, 500_000)
		_, err = e.client.Multi(e.ctx, CreateOp("/more", data, Persistent))
		require.ErrorIs(e, err, ErrQuotaExceeded)
		require.NoError(e, e.client.EnsurePath(e.ctx, "/kafka/admin/delete_topics"))
		_, err = e.client.Create(e.ctx, "/kafka/admin/delete_topics/t", make([]byte, 2000), Persistent)
		require.NoError(e, err, "a broker can delete a topic")

		for _, path := range paths {
			require.NoError(e, e.client.Delete(e.ctx, path, AnyVersion))
		}
		<-time.After(3 * time.Second)
		for _, disk := range e.disks {
			_, free, err := vfs.Space(disk, "data")
			require.NoError(e, err)
			require.Greater(e, free, int64(5<<20), "the space is given back")
		}
		_, err = e.client.Create(e.ctx, "/more", data, Persistent)
		require.NoError(e, err)
	})
}

// Another program has filled the disks. The servers write many times their reserve, by compacting their logs.
func TestWritesGoOnOnFullDisks(t *testing.T) {
	withSmallEnsemble(t, func(e *smallEnsemble) {
		_, err := e.client.Create(e.ctx, "/status", nil, Persistent)
		require.NoError(e, err)
		for _, disk := range e.disks {
			disk.Fill()
		}
		for range 600 {
			_, err := e.client.Set(e.ctx, "/status", make([]byte, 10_000), AnyVersion)
			require.NoError(e, err)
			<-time.After(50 * time.Millisecond)
		}
		e.stop()
		e.start()
		_, stat, err := e.client.Get(e.ctx, "/status")
		require.NoError(e, err)
		require.EqualValues(e, 600, stat.Version)
	})
}
