package partition

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/wal"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

type testMover struct {
	meanwhile func()
	refusal   error
}

func (m testMover) Copied(int, int64, int64) error { m.meanwhile(); return nil }

func (m testMover) Commit() error { return m.refusal }

// Between any two pieces the log grows, is cut at either end, compacted or begun anew. The copy is the log, also if
// power is lost right after.
func TestMoveWhileTheLogChanges(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng, b := rand.New(rand.NewPCG(seed, 0)), newBench(t, vfs.NewMem(), compacting).follow(1)
			var want []byte
			change := func() {
				var err error
				some := rng.Int64N((b.LEO()-b.LogStart())/4 + 1)
				switch rng.IntN(12) {
				case 0:
					_, err = b.TruncateTo(1, b.LEO()-some)
				case 1:
					err = b.Retention.DeleteRecordsBefore(b.LogStart() + some)
				case 2:
					_, err = b.Compactor.Compact(5000, b.LEO(), free)
				case 3:
					err = b.TruncateFullyAndStartAt(1, b.LEO()+5, 0, nil)
				default:
					for i := 0; i < 15 && err == nil; i++ {
						_, err = b.AppendAsFollower(1, placed(b.LEO(), 1, 1))
					}
				}
				require.NoError(t, err)
				want = b.all()
			}
			for range seed % 10 {
				change()
			}
			to, refusal := b.cfg, errors.New("no")
			to.FS = vfs.NewMem()
			require.ErrorIs(t, b.Move(to, testMover{change, refusal}), refusal)
			change()
			disk := vfs.NewMem()
			to.FS = disk
			require.NoError(t, b.Move(to, testMover{change, nil}))
			require.Equal(t, want, b.all())
			end := b.LEO()
			b.crash(disk.CrashClone(rng))
			require.Equal(t, want, b.all())
			require.Equal(t, end, b.LEO())
		})
	}
}

//ci:race
func TestMoveIsNotNoticed(t *testing.T) {
	b := newBench(t, vfs.NewMem(), func(c *Config) { c.Settings.SegmentBytes = 1 << 20 }).lead(1)
	var users errgroup.Group
	var done atomic.Bool
	for _, use := range []func() error{
		func() error { _, err := b.produce(1, plain(1, 10, 1000), 5000); return errors.Join(err, b.Flush()) },
		func() error { _, err := b.Read(nil, b.LEO()/2, 1<<20, math.MaxInt64); return err },
		func() error {
			b.Configure(b.cfg.Settings)
			_, _, err := b.Reader.OffsetForTimestamp(1000, math.MaxInt64)
			return err
		},
	} {
		users.Go(func() (err error) {
			for err == nil && !done.Load() {
				err = use()
			}
			return err
		})
	}
	defer done.Store(true)
	for at, i := b.cfg, 0; i < 10; i++ {
		for before := b.LEO(); b.LEO() == before && b.Err() == nil; {
			require.NoError(t, b.Flush())
		}
		old := at.Dir
		at.Dir = fmt.Sprint("data/", i)
		require.NoError(t, b.Move(at, testMover{func() {}, nil}))
		require.NoError(t, Remove(b.fs, old))
	}
	done.Store(true)
	require.NoError(t, users.Wait())
	b.sameAsReplay()
}

func TestMoveDuringAReadReportsEachRegionOnce(t *testing.T) {
	b := newBench(t, vfs.OS, func(c *Config) { c.Dir = t.TempDir() }).lead(1)
	long := plain(1, 200<<10, 1000)
	b.add(1, long)
	b.add(1, long)
	to := b.cfg
	to.Dir = t.TempDir()
	defer b.Abort()

	regions := 0
	out, err := b.Reader.ReadWithRegions(nil, 0, 1<<20, math.MaxInt64, func(int, wal.Extent) {
		regions++
		if regions == 1 {
			require.NoError(t, b.Move(to, testMover{func() {}, nil}))
		}
	})
	require.NoError(t, err)
	if regions == 0 {
		t.Skip("this system does not send from files")
	}
	require.Equal(t, len(out)/len(long), regions)
}
