package wal

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// noWait is for disks that stay full.
func noWait(t testing.TB) {
	before := spaceWait
	spaceWait = 0
	t.Cleanup(func() { spaceWait = before })
}

// TestSpaceComesBack fails the n-th operation that needs disk space, for every n, and then frees space. No log is
// poisoned. A refused append is retried; until then no part of it may be found, even after a crash.
func TestSpaceComesBack(t *testing.T) {
	refused, poisoned := comesBack(t, needsSpace, 1, func(op vfs.Op) error {
		return &vfs.ShortWriteError{N: op.Len * 2 / 3, Err: syscall.ENOSPC}
	})
	t.Logf("%d operations were refused and done again", refused)
	require.Greater(t, refused, 20)
	require.Zero(t, poisoned)
}

// TestDescriptorsComeBack is the same with every operation that opens something, which
// fails twice for want of a descriptor: that poisons no log.
func TestDescriptorsComeBack(t *testing.T) {
	opens := []vfs.OpKind{vfs.OpOpen, vfs.OpCreate, vfs.OpReadDir, vfs.OpSyncDir}
	refused, poisoned := comesBack(t, func(op vfs.Op) bool { return slices.Contains(opens, op.Kind) }, 2, func(vfs.Op) error {
		return syscall.EMFILE
	})
	t.Logf("%d operations were refused and done again", refused)
	require.Greater(t, refused, 5)
	require.Zero(t, poisoned)
}

// comesBack runs the workload once for each operation that needs a resource. From that operation on, the resource is
// refused the given number of times.
func comesBack(t *testing.T, takes func(vfs.Op) bool, times int, fail func(vfs.Op) error) (refused, poisoned int) {
	smallIndexes(t)
	rng := rand.New(rand.NewPCG(6, 6))
	for n, hit := 0, true; hit; n++ {
		mem := vfs.NewMem()
		count := 0
		m := newModel(vfs.Inject(mem, func(op vfs.Op) error {
			if !takes(op) {
				return nil
			}
			count++
			if count > n && count <= n+times {
				return fail(op)
			}
			return nil
		}))
		m.again = func(err error, legal []outcome) (bool, error) {
			if errors.Is(err, ErrPoisoned) || !vfs.Exhausted(err) {
				return false, nil
			}
			refused++
			m.legal = legal
			for range 3 {
				if err := m.check(mem.CrashClone(rng), func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(rng) }); err != nil {
					return false, fmt.Errorf("after it was refused: %w", err)
				}
			}
			return true, nil
		}
		err := m.workload()
		hit = count > n
		if errors.Is(err, ErrPoisoned) && vfs.Exhausted(err) {
			poisoned++
			m.l.Close()
			err = nil
		}
		require.NoError(t, err, "operation %d", n)
		require.NoError(t, m.check(mem.CrashClone(rng), func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(rng) }), "operation %d", n)
	}
	return refused, poisoned
}

// TestFullDisk checks that records can use all the space that preallocation would have taken. Appends are then refused
// until space is freed, and the log continues.
func TestFullDisk(t *testing.T) {
	var said bytes.Buffer
	freeBytes := int64(200_000)
	mem := vfs.NewMem()
	l := openT(t, vfs.Inject(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, segSuffix) && op.Off+int64(op.Len) > freeBytes {
			return &vfs.ShortWriteError{N: int(max(0, freeBytes-op.Off)), Err: syscall.ENOSPC}
		}
		return nil
	}), Config{PreallocateBytes: preallocDefault, Logger: slog.New(slog.NewTextHandler(&said, nil))})
	fill := func() {
		for {
			before := l.Size()
			err := l.Append(recs(0, 300, l.Next())...)
			if err != nil {
				require.NotErrorIs(t, err, ErrPoisoned)
				require.ErrorIs(t, err, syscall.ENOSPC)
				require.Greater(t, before+recordBytes(1000), freeBytes, "there was space")
				require.Equal(t, err, l.Append(Record{Key: l.Next() + 1}), "it would leave a gap")
				require.Equal(t, before, l.Size())
				return
			}
			require.NoError(t, l.Sync())
		}
	}
	fill()
	fill()
	freeBytes *= 2
	fill()
	require.NoError(t, l.Close(), "what was appended is synced")
	require.Equal(t, 1, strings.Count(said.String(), "no free space to preallocate"), said.String())
	l = openT(t, mem, Config{})
	require.Greater(t, int64(len(contents(t, l))), freeBytes/recordBytes(1000))
	require.NoError(t, l.Close())
}

// TestEvictedUnsynced: a file that a log holds for its unsynced bytes is synced when it has
// to be closed for another, and counts as synced then; if that sync fails, its log is
// poisoned, and no other.
func TestEvictedUnsynced(t *testing.T) {
	for _, next := range []string{"sync", "append"} {
		var failing atomic.Bool
		fs := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && failing.Load() {
				return fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)
			}
			return nil
		})
		l := openT(t, fs, Config{Flusher: closedFlusher()})
		require.NoError(t, l.Append(recs(0, 10, 1)...))
		require.NoError(t, l.Sync())
		evict := func() {
			process.Lock()
			defer process.Unlock()
			require.True(t, l.flusher.files.evictUnsyncedLocked())
			require.Zero(t, l.flusher.files.open)
		}
		require.NoError(t, l.Append(recs(0, 10, 2)...))
		evict()
		failing.Store(true)
		require.NoError(t, l.Sync(), "there is nothing left to sync")
		require.NoError(t, l.Append(recs(0, 10, 3)...))
		evict()
		failing.Store(false)
		err := l.Sync
		if next == "append" {
			err = func() error { return l.Append(recs(0, 10, 4)...) }
		}
		require.ErrorIs(t, err(), ErrPoisoned)
		require.ErrorIs(t, err(), errInjected)
		require.ErrorIs(t, l.Close(), ErrPoisoned)
	}
}

// TestCacheStays: where the system cannot drop its cache, a log that is opened after a
// sync that failed says that it cannot tell what the disk has.
func TestCacheStays(t *testing.T) {
	var said bytes.Buffer
	mem := vfs.NewMem()
	fs := vfs.Inject(mem, func(op vfs.Op) error {
		if op.Kind == vfs.OpDropCache {
			return errors.ErrUnsupported
		}
		return nil
	})
	cfg := Config{FS: fs, Logger: slog.New(slog.NewTextHandler(&said, nil))}
	for range 2 {
		l, err := Open("d", cfg)
		require.NoError(t, err)
		require.NoError(t, l.Append(recs(0, 10, l.Next())...))
		require.NoError(t, l.Sync())
		require.NoError(t, l.Close())
	}
	require.Empty(t, said.String(), "a log that was closed has nothing in the cache alone")
	l, err := Open("d", cfg)
	require.NoError(t, err)
	require.NoError(t, l.Append(recs(0, 10, l.Next())...))
	abandon(l)
	said.Reset()
	l, err = Open("d", cfg)
	require.NoError(t, err)
	require.Contains(t, said.String(), "through the system's cache")
	require.NoError(t, l.Close())
}

// A spool fills its volume, frees it, and does so again.
func TestFullLogFreesItsVolume(t *testing.T) {
	for name, free := range map[string]func(*Log) error{
		"all segments": func(l *Log) error { return l.TruncateBefore(l.Next()) },
		"one segment":  func(l *Log) error { return l.TruncateBefore(l.Segments()[1].First) },
		"reset":        func(l *Log) error { return l.Reset(l.Next()) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mem := vfs.NewMem()
				mem.SetCapacity(900 << 10)
				cfg := Config{SegmentBytes: 256 << 10}
				l := openT(t, mem, cfg)
				payload := make([]byte, 2000)
				for _, reopens := range []bool{false, true, false} {
					var err error
					for err == nil {
						_, err = l.Commit(payload)
						synctest.Wait()
					}
					require.ErrorIs(t, err, syscall.ENOSPC)
					if reopens {
						require.NoError(t, l.Close())
						l = openT(t, mem, cfg)
					}

					mem.Fill()
					require.NoError(t, free(l))
					_, err = l.Commit(payload)
					require.NoError(t, err)
				}
			})
		})
	}
}

// A Reset without space leaves the log usable, and still owing its manifest, unless the new manifest has its name.
func TestResetWithoutSpace(t *testing.T) {
	noWait(t)
	for _, kind := range []vfs.OpKind{vfs.OpCreate, vfs.OpWrite, vfs.OpSync, vfs.OpRename, vfs.OpSyncDir} {
		var full atomic.Bool
		mem := vfs.NewMem()
		l := openT(t, vfs.Inject(mem, func(op vfs.Op) error {
			if op.Kind == kind && full.Load() {
				return syscall.ENOSPC
			}
			return nil
		}), Config{Flusher: closedFlusher()}) // a flush in the background would meet the full disk too
		require.NoError(t, l.Append(recs(0, 10, 1, 2)...))
		require.NoError(t, l.Sync())
		if kind != vfs.OpSyncDir { // without a new segment, the directory is synced only after the rename
			require.NoError(t, l.Roll())
			require.NoError(t, l.Append(recs(0, 10, 3)...))
		}
		before := contents(t, l)

		full.Store(true)
		err := l.Reset(100)
		full.Store(false)
		require.ErrorIs(t, err, syscall.ENOSPC, kind)
		if kind == vfs.OpSyncDir {
			require.ErrorIs(t, err, ErrPoisoned)
			require.ErrorIs(t, l.Close(), ErrPoisoned)
			continue
		}

		require.NoError(t, l.Sync(), kind)
		for seed := range uint64(10) {
			crashed := openT(t, mem.CrashClone(rand.New(rand.NewPCG(seed, 0))), Config{})
			require.Equal(t, before, contents(t, crashed), kind)
			require.NoError(t, crashed.Close())
		}
		require.NoError(t, l.Reset(100))
		require.Empty(t, contents(t, l))
		require.NoError(t, l.Close())
	}
}
