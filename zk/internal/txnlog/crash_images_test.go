package txnlog_test

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The store opens from every state that a power failure can leave: all subsets of the unsynced changes if they are few,
// with zeros or garbage in their sectors. It keeps all durable data, its epochs are a pair that was written whole, and
// it survives a second power failure (Z13, Z14, Z21, Z23). The test covers each system's way of making names durable.
func TestCrashImages(t *testing.T) {
	for name, names := range map[string]vfs.NameSync{
		"synced directories": vfs.NamesByDir, "renames go through": vfs.NamesByRename, "only files are synced": vfs.NamesByFile,
	} {
		t.Run(name, func(t *testing.T) { crashImages(t, names) })
	}
}

func crashImages(t *testing.T, names vfs.NameSync) {
	options := vfs.CrashOptions{ExhaustiveMax: 12, Random: 40, Rand: rand.New(rand.NewPCG(1, 3))}
	if sim.Sampled() {
		options = vfs.CrashOptions{ExhaustiveMax: 3, Random: 1, Rand: options.Rand}
	}
	images := 0
	points := interrupted(t, names, func(fs *vfs.Mem, at int, durable *zab.Recovered) {
		for image := range fs.Crashes(options) {
			images++
			o := reopened(t, image, at, durable)
			goesOn(t, image, o, at)
		}
	})
	t.Logf("%d points at which power was lost, %d images of the disk", points, images)
	require.Greater(t, images, 2*points, "hardly anything was in doubt")
}

// The disk fills up at some operation and the process ends, leaving unsynced writes. The store opens with them once
// there is space again (Z16, Z23).
func TestDiskFull(t *testing.T) {
	interrupted(t, vfs.NamesByDir, func(fs *vfs.Mem, at int, durable *zab.Recovered) {
		goesOn(t, fs, reopened(t, fs, at, durable), at)
	})
}

// interrupted runs story once for each of its disk operations, and lets one more operation succeed each time.
func interrupted(t *testing.T, names vfs.NameSync, then func(fs *vfs.Mem, at int, durable *zab.Recovered)) (points int) {
	for at, finished := 1, false; !finished; at++ {
		fs := vfs.NewMemNames(names)
		count := 0
		var durable zab.Recovered
		err := story(vfs.Inject(fs, func(vfs.Op) error {
			count++
			if count >= at {
				return errors.New("no more")
			}
			return nil
		}), &durable)
		finished = err == nil
		then(fs, at, &durable)
		points++
		require.Less(t, at, 10_000)
	}
	return points
}

func reopened(t *testing.T, fs vfs.FS, at int, durable *zab.Recovered) *opened {
	t.Helper()
	o, err := open(fs, 1)
	require.NoError(t, err, "interrupted at operation %d", at)
	require.GreaterOrEqual(t, o.rec.AcceptedEpoch, durable.AcceptedEpoch)
	require.GreaterOrEqual(t, o.rec.CurrentEpoch, durable.CurrentEpoch)
	require.LessOrEqual(t, o.rec.CurrentEpoch, o.rec.AcceptedEpoch, "they are written together")
	require.GreaterOrEqual(t, o.rec.Snapshot, durable.Snapshot)
	require.GreaterOrEqual(t, last(&o.rec), last(durable), "interrupted at operation %d", at)
	next := o.rec.Snapshot + 1
	for _, e := range o.rec.Entries {
		require.Equal(t, max(next, zab.MakeZxid(1, 1)), e.Zxid, "a hole")
		require.Equal(t, entries(1, int(e.Zxid&0xffff), int(e.Zxid&0xffff))[0].Data, e.Data)
		next = e.Zxid + 1
	}
	return o
}

func last(r *zab.Recovered) zab.Zxid {
	if n := len(r.Entries); n > 0 {
		return r.Entries[n-1].Zxid
	}
	return r.Snapshot
}

// goesOn writes to a recovered store, and recovers it once more.
func goesOn(t *testing.T, fs vfs.FS, o *opened, at int) {
	t.Helper()
	require.NoError(t, o.SetEpochs(zab.Epochs{Accepted: 2, Current: 2, VoterMark: true}))
	require.NoError(t, o.Append(entries(2, 1, 2)))
	require.NoError(t, o.Close())
	again, err := open(fs, 1)
	require.NoError(t, err, "interrupted at operation %d, the second start", at)
	require.EqualValues(t, 2, again.rec.CurrentEpoch)
	require.Equal(t, zab.MakeZxid(2, 2), last(&again.rec))
	require.Equal(t, o.rec.Snapshot, again.rec.Snapshot)
	require.Len(t, again.rec.Entries, len(o.rec.Entries)+2)
	require.NoError(t, again.Close())
}
