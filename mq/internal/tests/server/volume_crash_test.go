//go:build integration

package server_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// outage is what a loss of power leaves of all disks, just before an operation.
type outage struct {
	disks        []vfs.FS
	before       vfs.Op
	acknowledged int64 // records
}

// process is a Cluster or a Node.
type process interface {
	Connect(context.Context) (*mq.Client, error)
	Health() error
	Shutdown(context.Context) error
	Close() error
}

// startOn starts a bus on a single disk, and otherwise a node on each.
func startOn(t *testing.T, ctx context.Context, disks []vfs.FS) []process {
	if len(disks) == 1 {
		return []process{startBus(t, disks[0], "data").cluster}
	}

	cfg := mq.NodeConfig{Hosts: []string{"a", "b", "c"}, DataDir: "data", Network: zk.NewMemoryNetwork(), Logger: slog.New(slog.DiscardHandler)}
	nodes := make([]process, len(disks))
	var starts errgroup.Group
	for i, disk := range disks {
		cfg := cfg
		cfg.ID = int32(i + 1)
		cfg.FS = disk
		starts.Go(func() error {
			node, err := mq.StartNode(ctx, cfg)
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = node.Close() })
			nodes[i] = node
			return node.Ready(ctx)
		})
	}
	require.NoError(t, starts.Wait())
	return nodes
}

// live starts on the disks, appends two records behind the acknowledged ones, and stops gracefully.
func live(t *testing.T, disks []vfs.FS, acknowledged *atomic.Int64) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	processes := startOn(t, ctx, disks)
	client, err := processes[0].Connect(ctx)
	require.NoError(t, err)
	defer client.Close()

	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: "events", Partitions: 1, Replicas: len(disks)}); err != nil {
		require.ErrorIs(t, err, mq.ErrTopicAlreadyExists)
	}
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	for range 2 {
		record := &mq.Record{Topic: "events"}
		require.NoError(t, producer.SendSync(ctx, record))
		require.GreaterOrEqual(t, record.Offset, acknowledged.Load(), "acknowledged records are lost")
		acknowledged.Add(1)
	}

	for _, p := range processes {
		testwait.Within(t, time.Minute, "all is healthy", func() bool { return p.Health() == nil })
	}
	require.NoError(t, client.Shutdown(ctx))
	require.NoError(t, processes[0].Shutdown(ctx))
}

// outagesOfALife returns an outage for about one in stride changes of the disks, from empty ones to the stop.
func outagesOfALife(t *testing.T, model vfs.NameSync, machines, stride int, seed uint64) (outages []outage) {
	var mu sync.Mutex
	var acknowledged atomic.Int64
	var plain []*vfs.Mem
	rng := rand.New(rand.NewPCG(seed, uint64(model)))
	cut := func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if !op.Changes() || rng.IntN(stride) > 0 {
			return nil
		}
		o := outage{before: op, acknowledged: acknowledged.Load()}
		for _, disk := range plain {
			o.disks = append(o.disks, realDisk{disk.CrashClone(rng)})
		}
		outages = append(outages, o)
		return nil
	}

	var watched []vfs.FS
	for range machines {
		disk := vfs.NewMemNames(model)
		plain = append(plain, disk)
		watched = append(watched, realDisk{vfs.Inject(disk, cut)})
	}
	synctest.Test(t, func(t *testing.T) { live(t, watched, &acknowledged) })
	return outages
}

// All machines lose power at once, during the first start, the first records or the stop.
func TestPowerFailsInTheFirstRun(t *testing.T) {
	for machines, stride := range map[int]int{1: 10, 3: 60} {
		if sim.Sampled() {
			stride *= 3
		}
		for name, model := range models {
			for _, seed := range sim.Seeds(t, "0", "0") {
				t.Run(fmt.Sprint(machines, "/", name, "/", seed), func(t *testing.T) {
					outages := outagesOfALife(t, model, machines, stride, seed)
					require.NotEmpty(t, outages)
					for _, o := range outages {
						t.Log("power fails before", o.before)
						var acknowledged atomic.Int64
						acknowledged.Store(o.acknowledged)
						synctest.Test(t, func(t *testing.T) { live(t, o.disks, &acknowledged) })
					}
				})
			}
		}
	}
}
