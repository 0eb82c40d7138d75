package wal

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// eachNameSync runs a proof on a disk of each system.
func eachNameSync(t *testing.T, proof func(t *testing.T, names vfs.NameSync)) {
	for name, names := range map[string]vfs.NameSync{
		"synced directories":    vfs.NamesByDir,
		"renames go through":    vfs.NamesByRename,
		"only files are synced": vfs.NamesByFile,
	} {
		t.Run(name, func(t *testing.T) { proof(t, names) })
	}
}

// TestCrashEverywhere crashes the workload before each operation that changes
// the disk, in every way that the fault model allows (all subsets where there
// are few unsynced changes), and checks P1: the recovered log is the synced
// prefix with possibly some later records, no gap, nothing else; and that it can
// be written on and crash again. W1, W4, E5, E6 are among the states.
func TestCrashEverywhere(t *testing.T) { eachNameSync(t, crashEverywhere) }

func crashEverywhere(t *testing.T, names vfs.NameSync) {
	smallIndexes(t)
	mem := vfs.NewMemNames(names)
	c := crasher{mem: mem, exhaustive: 6, random: 4, every: 1, rng: rand.New(rand.NewPCG(1, 1))}
	if *full {
		c.exhaustive, c.random = 12, 64
	} else if sim.Sampled() {
		c.every = 4
	}
	c.m = newModel(vfs.Inject(mem, c.hook))
	err := c.m.workload()
	if err == nil {
		err = c.crash(vfs.Op{})
	}
	if c.bad != nil {
		dump(t, c.bad)
	}
	require.NoError(t, err)
	t.Logf("%d crash points, %d states, %d of them checked and crashed 4 times more", c.points, c.states, c.checked)
	require.Greater(t, c.points, 80)
	require.Greater(t, c.states, 1000)
}

// crasher simulates a power failure before each operation that changes the disk.
type crasher struct {
	mem                     *vfs.Mem
	m                       *model
	exhaustive, random      int
	every                   int // of so many states one is checked
	rng                     *rand.Rand
	points, states, checked int
	bad                     *vfs.Mem // the first state that was not as promised
}

func (c *crasher) hook(op vfs.Op) error {
	if !op.Changes() {
		return nil
	}
	return c.crash(op)
}

func (c *crasher) crash(op vfs.Op) error {
	c.points++
	for disk := range c.mem.Crashes(vfs.CrashOptions{ExhaustiveMax: c.exhaustive, Random: c.random, Rand: c.rng}) {
		c.states++
		if c.states%c.every != 0 {
			continue
		}
		c.checked++
		saved := disk.Clone()
		if err := c.m.check(disk, func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(c.rng) }); err != nil {
			c.bad = saved
			return fmt.Errorf("crash point %d (before %s %s %d+%d, %d steps done), state %d: %w", c.points, op.Kind, op.Name, op.Off, op.Len, c.m.done, c.states, err)
		}
	}
	return nil
}

// TestKilledThenCrash kills the process at an operation of the workload, which loses nothing yet. It then cuts the
// power at each operation of the next process, which may have relied on data that was not durable.
func TestKilledThenCrash(t *testing.T) { eachNameSync(t, killedThenCrash) }

func killedThenCrash(t *testing.T, names vfs.NameSync) {
	smallIndexes(t)
	c := crasher{exhaustive: 2, every: 7, rng: rand.New(rand.NewPCG(3, 3))}
	step := 8
	if *full {
		c.exhaustive, c.every, step = 4, 3, 1
	} else if sim.Sampled() {
		step = 29
	}
	kills := 0
	for n := 0; ; n += step {
		mem, left := vfs.NewMemNames(names), n
		first := newModel(vfs.Inject(mem, func(op vfs.Op) error {
			if op.Changes() {
				left--
			}
			if left < 0 {
				return errInjected
			}
			return nil
		}))
		if first.workload() == nil {
			break
		}
		if first.l != nil {
			abandon(first.l)
		}
		kills++
		c.mem = mem
		c.m = newModel(vfs.Inject(mem, c.hook))
		c.m.legal, c.m.life = first.legal, first.life
		err := c.m.resume()
		if c.bad != nil {
			dump(t, c.bad)
		}
		require.NoError(t, err, "killed at operation %d", n)
	}
	t.Logf("killed %d times, then %d crash points, %d states, %d of them checked", kills, c.points, c.states, c.checked)
	require.Greater(t, c.checked, 4000/max(step, 8))
}

func dump(t *testing.T, disk *vfs.Mem) {
	names, err := disk.ReadDir("d/log")
	if err != nil {
		return
	}
	for _, name := range names {
		b, err := vfs.ReadFile(disk, "d/log/"+name, 1<<20)
		require.NoError(t, err)
		t.Logf("%s: %d bytes", name, len(b))
		if m, err := parseManifest(b); err == nil {
			t.Logf("  %+v", *m)
		}
	}
}

var errInjected = errors.New("injected")

// TestErrorWalk fails the n-th operation, for every n and in several ways, and
// checks P3: from a failed write or sync on the log refuses everything and
// writes nothing, and reopening (by a process that follows, or after a crash)
// finds what P1 promises. K15. "no space": the disk is full from then on; an append
// that finds no space for its records is refused, and poisons nothing.
func TestErrorWalk(t *testing.T) { eachNameSync(t, errorWalks) }

func errorWalks(t *testing.T, names vfs.NameSync) {
	modes := map[string]func(op vfs.Op) error{
		"error":       func(vfs.Op) error { return errInjected },
		"short write": func(op vfs.Op) error { return &vfs.ShortWriteError{N: op.Len / 2, Err: errInjected} },
		"no space": func(op vfs.Op) error {
			return &vfs.ShortWriteError{N: op.Len / 3, Err: fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)}
		},
		"sync lost": func(vfs.Op) error { return fmt.Errorf("%w: %w", errInjected, unsynced.ErrUnwritten) },
	}
	for name, mode := range modes {
		t.Run(name, func(t *testing.T) {
			smallIndexes(t)
			noWait(t)
			rng := rand.New(rand.NewPCG(2, 2))
			poisoned, n, step := 0, 0, 1
			if sim.Sampled() && !*full {
				step = 3
			}
			for ; ; n += step {
				hit, p := errorWalk(t, vfs.NewMemNames(names), n, name == "no space", mode, rng)
				if !hit {
					break
				}
				if p {
					poisoned++
				}
			}
			t.Logf("%d operations failed one by one, %d of them poisoned the log or refused an append", n/step, poisoned)
			require.Greater(t, poisoned, 60/step)
		})
	}
}

// needsSpace are the operations that a full disk refuses.
func needsSpace(op vfs.Op) bool {
	return op.Kind == vfs.OpWrite || op.Kind == vfs.OpCreate || op.Kind == vfs.OpMkdir
}

func errorWalk(t *testing.T, mem *vfs.Mem, n int, full bool, mode func(vfs.Op) error, rng *rand.Rand) (hit, poisoned bool) {
	count, changes := 0, 0
	var failed vfs.Op
	m := newModel(vfs.Inject(mem, func(op vfs.Op) error {
		if op.Changes() {
			changes++
		}
		if full && !needsSpace(op) {
			return nil
		}
		count++
		switch {
		case count-1 == n:
			hit, failed = true, op
			return mode(op)
		case full && hit:
			return mode(op)
		}
		return nil
	}))
	m.afterFailure = func(err error) {
		require.ErrorIs(t, err, errInjected)
		if m.l == nil || !failed.Changes() || errors.Is(m.l.Sync(), ErrClosed) {
			return
		}
		poisoned = true
		if full && !errors.Is(err, ErrPoisoned) {
			require.True(t, vfs.Exhausted(err))
			return // TestSpaceComesBack goes on from here
		}
		before := changes
		for _, err := range []error{
			err, m.l.Append(recs(90, 1, m.l.Next())...), m.l.Sync(), m.l.TruncateAfter(0),
			m.l.TruncateBefore(100), m.l.Reset(3), m.l.Close(),
		} {
			require.ErrorIs(t, err, ErrPoisoned, "op %d: %+v", n, failed)
			require.ErrorIs(t, err, errInjected)
		}
		require.Equal(t, before, changes, "something was written after op %d failed: %+v", n, failed)
	}
	err := m.workload()
	if err == nil {
		// Nothing failed, or what failed does not matter.
		if hit {
			require.True(t, full || strings.HasSuffix(failed.Name, indexSuffix) ||
				slices.Contains([]vfs.OpKind{vfs.OpRemove, vfs.OpClose, vfs.OpTruncate, vfs.OpDropCache}, failed.Kind), "%+v", failed)
		}
		require.NoError(t, m.check(mem.Clone(), (*vfs.Mem).Clone))
		return hit, false
	}
	if m.l != nil {
		m.l.Close()
	}
	for range 5 {
		require.NoError(t, m.check(mem.CrashClone(rng), func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(rng) }), "op %d: %+v", n, failed)
	}
	m.cached = true
	// The next process on the same machine: it sees what the cache has, and the
	// power may go later.
	require.NoError(t, m.check(mem, func(d *vfs.Mem) *vfs.Mem { return d.CrashClone(rng) }), "op %d: %+v", n, failed)
	return hit, poisoned
}

// TestPoisonedAsync: an asynchronous sync learns of a failed flush, and so does
// every one after it.
func TestPoisonedAsync(t *testing.T) {
	fail := false
	fs := vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if fail && op.Kind == vfs.OpSync {
			return errInjected
		}
		return nil
	})
	l, err := Open("d", Config{FS: fs})
	require.NoError(t, err)
	require.NoError(t, l.Append(recs(0, 1, 1, 2)...))
	require.NoError(t, l.Sync())
	fail = true
	require.NoError(t, l.Append(recs(0, 1, 3)...))
	for range 2 {
		answer := make(chan error)
		l.SyncAsync(func(synced uint64, err error) {
			if synced != 2 {
				t.Errorf("synced up to %d, not 2", synced)
			}
			answer <- err
		})
		err := <-answer
		require.ErrorIs(t, err, ErrPoisoned)
		require.ErrorIs(t, err, errInjected)
	}
	require.ErrorIs(t, l.Close(), ErrPoisoned)
	l.SyncAsync(func(_ uint64, err error) { require.ErrorIs(t, err, ErrClosed) })
	require.NoError(t, l.Close())
}
