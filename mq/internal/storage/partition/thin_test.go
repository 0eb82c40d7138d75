package partition

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// thin makes a leader's passes until none is due, and returns how many of them have rewritten segments.
func (b *bench) thin(unneeded intervals.Set) (rewrites int) {
	b.tb.Helper()
	for ; ; rewrites++ {
		rewritten, err := b.Thinner.Begin(b.LEO, &eraseMeter{}).AsLeader(unneeded)
		require.NoError(b.tb, err)
		if !rewritten {
			return rewrites
		}
	}
}

func (b *bench) thinAsFollower(gaps, finished intervals.Set) {
	b.tb.Helper()
	for rewritten := true; rewritten; {
		var err error
		rewritten, err = b.Thinner.Begin(b.LEO, &eraseMeter{}).AsFollower(gaps, func() batch.Selection { return batch.Selection{Offsets: finished} })
		require.NoError(b.tb, err)
	}
}

// catchUp appends what a leader has beyond the end of the log.
func (b *bench) catchUp(leader *bench) {
	b.tb.Helper()
	records, err := leader.Read(nil, b.LEO(), math.MaxInt32, math.MaxInt64)
	require.NoError(b.tb, err)
	_, err = b.follow(leader.epoch).AppendAsFollower(leader.epoch, records)
	require.NoError(b.tb, err)
}

func entriesOutside(all []entry, offsets intervals.Set) []entry {
	return slices.DeleteFunc(slices.Clone(all), func(e entry) bool { return offsets.Contains(e.offset) })
}

// appendMixed appends batches of an idempotent producer and of two transactional ones, and changes the epoch at times.
func (b *bench) appendMixed(rng *rand.Rand, sequences map[int64]int32) {
	for range 60 {
		if rng.IntN(100) == 0 {
			b.lead(b.epoch + 1)
		}
		id, n := 1+rng.Int64N(3), 1+rng.IntN(4)
		s := batch.NewSpec()
		s.ProducerID = id
		s.ProducerEpoch = 0
		s.BaseSequence = sequences[id]
		sequences[id] += int32(n)

		guard := uint64(0)
		if id > 1 {
			s.Attributes = batch.Transactional
			guard = b.Txns.GuardSequence(id, 0, s.BaseSequence)
		}
		_, err := b.guarded(b.epoch, guard, build(s, n, 40, 1000, []batch.Codec{batch.None, batch.Snappy}[rng.IntN(2)]))
		require.NoError(b.tb, err)

		if id > 1 && rng.IntN(3) > 0 {
			b.end(b.epoch, id, 0, []batch.ControlType{batch.Commit, batch.Commit, batch.Abort}[rng.IntN(3)])
		}
	}
}

// A leader and a follower with other segments are thinned beside a log that is not. The follower is away at times, and
// so misses markers. Both lose their checkpoints at the end.
func TestThinningHistories(t *testing.T) {
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 1))
		leader := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.LogAppendTime = true }).lead(0)
		follower := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.SegmentBytes = 3000 << (seed % 6) })
		whole := newBench(t, vfs.NewMem(), nil)
		sequences := map[int64]int32{}

		var finished intervals.Set
		for round := range 7 {
			leader.appendMixed(rng, sequences)
			whole.catchUp(leader)
			for offset := int64(1); offset < leader.LEO(); offset++ {
				if rng.IntN(10) > 0 && offset%41 > 0 {
					finished = finished.Union(intervals.Of(offset, offset+1))
				}
			}
			leader.thin(finished)
			if round%2 == 0 {
				follower.catchUp(leader)
				follower.thinAsFollower(leader.Thinner.Gaps(), finished)
				require.Equal(t, leader.committed(), follower.committed(), seed)
			}
		}
		require.Less(t, leader.Size(), whole.Size()/2, seed)
		require.Less(t, leader.markers(), whole.markers(), seed)

		want := whole.observe()
		for _, b := range []*bench{leader, follower} {
			require.NoError(t, b.Flush())
			require.NoError(t, b.Checkpoints.files.dropAll())
			b.crash(b.fs.(*vfs.Mem).Clone())

			got := b.observe()
			require.Equal(t, []any{want.start, want.end, want.stable, want.epochs}, []any{got.start, got.end, got.stable, got.epochs}, seed)
			require.Equal(t, want.producers, got.producers, seed)
			require.Equal(t, entriesOutside(whole.committed(), finished), entriesOutside(b.committed(), finished), seed)
			require.Subset(t, whole.committed(), b.committed(), seed)
		}
	}
}

// valuesLog has a batch at each of 200 offsets.
func valuesLog(t *testing.T, disk vfs.FS, segmentBytes int64) *bench {
	b := newBench(t, recycling{disk}, func(c *Config) { c.Settings.SegmentBytes = segmentBytes }).lead(0)
	for offset := range int64(200) {
		b.add(0, numbered(batch.NewSpec(), offset, 1))
	}
	require.NoError(t, b.Flush())
	return b
}

func TestThinningCountsBytes(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	var small, large intervals.Set
	for range 30 {
		small = small.Append(b.add(0, plain(10, 1, 1)).BaseOffset+1, b.LEO())
		large = large.Append(b.add(0, plain(1, 1700, 1)).BaseOffset, b.LEO())
	}
	before := b.Size()

	require.Zero(t, b.thin(small), "most offsets, but few bytes")
	require.Zero(t, b.thin(intervals.Of(0, 300)), "a prefix is deleted without a copy")
	b.thin(large)
	require.Less(t, b.Size(), before/4)
}

func TestThinningOfOneLargeSegment(t *testing.T) {
	b := valuesLog(t, vfs.NewMem(), 1<<20)
	b.Configure(Settings{SegmentBytes: 4 << 10})
	b.thin(intervals.From(1))
	b.eraseAll()
	require.Equal(t, []int64{0}, b.inFiles(200))

	b.reopen()
	b.thin(intervals.From(1))
	require.Equal(t, intervals.Of(1, 200), b.Thinner.Gaps(), "a follower may have been away until after the restart")
}

func TestFollowerKeepsWhatItsLeaderHasLost(t *testing.T) {
	b := valuesLog(t, vfs.NewMem(), 1<<20)
	b.thinAsFollower(intervals.Of(2, 198), intervals.Of(70, 71).Complement())
	b.eraseAll()
	require.Equal(t, []int64{0, 1, 70, 198, 199}, b.inFiles(200))
}

func TestThinningGivesWayToBackupsAndTruncations(t *testing.T) {
	for _, meanwhile := range []func(*bench) error{
		func(b *bench) error {
			b.Pin()
			return nil
		},
		func(b *bench) error {
			_, err := b.follow(1).TruncateTo(1, 190)
			return err
		},
	} {
		b := valuesLog(t, vfs.NewMem(), 4<<10)
		budget := &eraseMeter{meanwhile: func() error { return meanwhile(b) }}
		_, err := b.Thinner.Begin(b.LEO, budget).AsLeader(intervals.From(1))
		require.NoError(t, err)
		require.Nil(t, budget.meanwhile)
		require.Len(t, b.committed(), int(b.LEO()))
	}
}

// Before each change that thinning makes to the disk, the process is killed or the power fails.
func TestThinningCrashes(t *testing.T) {
	disk, rng := vfs.NewMem(), rand.New(rand.NewPCG(1, 1))
	var mu sync.Mutex
	var crashes []*vfs.Mem
	b := valuesLog(t, vfs.Inject(disk, func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if crashes != nil && op.Changes() {
			crashes = append(crashes, disk.Clone(), disk.CrashClone(rng))
		}
		return nil
	}), 4<<10)
	finished := intervals.Of(1, 70).Append(71, 195)
	want := entriesOutside(b.committed(), finished)

	mu.Lock()
	crashes = []*vfs.Mem{}
	mu.Unlock()
	require.Positive(t, b.thin(finished))
	b.Abort()

	for _, crashed := range crashes {
		b.crash(recycling{crashed})
		b.thin(finished)
		b.eraseAll()
		require.Equal(t, want, entriesOutside(b.committed(), finished))
		require.Equal(t, []int64{0, 70}, b.inFiles(150))
	}
}
