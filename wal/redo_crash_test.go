package wal

import (
	"bytes"
	"math"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

var redoModels = []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile}

// redoStride returns 1 with -full, and otherwise the distance between the cases that a sweep tries.
func redoStride(whole, sampled int) int {
	switch {
	case *full:
		return 1
	case sim.Sampled():
		return sampled
	}
	return whole
}

// requireRecoversTwice also loses power before each operation of the replay.
func (c redoCrash) requireRecoversTwice(t *testing.T, rng *rand.Rand) {
	var mu sync.Mutex
	var again []redoCrash
	c.requireRecovers(t, func(op vfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Changes() {
			again = append(again, redoCrash{c.disk.CrashClone(rng), c.acked})
		}
		return nil
	})
	for _, second := range again {
		second.missing(t) // requires valid logs
		second.requireRecovers(t, noFault)
	}
}

// Power fails before each operation. The logs are valid without the redo log (R35.2), complete with it, and nothing is
// reported as lost (R35.3).
func TestRedoCrashEverywhere(t *testing.T) {
	for _, model := range redoModels {
		rng := rand.New(rand.NewPCG(1, uint64(model)))
		var crashes []redoCrash
		synctest.Test(t, func(*testing.T) {
			var mu sync.Mutex
			var o *redoOwner
			mem := vfs.NewMemNames(model)
			o = newRedoOwner(vfs.Inject(mem, func(op vfs.Op) error {
				mu.Lock()
				defer mu.Unlock()
				for i := 0; op.Changes() && i < 6; i += redoStride(3, 6) {
					crashes = append(crashes, o.crash(mem, rng))
				}
				return nil
			}))
			o.live(func() {})
		})

		needed := 0
		for i, c := range crashes {
			needed += min(c.missing(t), 1)
			if i%redoStride(19, 61) == 0 {
				c.requireRecoversTwice(t, rng)
			} else {
				c.requireRecovers(t, noFault)
			}
		}
		require.Greater(t, needed, len(crashes)/8, "too few crashes needed the redo log")
	}
}

// Power fails before each operation while copies of the largest size fill the halves, long before a period ends. Syncs
// take time, so rounds go on while a half is emptied.
func TestRedoCrashWhileEmptiedBySize(t *testing.T) {
	defer func(before int) { redoHalfBytes = before }(redoHalfBytes)
	redoHalfBytes = 6 * copyBytesMax
	for _, model := range redoModels {
		rng := rand.New(rand.NewPCG(2, uint64(model)))
		needed := 0
		for runs := 0; runs < 3 && needed <= 2; runs++ { // the order of the goroutines decides which crashes are sampled
			for _, c := range crashesOfFullHalves(t, model, rng) {
				needed += min(c.missing(t), 1)
				c.requireRecovers(t, noFault)
			}
		}
		require.Greater(t, needed, 2, "too few crashes needed the redo log")
	}
}

func crashesOfFullHalves(t *testing.T, model vfs.NameSync, rng *rand.Rand) (crashes []redoCrash) {
	withRedoOn(t, vfs.NewMemNames(model), func(t *testing.T, r *redoRun) {
		r.putAll(2, 40)
		for _, l := range r.logs {
			require.NoError(t, l.SetSegmentBytes(1<<20))
		}

		var mu sync.Mutex
		var manifests atomic.Int64 // of the halves: emptying one writes two
		r.inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpRename && strings.Contains(op.Name, "redo") {
				manifests.Add(1)
			}
			mu.Lock()
			defer mu.Unlock()
			if op.Changes() && rng.IntN(redoStride(4, 12)) == 0 {
				crashes = append(crashes, r.crash(r.mem, rng))
			}
			return nil
		})
		for rounds := 0; manifests.Load() < 3*2; rounds++ {
			require.Less(t, rounds, 20, "the halves are not emptied by size")
			r.putAll(1, copyBytesMax-recHeaderBytes)
			passTime(3 * time.Millisecond)
		}
	})
	return crashes
}

// walkOperations calls try with the number of each operation of an undisturbed run.
func walkOperations(t *testing.T, stride int, try func(t *testing.T, at int64) (operations int64)) {
	var operations int64
	synctest.Test(t, func(t *testing.T) { operations = try(t, math.MaxInt64) })
	require.Greater(t, operations, int64(50))
	for at := int64(1); at <= operations; at += int64(stride) {
		synctest.Test(t, func(t *testing.T) { try(t, at) })
	}
}

// The process is killed before each operation. The next one finds the page cache, and loses power during its replay.
func TestRedoKilledThenCrash(t *testing.T) {
	for _, model := range redoModels {
		walkOperations(t, redoStride(7, 23), func(t *testing.T, at int64) int64 {
			var operations atomic.Int64
			mem := vfs.NewMemNames(model)
			o := newRedoOwner(vfs.Inject(mem, func(op vfs.Op) error {
				if op.Changes() && operations.Add(1) >= at {
					return syscall.EIO
				}
				return nil
			}))
			o.live(func() {})
			redoCrash{mem, o.acked}.requireRecoversTwice(t, rand.New(rand.NewPCG(uint64(at), 0)))
			return operations.Load()
		})
	}
}

// Each operation fails once. A failed sync loses its writes, although the page cache still shows them (R35.5).
func TestRedoErrorWalk(t *testing.T) {
	for _, fault := range []error{unsynced.ErrUnwritten, syscall.ENOSPC} {
		walkOperations(t, redoStride(5, 17), func(t *testing.T, at int64) int64 {
			var operations atomic.Int64
			mem := vfs.NewMem()
			o := newRedoOwner(vfs.Inject(mem, func(vfs.Op) error {
				if operations.Add(1) == at {
					return fault
				}
				return nil
			}))
			defer o.stop()
			o.live(func() { o.worstCrash(mem).requireRecovers(t, noFault) })
			require.Empty(t, o.lost)
			return operations.Load()
		})
	}
}

// crashWithCopies returns a disk on which the last records of all logs are only in the redo log. The last round has
// copied just one record.
func crashWithCopies(t *testing.T) (c redoCrash) {
	withRedo(t, func(t *testing.T, r *redoRun) {
		r.putAll(3, 40)
		require.NoError(t, r.put(0, 40))
		c = r.worstCrash(r.mem)
	})
	require.Equal(t, 2*redoLogs+1, c.missing(t))
	return c
}

// R35.2: a log has synced its own file since some of its copies were made, and a later record's sync mark says so. A
// power cut during the replay must not tear the bytes below that mark.
func TestRedoReplayLeavesSyncedBytesAlone(t *testing.T) {
	for name, lastIsCopied := range map[string]bool{"the mark is in a copy": true, "the mark is in the segment": false} {
		t.Run(name, func(t *testing.T) {
			withRedo(t, func(t *testing.T, r *redoRun) {
				r.putAll(3, 600)
				require.NoError(t, r.logs[0].syncOwnFiles(math.MaxUint64))
				if !lastIsCopied {
					r.flusher.redo.pause()
				}
				require.NoError(t, r.put(0, 40))

				c := r.worstCrash(r.mem)
				for seed := range uint64(30) {
					c.clone().requireRecoversTwice(t, rand.New(rand.NewPCG(seed, 0)))
				}
			})
		})
	}
}

// A round's sync fails, the log syncs its own file instead, and the process is killed. The page cache still shows the
// copy. If the next process wrote it, a power cut could tear the record and take the copy too.
func TestRedoReplaySkipsTheCopiesOfAFailedRound(t *testing.T) {
	for seed := range uint64(30) {
		withRedo(t, func(t *testing.T, r *redoRun) {
			r.putAll(2, 40)
			r.inject(func(op vfs.Op) error {
				if op.Kind == vfs.OpSync && strings.Contains(op.Name, "redo") {
					return unsynced.ErrUnwritten
				}
				return nil
			})
			require.NoError(t, r.put(0, 2000))
			redoCrash{r.mem, r.acked}.requireRecoversTwice(t, rand.New(rand.NewPCG(seed, 0)))
		})
	}
}

// Each operation of a replay fails once. Either that start or the next one restores everything.
func TestRedoReplayErrorWalk(t *testing.T) {
	crashed := crashWithCopies(t)
	for _, fault := range []error{unsynced.ErrUnwritten, syscall.EIO, syscall.ENOSPC} {
		walkOperations(t, 1, func(t *testing.T, at int64) int64 {
			var operations atomic.Int64
			c := crashed.clone()
			o := newRedoOwner(vfs.Inject(c.disk, func(vfs.Op) error {
				if operations.Add(1) == at {
					return fault
				}
				return nil
			}))
			_ = o.start()
			require.Empty(t, o.lost)
			c.requireRecovers(t, noFault)
			return operations.Load()
		})
	}
}

// A bit flips in each byte of the redo log. The damage is reported, unless it looks like a torn last round.
func TestRedoBitFlips(t *testing.T) {
	crashed := crashWithCopies(t)
	reported := 0
	for _, name := range filesBelow(crashed.disk, "d/redo") {
		content, err := vfs.ReadFile(crashed.disk, name, 1<<20)
		require.NoError(t, err)
		for at := 0; at < len(content); at += redoStride(1, 5) {
			c := crashed.clone()
			flipByteOf(t, c.disk, name, at)
			switch lost := c.replay(t, noFault); {
			case len(lost) > 0:
				require.Equal(t, []string{""}, lost)
				reported++
			case len(content)-at <= 104: // the last round's record
				require.LessOrEqual(t, c.missing(t), 1)
			default:
				require.Zero(t, c.missing(t), "%s at %d", name, at)
			}
		}
	}
	require.Greater(t, reported, 100)
}

func flipByteOf(t *testing.T, disk vfs.FS, name string, at int) {
	content, err := vfs.ReadFile(disk, name, 1<<20)
	require.NoError(t, err)
	content[at] ^= 1 << (at % 8)
	require.NoError(t, vfs.WriteFile(disk, name, content))
}

// The logs append, roll and truncate on goroutines of their own. With odd seeds, syncs fail too.
func TestRedoRandomCrashes(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-23", "0-5") {
		synctest.Test(t, func(t *testing.T) { redoRandomCrashes(t, seed) })
	}
}

func redoRandomCrashes(t *testing.T, seed uint64) {
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(seed, 0))
	draw := func(n int) int {
		mu.Lock()
		defer mu.Unlock()
		return rng.IntN(n)
	}
	mem := vfs.NewMemNames(redoModels[seed%3])
	o := newRedoOwner(vfs.Inject(mem, func(op vfs.Op) error {
		if op.Kind != vfs.OpSync {
			return nil
		}
		time.Sleep(time.Duration(draw(40)) * time.Millisecond) // virtual
		if seed%2 == 1 && strings.HasSuffix(op.Name, segSuffix) && draw(100) == 0 {
			return unsynced.ErrUnwritten
		}
		return nil
	}))
	o.cfg.Always = seed%4 < 2
	o.cfg.EraseAfter = func() time.Duration { return time.Second }
	require.NoError(t, o.start())
	defer o.stop()

	var stop atomic.Bool
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop.Store(true)
	for i := range o.logs {
		writers.Go(func() {
			for !stop.Load() {
				_ = o.put(i, 8+draw(300))
				if which := draw(60); which < len(redoChanges) {
					o.change(i, which)
				}
			}
		})
	}

	needed := 0
	crashes := rand.New(rand.NewPCG(seed, 1))
	for n := 0; n < 40 || needed == 0; n++ {
		require.Less(t, n, 1000, "no crash needed the redo log")
		time.Sleep(time.Duration(draw(400)) * time.Millisecond) // virtual
		c := o.crash(mem, crashes)
		needed += c.missing(t)
		c.requireRecovers(t, noFault)
	}
}

// Any record of a redo log is decoded without a panic, stays below the owner's directory, and can be encoded again.
func FuzzRedoRecord(f *testing.F) {
	first := appendRedoCopy(nil, "topics/a/log", segmentRef{1, 7}, 64, 32)
	f.Add(first)
	f.Add(appendRedoCopy(bytes.Clone(first), "topics/a/log", segmentRef{1, 7}, 96, 24))
	f.Add(appendRedoCopy(nil, "../a", segmentRef{1, 7}, 64, 32))
	f.Add(first[:20])
	f.Fuzz(func(t *testing.T, payload []byte) {
		decoded := redoCopies{}
		if err := decoded.add(Record{Payload: payload}); err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
		}
		var encoded []byte
		for name, copies := range decoded {
			require.True(t, filepath.IsLocal(name))
			for seg, runs := range copies {
				for _, run := range runs {
					encoded = appendRedoCopy(encoded, name, seg, run.off, len(run.data))
					copy(encoded[len(encoded)-len(run.data):], run.data)
				}
			}
		}
		require.LessOrEqual(t, len(encoded), len(payload))
		again := redoCopies{}
		require.NoError(t, again.add(Record{Payload: encoded}))
		require.Equal(t, decoded, again)
	})
}

func TestRedoRecordFormat(t *testing.T) {
	const golden = "\x03a/b" + "\x02" + "\x01\x02\x03\x04\x05\x06\x07\x08" + "\x80\x01" + "\x03tea"
	decoded := redoCopies{}
	require.NoError(t, decoded.add(Record{Payload: []byte(golden)}))
	require.Equal(t, redoCopies{"a/b": {{2, 0x0102030405060708}: {{128, []byte("tea")}}}}, decoded)
}
