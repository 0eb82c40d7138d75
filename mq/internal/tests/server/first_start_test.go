//go:build integration

package server_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// An embeddedBus is a cluster or a node.
type embeddedBus interface {
	io.Closer
	Connect(ctx context.Context) (*mq.Client, error)
}

type busStarter func(ctx context.Context, disk vfs.FS) (embeddedBus, error)

func clusterStarter(members int) busStarter {
	return func(ctx context.Context, disk vfs.FS) (embeddedBus, error) {
		return mq.StartCluster(ctx, mq.ClusterConfig{Brokers: members, Servers: members, DataDir: "data", FS: disk, Logger: slog.New(slog.DiscardHandler)})
	}
}

func startLoneNode(ctx context.Context, disk vfs.FS) (embeddedBus, error) {
	return mq.StartNode(ctx, mq.NodeConfig{
		ID: 1, Hosts: []string{"a"}, Network: zk.NewMemoryNetwork(), DataDir: "data", FS: disk, Logger: slog.New(slog.DiscardHandler),
	})
}

// The same program must work on whatever a crash leaves, anywhere between an empty directory and the first handled job.
// With seed 0 the crash is a kill of the process. With other seeds the power fails, on each model of vfs in turn.
func TestCrashDuringTheFirstStart(t *testing.T) {
	for name, bus := range map[string]struct {
		start  busStarter
		stride int // a seed tries one in so many crashes
	}{
		"one broker":    {clusterStarter(1), 1},
		"three brokers": {clusterStarter(3), 13},
		"node":          {startLoneNode, 2},
	} {
		for _, seed := range sim.Seeds(t, "0", "0") {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				crashes := crashesOfFirstStart(t, bus.start, seed)
				require.Greater(t, len(crashes), 50)
				for i := int(seed) % bus.stride; i < len(crashes); i += bus.stride {
					synctest.Test(t, func(t *testing.T) {
						require.NoError(t, handleOneJob(t.Context(), bus.start, crashes[i].disk, "second"), "after a crash before %v", crashes[i].before)
					})
				}
			})
		}
	}
}

// A crashedDisk is what a crash leaves just before an operation.
type crashedDisk struct {
	disk   *vfs.Mem
	before vfs.Op
}

func crashesOfFirstStart(t *testing.T, start busStarter, seed uint64) (crashes []crashedDisk) {
	var mu sync.Mutex
	disk, random := vfs.NewMemNames(vfs.NameSync(seed%3)), rand.New(rand.NewPCG(seed, 0))
	watched := vfs.Inject(disk, func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case !op.Changes():
		case seed == 0:
			crashes = append(crashes, crashedDisk{disk.Clone(), op})
		default:
			crashes = append(crashes, crashedDisk{disk.CrashClone(random), op})
		}
		return nil
	})
	synctest.Test(t, func(t *testing.T) { require.NoError(t, handleOneJob(t.Context(), start, watched, "first")) })
	return crashes
}

// handleOneJob starts a bus, sends a job, and accepts jobs up to that one.
func handleOneJob(ctx context.Context, start busStarter, disk vfs.FS, job string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	bus, err := start(ctx, disk)
	if err != nil {
		return err
	}
	defer bus.Close()

	client, err := bus.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()

	queue, err := client.NewQueue(mq.QueueConfig{Name: "workers", Topic: "jobs"})
	if err != nil {
		return err
	}
	if err := queue.Send(ctx, &mq.Message{Value: []byte(job)}); err != nil {
		return err
	}
	for m, err := range queue.Messages(ctx) {
		if err == nil {
			err = m.Settle(ctx, nil)
		}
		if err != nil || string(m.Value) == job {
			return err
		}
	}
	return fmt.Errorf("the job %q did not arrive: %w", job, ctx.Err())
}
