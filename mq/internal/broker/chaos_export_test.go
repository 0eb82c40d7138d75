package broker

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// UnderChaos runs a workload of package mq, which this package cannot import, for each seed. faults kills, stops, cuts
// off and slows down for a while, and returns when all has healed.
func UnderChaos(t *testing.T, workload func(ctx context.Context, t *testing.T, c *Cluster, seed uint64, faults func())) {
	eachChaosSeed(t, func(ctx context.Context, t *testing.T, seed uint64) {
		var slow, slowed atomic.Int32 // the broker whose syncs take long, and how many did
		disks := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.Contains(filepath.ToSlash(op.Name), hostName(slow.Load())+"/"+topicsDir) {
				pause(ctx, time.Duration(slowed.Add(1)%7)*40*time.Millisecond)
			}
			return nil
		})
		c := startTestCluster(ctx, t, ClusterConfig{Seed: seed, DataDir: "data", FS: disks, Broker: brokercfg.Config{ReplicaLagTimeMax: 2 * time.Second}})
		workload(ctx, t, c, seed, func() {
			rng := rand.New(rand.NewPCG(seed, 5))
			chaosDelays(c, rng)
			for i := range int32(20) {
				slow.Store(1 + i%5)
				pause(ctx, time.Duration(200+rng.IntN(2000))*time.Millisecond)
				chaosFault(ctx, t, c, rng)
			}
			slow.Store(0)
			chaosEnd(ctx, t, c)
			pause(ctx, 2*upkeep.CompactPeriod)
			require.Positive(t, slowed.Load())
		})
	})
}
