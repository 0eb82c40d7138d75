package partition

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/internal/storage/writeback"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

const largeValueBytes = 256 << 10

// largeBatch returns a batch with one large record.
func largeBatch(s batch.Spec, key int) []byte {
	return keyed(s, batch.None, [2]string{fmt.Sprint(key), strings.Repeat("v", largeValueBytes)})
}

// The log has 24 large records in one segment, and its second half repeats the keys of the first. Each rewrite keeps
// half of the records (R32). The disk is wrapped in recycling, because a log in memory has only short segments.
func TestBackgroundWorkSyncsAsItGoes(t *testing.T) {
	for name, work := range map[string]func(b *bench){
		"compaction": func(b *bench) {
			require.NoError(b.tb, b.store.log.Load().Roll())
			b.add(1, largeBatch(batch.NewSpec(), -1))
			require.NoError(b.tb, b.Flush())
			_, err := b.Compactor.Compact(5000, b.LEO(), free)
			require.NoError(b.tb, err)
		},
		"thinning": func(b *bench) {
			gaps := intervals.Of(1, 13)
			b.thinAsFollower(gaps, gaps)
		},
		"erasure": func(b *bench) {
			require.NoError(b.tb, b.Retention.DeleteRecordsBefore(12))
			b.eraseAll()
		},
		"move": func(b *bench) {
			to := b.cfg
			to.Dir = "other/t-0"
			require.NoError(b.tb, b.Move(to, testMover{func() {}, nil}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := unsynced.NewDisk()
			b := newBench(t, recycling{disk.FS}, func(c *Config) {
				if name == "compaction" {
					compacting(c)
				}
				c.Settings.SegmentBytes = 64 << 20
			}).lead(1)
			for i := range 24 {
				b.add(1, largeBatch(batch.NewSpec(), i%12))
			}
			require.NoError(t, b.Flush())

			disk.Reset()
			work(b)
			disk.RequireAtMost(t, writeback.StepBytes)
		})
	}
}

// A repair and a reassignment fill a replica by a follower's appends. The disk keeps up with the appends here.
func TestRelaxedAppendsSyncAsTheyGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := unsynced.NewDisk()
		b := newBench(t, recycling{disk.FS}, func(c *Config) {
			c.Settings.SegmentBytes = 5 << 20
			c.Settings.FlushMessages = math.MaxInt64
		}).follow(1)
		for i := range 24 {
			s := batch.NewSpec()
			s.BaseOffset = b.LEO()
			s.LeaderEpoch = 1
			_, err := b.AppendAsFollower(1, largeBatch(s, i))
			require.NoError(t, err)
			synctest.Wait()
		}
		require.Equal(t, b.LEO(), b.SyncedEnd())
		disk.RequireAtMost(t, 2<<20+largeValueBytes)
	})
}
