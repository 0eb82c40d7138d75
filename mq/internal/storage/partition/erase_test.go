package partition

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/internal/testtools/unsynced"
	"github.com/vivarium-go/vivarium/mq/internal/core/leaderepoch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// eraseMeter is a budget that adds up what is reserved. meanwhile, unless nil, runs once before the copy is written.
type eraseMeter struct {
	reserved  int64
	meanwhile func() error
}

func (m *eraseMeter) Pace(int) error { return nil }

func (m *eraseMeter) Reserve(n int64) error {
	m.reserved += n
	if do := m.meanwhile; do != nil && n > 0 {
		m.meanwhile = nil
		return do()
	}
	return nil
}

// recycling hides that a file system is in memory, where logs keep no spare files.
type recycling struct{ vfs.FS }

func valueAt(offset int64) []byte { return fmt.Appendf(nil, "<value %d>", offset) }

// numbered returns a batch of n records whose values tell the offsets that they get from base on.
func numbered(s batch.Spec, base int64, n int) []byte {
	var b batch.Builder
	for i := range int64(n) {
		if err := b.Append(1000, []byte("k"), valueAt(base+i), nil); err != nil {
			panic(err)
		}
	}
	return bytes.Clone(b.Build(s))
}

// inFiles returns the offsets below end whose values are somewhere in the log's files.
func (b *bench) inFiles(end int64) (offsets []int64) {
	names, err := b.fs.ReadDir(b.store.dir.path(logDir))
	require.NoError(b.tb, err)
	var all []byte
	for _, name := range names {
		data, err := vfs.ReadFile(b.fs, b.store.dir.path(logDir+"/"+name), 1<<30)
		require.NoError(b.tb, err)
		all = append(all, data...)
	}
	for offset := range end {
		if bytes.Contains(all, valueAt(offset)) {
			offsets = append(offsets, offset)
		}
	}
	return offsets
}

// eraseAll erases all that is due, and demands that no value below the log start is left.
func (b *bench) eraseAll() {
	b.tb.Helper()
	left, err := b.Eraser.Erase(&eraseMeter{})
	require.NoError(b.tb, err)
	require.False(b.tb, left)
	require.Empty(b.tb, b.inFiles(b.LogStart()))
}

// observed is what clients and other replicas can learn of a log.
type observed struct {
	start, end, stable int64
	checksum           uint32
	records            []string
	aborted            []int64 // by producer
	epochs             leaderepoch.Cache
	producers          []string
}

func (b *bench) observe() observed {
	o := observed{start: b.LogStart(), end: b.LEO(), stable: b.Txns.LastStable(b.LEO()), epochs: slices.Clone(b.state().epochs)}
	var err error
	o.checksum, err = b.Reader.Checksum(o.start, o.end)
	require.NoError(b.tb, err)
	require.Equal(b.tb, o.start < o.end, o.checksum != 0)
	for rest := b.all(); len(rest) > 0; {
		h, one, after, err := batch.Cut(rest)
		require.NoError(b.tb, err)
		require.NoError(b.tb, h.VerifyCRC(one))
		section := batch.Section(one)
		if h.Codec() != batch.None {
			section, err = codec.Decompress(nil, section, h.Codec(), 0)
			require.NoError(b.tb, err)
		}
		for r := batch.NewReader(h, section); r.Next(); {
			if rec := r.Record(); rec.Offset >= o.start {
				o.records = append(o.records, fmt.Sprintf("%d %d %d %q", rec.Offset, rec.Timestamp, h.ProducerID, rec.Value))
			}
		}
		rest = after
	}
	for _, a := range b.Txns.Aborted(nil, o.start, o.end) {
		o.aborted = append(o.aborted, a.Producer)
	}
	for id, p := range b.state().producers {
		o.producers = append(o.producers, fmt.Sprint(id, p.epoch, p.window, p.txnStart >= 0, p.coordinatorEpoch, p.markerOffset))
	}
	slices.Sort(o.producers)
	return o
}

// mixedLog has three epochs, an idempotent producer, and transactions that are committed, aborted and open. It ends at
// offset 53 with a batch of three records.
func mixedLog(t *testing.T, disk vfs.FS, segmentBytes int64) *bench {
	b := newBench(t, recycling{disk}, func(c *Config) { c.Settings.SegmentBytes = segmentBytes })
	epoch, sequences := int32(0), map[int64]int32{}
	send := func(id int64, n int) {
		s := batch.NewSpec()
		if id > 0 {
			s.ProducerID, s.ProducerEpoch, s.BaseSequence = id, 0, sequences[id]
			sequences[id] += int32(n)
		}
		guard := uint64(0)
		if id > 1 {
			s.Attributes = batch.Transactional
			guard = b.Txns.GuardSequence(id, 0, s.BaseSequence)
		}
		_, err := b.guarded(epoch, guard, numbered(s, b.LEO(), n))
		require.NoError(t, err)
	}
	b.lead(epoch)
	send(2, 1)
	b.end(epoch, 2, 0, batch.Commit)
	for range 12 {
		send(1, 1)
		send(2, 1)
	}
	epoch++
	b.lead(epoch)
	for range 6 {
		send(3, 2)
		b.end(epoch, 3, 0, batch.Commit)
	}
	send(3, 3)
	epoch++
	b.lead(epoch)
	send(0, 2)
	b.end(epoch, 3, 0, batch.Abort)
	send(4, 3)
	require.EqualValues(t, 53, b.LEO())
	require.NoError(t, b.Flush())
	return b
}

// Wherever the log start is, the values below it go and nothing else changes, even if all checkpoints are lost.
func TestErase(t *testing.T) {
	for start := range int64(54) {
		disk := vfs.NewMem()
		b := mixedLog(t, disk, 1<<20)
		require.NoError(t, b.Retention.DeleteRecordsBefore(start))
		want := b.observe()
		b.eraseAll()
		require.Equal(t, want, b.observe(), start)
		b.reopen()
		b.eraseAll()
		require.Nil(t, b.store.log.Load(), "a log with nothing to erase stays closed")
		require.Equal(t, want, b.observe(), start)
		require.NoError(t, b.Checkpoints.files.dropAll())
		b.crash(recycling{disk.Clone()})
		require.Equal(t, want, b.observe(), start)
		require.EqualValues(t, 53, b.lead(3).add(3, plain(1, 1, 1)).BaseOffset)
	}
}

// Before each change that Erase makes to the disk, the process is killed or the power fails. Only the checkpoint knows
// the producers of the segments that were freed.
func TestEraseCrashes(t *testing.T) {
	for _, names := range []vfs.NameSync{vfs.NamesByDir, vfs.NamesByRename, vfs.NamesByFile} {
		for _, start := range []int64{31, 45, 51, 53} {
			disk, rng := vfs.NewMemNames(names), rand.New(rand.NewPCG(uint64(start), 1))
			var mu sync.Mutex
			var crashes []*vfs.Mem
			b := mixedLog(t, vfs.Inject(disk, func(op vfs.Op) error {
				mu.Lock()
				defer mu.Unlock()
				if crashes != nil && op.Changes() {
					crashes = append(crashes, disk.Clone(), disk.CrashClone(rng), disk.CrashClone(rng))
				}
				return nil
			}), 1500)
			require.NoError(t, b.Retention.DeleteRecordsBefore(start))
			want := b.observe()
			mu.Lock()
			crashes = []*vfs.Mem{}
			mu.Unlock()
			b.eraseAll()
			b.Abort()
			require.Greater(t, len(crashes), 30)
			for _, crashed := range crashes {
				b.crash(recycling{crashed})
				require.Equal(t, want, b.observe(), start)
				b.eraseAll()
				require.Equal(t, want, b.observe(), start)
			}
		}
	}
}

// Each disk operation of Erase fails once. It tries again, or the log fails and the next Open has everything.
func TestEraseErrorWalk(t *testing.T) {
	for _, fault := range []error{syscall.EIO, syscall.ENOSPC, unsynced.ErrUnwritten} {
		for at, reached := int64(1), true; reached; at++ {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem()
				var left atomic.Int64
				b := mixedLog(t, vfs.Inject(disk, func(op vfs.Op) error {
					if op.Kind != vfs.OpClose && left.Add(-1) == 0 {
						return fault
					}
					return nil
				}), 1500)
				require.NoError(t, b.Retention.DeleteRecordsBefore(51))
				want := b.observe()
				synctest.Wait()
				left.Store(at)
				_, _ = b.Eraser.Erase(&eraseMeter{})
				reached = left.Swap(0) <= 0
				if b.Err() != nil {
					b.crash(recycling{disk.Clone()})
				}
				b.eraseAll()
				require.Equal(t, want, b.observe(), at)
				b.crash(recycling{disk.CrashClone(rand.New(rand.NewPCG(1, 1)))})
				require.Equal(t, want, b.observe(), at)
			})
		}
	}
}

// The log changes while its first segment is being copied.
func TestEraseBesideChanges(t *testing.T) {
	for name, change := range map[string]func(b *bench) error{
		"append": func(b *bench) error {
			_, err := b.produce(2, plain(2, 1, 1), 0)
			return err
		},
		"truncation": func(b *bench) error {
			_, err := b.follow(3).TruncateTo(3, 47)
			return err
		},
		"reset": func(b *bench) error { return b.follow(3).TruncateFullyAndStartAt(3, 60, 0, nil) },
		"deletion": func(b *bench) error {
			_, err := b.produce(2, plain(2, 1, 1), 0)
			return errors.Join(err, b.Retention.DeleteRecordsBefore(54))
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk := vfs.NewMem()
			b := mixedLog(t, disk, 1<<20)
			require.NoError(t, b.Retention.DeleteRecordsBefore(30))
			var want observed
			_, err := b.Eraser.Erase(&eraseMeter{meanwhile: func() error {
				require.NoError(t, change(b))
				want = b.observe()
				return b.Flush()
			}})
			require.NoError(t, err)
			b.eraseAll()
			require.Equal(t, want, b.observe())
			b.crash(recycling{disk.CrashClone(rand.New(rand.NewPCG(1, 1)))})
			require.Equal(t, want, b.observe())
		})
	}
}

// A follower that copies the log gets a batch with records below the leader's log start.
func TestEraseCopiedBatch(t *testing.T) {
	for _, c := range []batch.Codec{batch.None, batch.Gzip} {
		discards := 0
		b := newBench(t, vfs.NewMem(), func(c *Config) { c.OnDiscard = func() { discards++ } }).follow(1)
		require.NoError(t, b.TruncateFullyAndStartAt(1, 12, 0, nil))
		_, err := b.Eraser.Erase(&eraseMeter{})
		require.NoError(t, err)
		s, before := batch.NewSpec(), discards
		s.BaseOffset, s.LeaderEpoch = 10, 1
		_, err = b.AppendAsFollower(1, build(s, 5, 200, 1000, c))
		require.NoError(t, err)
		require.Greater(t, discards, before)
		want := b.observe()
		b.eraseAll()
		require.Equal(t, want, b.observe())
		h, err := batch.ParseHeader(b.all())
		require.NoError(t, err)
		require.Equal(t, []any{int32(3), c}, []any{h.Count, h.Codec()})
	}
}

// A transaction that was open when the log was copied stays ended, although its marker is erased.
func TestEraseInheritedTransaction(t *testing.T) {
	disk := vfs.NewMem()
	b := newBench(t, disk, nil).follow(3)
	require.NoError(t, b.TruncateFullyAndStartAt(3, 53, 0, mixedLog(t, vfs.NewMem(), 1<<20).ProducersBelow(53)))
	b.lead(4).add(4, idempotent(9, 0, 0, 1))
	b.end(4, 2, 0, batch.Commit)
	b.end(4, 4, 0, batch.Commit)
	b.add(4, idempotent(9, 0, 1, 1))
	b.add(4, plain(1, 1, 1))
	b.ProducerExpiry.forgetProducers(56)
	require.NoError(t, b.Retention.DeleteRecordsBefore(57))
	b.eraseAll()
	require.NoError(t, b.Checkpoints.files.dropAll())
	b.crash(disk.Clone())
	require.EqualValues(t, 58, b.Txns.LastStable(58))
}

// Erase waits while the process runs, and not after a restart.
func TestEraseWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := mixedLog(t, vfs.NewMem(), 1<<20)
		b.cfg.Settings.DeleteDelay = 60_000
		b.Configure(b.cfg.Settings)
		waits := func(start int64) {
			require.NoError(t, b.Retention.DeleteRecordsBefore(start))
			left, err := b.Eraser.Erase(&eraseMeter{})
			require.NoError(t, err)
			require.True(t, left)
			require.NotEmpty(t, b.inFiles(start))
		}
		b.eraseAll()
		waits(10)
		testwait.Sleep(19 * time.Second)
		waits(20) // this does not delay the erasure of the first records
		testwait.Sleep(time.Second)
		b.eraseAll()
		waits(30)
		b.cfg.Settings.DeleteDelay = math.MaxInt64
		b.reopen()
		b.eraseAll()
	})
}

// A follower's log start follows its leader's retention, and lies within a segment. Each second the log gets a batch of
// 64 KiB and loses one.
func TestEraseOfABusyLogCopiesLittle(t *testing.T) {
	const batchBytes, kept = 64 << 10, 130
	for name, c := range map[string]struct{ segmentBytes, copiedMax int64 }{
		"segments go before the wait is over": {10 * batchBytes, 0},
		"a segment outlasts many waits":       {kept * batchBytes, 2 * kept * batchBytes},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t, vfs.NewMem(), func(cfg *Config) {
					cfg.Settings.SegmentBytes, cfg.Settings.DeleteDelay = c.segmentBytes, 30_000
					cfg.FS = recycling{cfg.FS}
				}).lead(1)
				meter, records := &eraseMeter{}, plain(1, batchBytes, 1)
				for i := range int64(2*kept - 10) {
					b.add(1, records)
					require.NoError(t, b.Retention.DeleteRecordsBefore(max(0, i-kept)))
					_, err := b.Eraser.Erase(meter)
					require.NoError(t, err)
					testwait.Sleep(time.Second)
				}
				require.LessOrEqual(t, meter.reserved, c.copiedMax)
				require.Less(t, b.Size(), int64((kept+13)*batchBytes))
			})
		})
	}
}

// A truncation falls back on an older checkpoint, in which a transaction is open whose marker has been erased.
func TestEraseBehindAnOldCheckpoint(t *testing.T) {
	b := mixedLog(t, vfs.NewMem(), 1<<20)
	b.add(2, idempotent(9, 0, 0, 1))
	require.NoError(t, b.Checkpoints.AdvanceRecoveryPoint())
	b.end(2, 2, 0, batch.Commit)
	b.end(2, 4, 0, batch.Commit)
	for i := range int32(3) {
		b.add(2, idempotent(9, 0, 1+i, 1))
	}
	b.ProducerExpiry.forgetProducers(56)
	require.NoError(t, b.Retention.DeleteRecordsBefore(57))
	b.eraseAll()
	_, err := b.follow(3).TruncateTo(3, 58)
	require.NoError(t, err)
	require.EqualValues(t, 58, b.Txns.LastStable(58))
}
