package harness

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// Machines is a test's cluster of nodes, each a broker with a ZooKeeper server, on in-memory disks and an in-memory
// network. Disks and Nodes are indexed by node id. A node that does not run is nil.
type Machines struct {
	*testing.T
	Ctx     context.Context
	Network *zk.MemoryNetwork
	Config  mq.NodeConfig
	Rand    *rand.Rand
	Disks   [6]*vfs.Mem
	Nodes   [6]*mq.Node
}

// WithMachines runs fn in a synctest bubble with empty disks and the hosts a, b and c. No node runs yet.
func WithMachines(t *testing.T, fn func(m *Machines)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		log, mute := testwatch.Logger(t)
		m := &Machines{T: t, Ctx: ctx, Network: zk.NewMemoryNetwork(), Rand: rand.New(rand.NewPCG(1, 1))}
		m.Config = mq.NodeConfig{Hosts: []string{"a", "b", "c"}, DataDir: "data", Network: m.Network, Logger: log}
		for id := range m.Disks {
			m.Disks[id] = vfs.NewMem()
		}
		t.Cleanup(func() {
			mute()
			m.Kill(0, 1, 2, 3, 4, 5)
		})
		fn(m)
	})
}

// Try starts a node on a disk, and gives up after limit.
func (m *Machines) Try(limit time.Duration, id int32, disk *vfs.Mem, hosts ...string) (*mq.Node, error) {
	ctx, cancel := context.WithTimeout(m.Ctx, limit)
	defer cancel()
	cfg := m.Config
	cfg.ID = id
	cfg.FS = disk
	cfg.Hosts = hosts
	return mq.StartNode(ctx, cfg)
}

// TryAll concurrently starts those of the nodes that are not running.
func (m *Machines) TryAll(limit time.Duration, ids ...int32) error {
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		if m.Nodes[id] == nil {
			wg.Go(func() { m.Nodes[id], errs[i] = m.Try(limit, id, m.Disks[id], m.Config.Hosts...) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// Start starts nodes concurrently, and requires that all come up.
func (m *Machines) Start(ids ...int32) { require.NoError(m, m.TryAll(time.Minute, ids...)) }

// Kill ends nodes as a power failure would: their disks may lose what was not synced.
func (m *Machines) Kill(ids ...int32) {
	for _, id := range ids {
		if n := m.Nodes[id]; n != nil {
			require.NoError(m, n.Close())
			require.ErrorIs(m, n.Health(), mq.ErrClosed)
			m.Nodes[id] = nil
			m.Disks[id] = m.Disks[id].CrashClone(m.Rand)
		}
	}
}
