package wal

import (
	"math/rand/v2"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestRoll(t *testing.T) {
	fs := vfs.NewMem()
	l := openT(t, fs, Config{PreallocateBytes: 64 << 10})
	require.NoError(t, l.Roll(), "there is nothing to end")
	require.NoError(t, l.Append(recs(0, 50, 1, 2)...))
	require.NoError(t, l.Sync())
	require.NoError(t, l.Append(recs(0, 50, 3)...))
	require.NoError(t, l.Roll())
	require.NoError(t, l.Roll(), "it has ended already")
	synced, _ := l.Synced()
	require.EqualValues(t, 3, synced)
	require.Len(t, l.Segments(), 1)
	require.True(t, l.Segments()[0].Sealed)
	f, err := fs.OpenFile("d/log/"+l.Segments()[0].File, os.O_RDONLY, 0)
	require.NoError(t, err)
	size, err := f.Size()
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.Equal(t, l.Segments()[0].Bytes, size, "what was preallocated is given back")
	require.NoError(t, l.Append(recs(0, 50, 4)...))
	require.Len(t, l.Segments(), 2)
	require.Equal(t, recs(0, 50, 1, 2, 3, 4), contents(t, l))
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.Roll(), ErrClosed)
}

func TestSetSegmentBytes(t *testing.T) {
	l := openT(t, vfs.NewMem(), Config{})
	require.Error(t, l.SetSegmentBytes(5))
	require.NoError(t, l.Append(recs(0, 500, seq(1, 9)...)...))
	require.Len(t, l.Segments(), 1)
	require.NoError(t, l.SetSegmentBytes(1<<10))
	require.NoError(t, l.Append(recs(0, 500, seq(10, 19)...)...))
	require.Len(t, l.Segments(), 11, "each record is larger")
	require.NoError(t, l.SetSegmentBytes(0))
	require.NoError(t, l.Append(recs(0, 500, seq(20, 29)...)...))
	require.Len(t, l.Segments(), 11)
	require.Equal(t, recs(0, 500, seq(1, 29)...), contents(t, l))
}

// A segment's first append keeps its time through a crash, a clean close and a replacement.
func TestFirstAppend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs, began := vfs.NewMem(), time.Now().UnixMilli()
		l := openT(t, fs, Config{})
		for key := range uint64(4) {
			require.NoError(t, l.Append(recs(0, 50, key)...))
			require.NoError(t, l.Sync())
			testwait.Sleep(time.Minute)
			if key == 1 {
				require.NoError(t, l.Roll())
			}
		}
		times := func(l *Log) (all [][2]int64) {
			for _, s := range l.Segments() {
				all = append(all, [2]int64{(s.FirstAppend - began) / 60_000, (s.LastAppend - began) / 60_000})
			}
			return all
		}
		crashed := openT(t, fs.CrashClone(rand.New(rand.NewPCG(1, 1))), Config{})
		require.Equal(t, [][2]int64{{0, 1}, {2, 4}}, times(crashed))
		require.NoError(t, crashed.Close())
		require.NoError(t, l.Close())
		l = openT(t, fs, Config{})
		require.Equal(t, [][2]int64{{0, 1}, {2, 3}}, times(l))
		require.NoError(t, l.Roll())
		p, err := l.NewTailReplacement(0, KeyMax)
		require.NoError(t, err)
		require.NoError(t, p.Append(recs(0, 50, 1, 3)...))
		require.NoError(t, p.Commit())
		require.NoError(t, l.Close())
		l = openT(t, fs, Config{})
		require.Equal(t, [][2]int64{{0, 3}}, times(l))
		require.NoError(t, l.Close())
	})
}

func TestTailReplacement(t *testing.T) {
	fs := vfs.NewMem()
	l := openT(t, fs, Config{})
	require.NoError(t, l.Append(recs(0, 50, 1, 2, 3)...))
	require.NoError(t, l.Sync())
	_, err := l.NewTailReplacement(0, KeyMax)
	require.ErrorIs(t, err, ErrGone, "the segment is not sealed")
	require.NoError(t, l.Roll())
	_, err = l.NewReplacement(0, KeyMax)
	require.ErrorIs(t, err, ErrGone)
	replace := func(kept []Record, meanwhile ...Record) error {
		p, err := l.NewTailReplacement(0, KeyMax)
		require.NoError(t, err)
		require.NoError(t, p.Append(kept...))
		require.NoError(t, l.Append(meanwhile...))
		return p.Commit()
	}
	require.ErrorIs(t, replace(nil), ErrKeyOrder)
	require.ErrorIs(t, replace(recs(0, 50, 2)), ErrKeyOrder)
	require.Equal(t, recs(0, 50, 1, 2, 3), contents(t, l))

	tailing := l.NewReader(3)
	defer tailing.Close()
	_, err = tailing.Next()
	require.NoError(t, err)
	require.NoError(t, replace(recs(1, 10, 2, 3)))
	require.Equal(t, recs(1, 10, 2, 3), contents(t, openT(t, fs.CrashClone(rand.New(rand.NewPCG(1, 1))), Config{})))
	require.EqualValues(t, 4, l.Next())
	require.NoError(t, replace(recs(1, 10, 3), recs(1, 10, 4)...))
	require.Equal(t, recs(1, 10, 3, 4), contents(t, l))
	next, err := tailing.Next()
	require.NoError(t, err)
	require.EqualValues(t, 4, next.Key)
}
