package partition

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

const hour = 3600_000

// TestMutants breaks each rule of retention and compaction, and demands that a test notices. Without the flag it only
// checks that the mutants still apply.
//
//	go test ./mq/internal/storage/partition -run TestMutants -v -mutants all
func TestMutants(t *testing.T) {
	sim.Mutants{Dir: ".", Tests: "Test(Compact|Erase|Retention|Refused|MemoryFollows).*"}.Test(t)
}

// retain applies retention and returns the log's start.
func (b *bench) retain(now int64) int64 {
	start, err := b.Retention.Apply(now, math.MaxInt64)
	require.NoError(b.tb, err)
	return start
}

// A topic gets a record an hour: segments are sealed by their age. Each expires by its own timestamps, not by those of
// the next segment.
func TestRetentionOfATrickle(t *testing.T) {
	b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings = Settings{SegmentMillis: hour / 2, RetentionMillis: 3 * hour} }).lead(0)
	for i := range int64(10) {
		b.add(0, plain(1, 10, i*hour))
		b.retain(i * hour)
		require.Equal(t, max(i-2, 0), b.retain(i*hour+hour/2))
	}
}

// fill appends n records, which cycle through the given number of keys.
func (b *bench) fill(n, keys int) {
	for i := range n {
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{fmt.Sprint("k", i%keys), "some value"}))
	}
	require.NoError(b.tb, b.Flush())
}

// clean compacts, and returns how many records went.
func (b *bench) clean(now int64) int {
	removed, err := b.Compactor.Compact(now, b.LEO(), free)
	require.NoError(b.tb, err)
	return removed
}

func TestCompactionLagsAndRatio(t *testing.T) {
	b := newBench(t, vfs.NewMem(), func(c *Config) {
		compacting(c)
		c.Settings.Compaction.LagMin, c.Settings.Compaction.LagMax = hour, 10*hour
	}).lead(1)
	now := time.Now().UnixMilli()
	b.fill(200, 100)
	require.Zero(t, b.clean(now), "the records are too young")
	require.Positive(t, b.clean(now+2*hour))
	b.fill(20, 100)
	require.Zero(t, b.clean(now+2*hour), "too little is new")
	b.reopen()
	require.Positive(t, b.clean(now+11*hour), "but it has waited for long enough")
}

// Compaction keeps the keyless records from before the topic was compacted. Under "compact,delete", retention removes
// them in the end.
func TestCompactionKeepsRecordsWithoutAKey(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(1)
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"", "one"}, [2]string{"", "two"}))
	compacting(&b.cfg)
	b.cfg.Settings.RetentionMillis = hour
	b.Configure(b.cfg.Settings)
	b.fill(100, 1)
	require.Positive(t, b.clean(0))
	got, _ := b.entries(t, 0)
	require.Equal(t, []entry{{0, "", "one"}, {1, "", "two"}}, got[:2])
	require.Equal(t, b.LEO(), b.retain(time.Now().UnixMilli()+2*hour))
}

// The machine goes down before each operation on the disk, while a value is removed and then its tombstone.
func TestCompactionCrashesEverywhere(t *testing.T) {
	mem, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 3))
	var mu sync.Mutex
	var crashes []*vfs.Mem // nil: not yet
	b := newBench(t, vfs.Inject(mem, func(vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if crashes != nil {
			crashes = append(crashes, mem.CrashClone(rng))
		}
		return nil
	}), compacting).lead(1)
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"gone", "value"}))
	b.fill(20, 3)
	tombstone := entry{b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"gone", ""})).BaseOffset, "gone", ""}
	b.fill(20, 3)
	want, _ := b.entries(t, 0)
	mu.Lock()
	crashes = []*vfs.Mem{}
	mu.Unlock()
	require.Positive(t, b.clean(1000))
	require.Equal(t, 1, b.clean(2000))
	require.NoError(t, b.Close())
	require.NotEmpty(t, crashes)
	for i, disk := range crashes {
		b.crash(disk)
		for now := int64(3000); now <= 5000; now += 1000 {
			got, _ := b.entries(t, 0)
			require.Equal(t, values(want, math.MaxInt64), values(got, math.MaxInt64), "crash %d", i)
			require.True(t, slices.Contains(got, tombstone) || b.Erased() > tombstone.offset, "crash %d: followers would keep the value", i)
			b.clean(now)
		}
	}
}
