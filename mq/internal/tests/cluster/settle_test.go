//go:build integration

package cluster

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/replication/upkeep"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A start after a kill reads a log's new records, and not those that are a minute old. That holds for recovered ones
// too.
func TestSettledRecordsAreNotReadAtAStart(t *testing.T) {
	inBubble(t, time.Hour, func(ctx context.Context, t *testing.T) {
		c := startTestCluster(ctx, t, localcluster.Config{Brokers: 1, Servers: 1, Broker: packing})
		r := newRawClient(ctx, t, c)
		defer r.close()
		r.create("t", 1, 1, nil)
		const batches, size = 400, 50_000
		for range batches {
			r.mustProduce("t", 0, -1, records(nil, strings.Repeat("x", size)))
		}
		readAtAStart := func() int {
			var read atomic.Int64
			b := c.Broker(1)
			disk := vfs.Inject(c.Disk(1).Clone(), func(op vfs.Op) error {
				if op.Kind == vfs.OpRead {
					read.Add(int64(op.Len))
				}
				return nil
			})
			key := b.ReplicaHost().OfTopic("t")[0].Key()
			log, err := partition.Open(partition.Config{FS: disk, Dir: b.Dirs().All()[0].PartitionDir(key), TopicID: key.Topic})
			require.NoError(t, err)
			defer log.Abort()
			require.EqualValues(t, batches, log.LEO())
			return int(read.Load())
		}
		require.Greater(t, readAtAStart(), batches*size)
		require.NoError(t, c.Kill(1))
		require.NoError(t, c.Restart(ctx, 1))
		pause(ctx, upkeep.SettlePeriod+time.Second)
		require.Less(t, readAtAStart(), batches*size/3)
	})
}
