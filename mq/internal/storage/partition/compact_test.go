package partition

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

func free(int) error { return nil }

// keyed makes a batch of records, each with a key and a value; a nil value is a
// tombstone, an empty key none.
func keyed(s batch.Spec, c batch.Codec, records ...[2]string) []byte {
	var b batch.Builder
	for i, r := range records {
		key, value := []byte(r[0]), []byte(r[1])
		if r[0] == "" {
			key = nil
		}
		if r[1] == "" {
			value = nil
		}
		if err := b.Append(int64(1000+i), key, value, nil); err != nil {
			panic(err)
		}
	}
	out, err := b.BuildCompressed(s, c, func(dst, src []byte) ([]byte, error) { return codec.Compress(dst, src, c, 0) })
	if err != nil {
		panic(err)
	}
	return bytes.Clone(out)
}

// entry is a record of a log that is to be compacted.
type entry struct {
	offset     int64
	key, value string
}

// entries reads the records from an offset on.
func (p *Partition) entries(t *testing.T, from int64) (out []entry, empty int) {
	b, err := p.Read(nil, from, math.MaxInt32, math.MaxInt64)
	require.NoError(t, err)
	for rest := b; len(rest) > 0; {
		h, one, after, err := batch.Cut(rest)
		require.NoError(t, err)
		require.NoError(t, h.VerifyCRC(one))
		rest = after
		if h.Count == 0 {
			empty++
		}
		_, err = codec.EachRecord(one, from, func(offset int64, key, value []byte) {
			out = append(out, entry{offset, string(key), string(value)})
		})
		require.NoError(t, err)
	}
	return out, empty
}

func compacting(c *Config) {
	c.Settings = Settings{SegmentBytes: 1 << 10, Compacts: true, Compaction: Compaction{DirtyRatio: 0.5, DeleteRetention: 1000}}
}

// compactingBy is compacting, for odd seeds with space for only a few keys in a run.
func compactingBy(seed uint64) func(*Config) {
	return func(c *Config) {
		compacting(c)
		c.Settings.Compaction.keysMax, c.Settings.Compaction.recordsMax = int(seed%2*6), seed%4/2*12
	}
}

// The first append after a start writes the meta file, whose content a compaction reads. The race detector checks that.
func TestCompactionRacesWithTheFirstAppend(t *testing.T) {
	fsys := vfs.NewMem()
	for round := range 20 {
		b := newBench(t, fsys, compacting).lead(1)
		compacted := make(chan error)
		go func() {
			_, err := b.Compactor.Compact(0, 0, free)
			compacted <- err
		}()

		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"key", "value"}))
		require.NoError(t, <-compacted)
		require.EqualValues(t, round+1, b.LEO())
		require.NoError(t, b.Close())
	}
}

func TestCompact(t *testing.T) {
	b := newBench(t, vfs.NewMem(), compacting).lead(1)
	for i := range 40 {
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", fmt.Sprint(i)}, [2]string{fmt.Sprint("k", i%10), "x"}))
	}
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", ""}))
	require.NoError(t, b.Flush())

	removed, err := b.Compactor.Compact(0, 10, free)
	require.NoError(t, err)
	require.Zero(t, removed, "no full segment is below the high watermark")

	require.NoError(t, b.store.log.Load().Roll())
	b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"b", "last"}))
	require.NoError(t, b.Flush())
	removed, err = b.Compactor.Compact(5000, b.LEO(), free)
	require.NoError(t, err)
	require.Equal(t, 70, removed)
	got, empty := b.entries(t, 0)
	require.Equal(t, 1, empty, "the first batch says where the epoch begins")
	want := []entry{}
	for i := range int64(10) {
		want = append(want, entry{61 + 2*i, fmt.Sprint("k", i), "x"})
	}
	want = append(want, entry{80, "a", ""}, entry{81, "b", "last"})
	require.Equal(t, want, got)

	removed, err = b.Compactor.Compact(5999, b.LEO(), free)
	require.NoError(t, err)
	require.Zero(t, removed, "tombstones stay for the sake of readers")
	require.Zero(t, b.Erased())
	removed, err = b.Compactor.Compact(6000, b.LEO(), free)
	require.NoError(t, err)
	require.Equal(t, 1, removed)
	require.EqualValues(t, 81, b.Erased())
	b.reopen()
	require.EqualValues(t, 81, b.Erased())
	got, _ = b.entries(t, 0)
	require.Equal(t, slices.DeleteFunc(want, func(e entry) bool { return e.key == "a" }), got)
	_, end := b.EndOffsetFor(1)
	require.EqualValues(t, 82, end)
}

// A compaction that is told to end, or whose partition is closed, leaves all as it was.
func TestCompactionEnds(t *testing.T) {
	b := newBench(t, vfs.NewMem(), compacting).lead(1)
	for range 40 {
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", "some value"}))
	}
	require.NoError(t, b.Flush())
	before := b.all()
	enough := errors.New("enough")
	left := 50
	_, err := b.Compactor.Compact(0, b.LEO(), func(int) error {
		left--
		if left == 0 {
			return enough
		}
		return nil
	})
	require.ErrorIs(t, err, enough)
	require.Equal(t, before, b.all())
	closed := make(chan error, 1)
	_, err = b.Compactor.Compact(0, b.LEO(), func(int) error {
		left++
		if left == 50 {
			go func() { closed <- b.Close() }()
		}
		if left >= 50 {
			for !b.store.isClosed() { // Close makes the compaction give up before it waits for it
				select {
				case err := <-closed:
					closed <- err
				default:
				}
			}
		}
		return nil
	})
	require.ErrorIs(t, err, ErrClosed)
	require.NoError(t, <-closed)
	b.open()
	require.Equal(t, before, b.all())
}

// A compaction for which the disk has no space changes nothing, and the partition goes on.
func TestCompactionOnAFullDisk(t *testing.T) {
	full := false
	b := newBench(t, vfs.Inject(vfs.NewMem(), func(op vfs.Op) error {
		if full && op.Kind == vfs.OpCreate {
			return syscall.ENOSPC
		}
		return nil
	}), compacting).lead(1)
	for range 40 {
		b.add(1, keyed(batch.NewSpec(), batch.None, [2]string{"a", "some value"}))
	}
	require.NoError(t, b.Flush())
	before := b.all()
	full = true
	_, err := b.Compactor.Compact(0, b.LEO(), free)
	require.ErrorIs(t, err, syscall.ENOSPC)
	full = false
	require.NoError(t, b.Err())
	require.Equal(t, before, b.all())
	removed, err := b.Compactor.Compact(0, b.LEO(), free)
	require.NoError(t, err)
	require.Positive(t, removed)
}

// A replica that is made the leader while it copies another's log does not have its own followers begin anew.
func TestElectedWhileCopying(t *testing.T) {
	for _, written := range []bool{false, true} {
		b := newBench(t, vfs.NewMem(), compacting).follow(1)
		require.NoError(t, b.TruncateFullyAndStartAt(1, 0, 100, nil))
		end := int64(0)
		if written {
			_, err := b.AppendAsFollower(1, placed(0, 1, 20))
			require.NoError(t, err)
			end = 20
		}
		require.EqualValues(t, 100, b.Erased())
		b.lead(2)
		require.Equal(t, end, b.Erased())
		b.add(2, keyed(batch.NewSpec(), batch.None, [2]string{"a", "b"}))
		b.reopen()
		require.Equal(t, end, b.Erased())
	}
}

// compactedHistory plays random operations on a leader's compacted log and on a follower's copy. Its model has every
// record that was appended and not truncated.
type compactedHistory struct {
	*bench
	t        *testing.T
	rng      *rand.Rand
	mem      *vfs.Mem
	follower *bench
	now      int64
	away     int64 // until then the follower copies nothing
	epoch    int32
	hw       int64
	model    []entry         // by offset
	starts   map[int32]int64 // of epochs with records
	passed   map[int64]int64 // when a tombstone had been through a compaction, by offset
	seq      map[int64]int32
	sent     map[int64][]sentBatch
	marks    map[string]int
}

// Whatever happens to a compacted log, each key keeps its last value, and tombstones stay as long as they must. Epochs
// and producers stay those of the uncompacted log, also on a replica that copies it.
//
// One history again: go test ./mq/internal/storage/partition -run TestCompactionHistories -seeds N
func TestCompactionHistories(t *testing.T) {
	marks := map[string]int{}
	seeds := sim.Seeds(t, "1-40", "1-15")
	for _, seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := &compactedHistory{
				t: t, rng: rand.New(rand.NewPCG(seed, 2)), mem: vfs.NewMem(), marks: marks, starts: map[int32]int64{}, passed: map[int64]int64{},
				seq: map[int64]int32{}, sent: map[int64][]sentBatch{},
			}
			h.bench, h.follower = newBench(t, h.mem, compactingBy(seed)), newBench(t, vfs.NewMem(), compactingBy(seed/2))
			h.lead(0)
			for range 100 {
				h.step()
			}
		})
	}
	if len(seeds) >= 20 && !t.Failed() {
		for _, m := range []string{"removed", "erased", "empty batch", "crash", "truncated", "started over", "caught up", "duplicate"} {
			require.Positive(t, marks[m], "no history saw: %s", m)
		}
	}
}

func (h *compactedHistory) step() {
	h.now += h.rng.Int64N(250)
	switch k := h.rng.IntN(30); {
	case k < 12:
		h.append()
	case k < 17:
		h.compact()
	case k < 18:
		h.truncate()
	case k < 20:
		h.crash()
	case k < 21:
		h.reopen()
		h.lead(h.epoch)
	case k < 23:
		h.duplicate()
	default:
		h.copy()
	}
	h.check()
}

func (h *compactedHistory) append() {
	if h.rng.IntN(4) == 0 {
		h.epoch++
		h.lead(h.epoch)
	}
	for range 1 + h.rng.IntN(8) {
		records := make([][2]string, 1+h.rng.IntN(3))
		for i := range records {
			records[i] = [2]string{fmt.Sprint("key", h.rng.IntN(12)), fmt.Sprint("value ", len(h.model)+i)}
			if h.rng.IntN(4) == 0 {
				records[i][1] = ""
			}
		}
		s := batch.NewSpec()
		id := h.rng.Int64N(4)
		if id > 0 {
			s.ProducerID, s.ProducerEpoch, s.BaseSequence = id, 0, h.seq[id]
		}
		res := h.add(h.epoch, keyed(s, []batch.Codec{batch.None, batch.LZ4}[h.rng.IntN(2)], records...))
		require.False(h.t, res.Duplicate)
		if id > 0 {
			h.sent[id] = append(h.sent[id], sentBatch{h.seq[id], len(records), res.BaseOffset})
			h.seq[id] += int32(len(records))
		}
		if _, ok := h.starts[h.epoch]; !ok {
			h.starts[h.epoch] = res.BaseOffset
		}
		for i, r := range records {
			h.model = append(h.model, entry{res.BaseOffset + int64(i), r[0], r[1]})
		}
	}
	require.NoError(h.t, h.Flush())
	h.hw += h.rng.Int64N(h.LEO() - h.hw + 1)
}

func (h *compactedHistory) compact() {
	erased := h.Erased()
	removed, err := h.Compactor.Compact(h.now, h.hw, free)
	require.NoError(h.t, err)
	if removed > 0 {
		h.marks["removed"]++
	}
	if h.Erased() > erased {
		h.marks["erased"]++
	}
	for _, e := range h.model {
		if _, ok := h.passed[e.offset]; !ok && e.value == "" && e.offset < h.store.meta.compactedBelow {
			h.passed[e.offset] = h.now
		}
	}
	if h.rng.IntN(2) == 0 {
		_, err := h.follower.Compactor.Compact(h.now, min(h.hw, h.follower.LEO()), free)
		require.NoError(h.t, err)
	}
}

// truncate cuts what was not committed, as a follower, and leads again.
func (h *compactedHistory) truncate() {
	h.epoch++
	h.follow(h.epoch)
	leo, err := h.TruncateTo(h.epoch, h.hw+h.rng.Int64N(h.LEO()-h.hw+1))
	require.NoError(h.t, err)
	h.model = slices.DeleteFunc(h.model, func(e entry) bool { return e.offset >= leo })
	h.hw = min(h.hw, leo)
	for e, start := range h.starts {
		if start >= leo {
			delete(h.starts, e)
		}
	}
	clear(h.seq)
	clear(h.sent)
	for id, p := range h.state().producers {
		for _, w := range p.window[:p.batchCount] {
			h.sent[id] = append(h.sent[id], sentBatch{w.First, int(w.Last-w.First) + 1, w.Base})
			h.seq[id] = w.Last + 1
		}
	}
	if h.follower.LEO() > leo { // it has what was not committed, too
		require.NoError(h.t, h.follower.Follow(h.epoch))
		_, err := h.follower.TruncateTo(h.epoch, leo)
		require.NoError(h.t, err)
	}
	h.epoch++
	h.lead(h.epoch)
	h.marks["truncated"]++
}

// crash simulates a loss of power after a sync, and sometimes deletes the checkpoints too.
func (h *compactedHistory) crash() {
	h.mem = h.mem.CrashClone(h.rng)
	h.Abort()
	if h.rng.IntN(2) == 0 {
		for _, name := range []string{stateFile, oldStateFile} {
			require.NoError(h.t, removeFile(h.mem, h.store.dir.path(name)))
		}
	}
	end := h.LEO()
	h.bench.crash(h.mem)
	require.Equal(h.t, end, h.LEO())
	h.lead(h.epoch)
	h.marks["crash"]++
}

func (h *compactedHistory) duplicate() {
	id := 1 + h.rng.Int64N(3)
	sent := h.sent[id]
	if sent = sent[max(0, len(sent)-windowLen):]; len(sent) == 0 {
		return
	}
	s := sent[h.rng.IntN(len(sent))]
	spec := batch.NewSpec()
	spec.ProducerID, spec.ProducerEpoch, spec.BaseSequence = id, 0, s.seq
	res := h.add(h.epoch, keyed(spec, batch.None, slices.Repeat([][2]string{{"again"}}, s.n)...))
	require.True(h.t, res.Duplicate)
	require.Equal(h.t, s.offset, res.BaseOffset)
	h.marks["duplicate"]++
}

// copy has the follower fetch a little, or all there is.
func (h *compactedHistory) copy() {
	f := h.follower
	if h.now < h.away {
		return
	}
	if h.rng.IntN(4) == 0 {
		h.away = h.now + h.rng.Int64N(3000)
	}
	if f.epoch < h.epoch {
		f.follow(h.epoch)
	}
	for range 1 + h.rng.IntN(6) {
		if erased := h.Erased(); erased > f.LEO() && erased > f.Erased() {
			if f.LEO() > 0 {
				h.marks["started over"]++
			}
			require.NoError(h.t, f.TruncateFullyAndStartAt(h.epoch, h.LogStart(), erased, nil))
		}
		records, err := h.Read(nil, f.LEO(), 300, math.MaxInt64)
		require.NoError(h.t, err)
		_, err = f.AppendAsFollower(h.epoch, records)
		require.NoError(h.t, err)
	}
	require.NoError(h.t, f.Flush())
}

// values returns each key's last value among the records before end.
func values(records []entry, end int64) map[string]entry {
	m := map[string]entry{}
	for _, e := range records {
		if e.offset < end {
			m[e.key] = e
			if e.value == "" {
				delete(m, e.key)
			}
		}
	}
	return m
}

func (h *compactedHistory) check() {
	got, empty := h.entries(h.t, h.LogStart())
	if empty > 0 {
		h.marks["empty batch"]++
	}
	require.Equal(h.t, values(h.model, math.MaxInt64), values(got, math.MaxInt64))
	there := map[int64]entry{}
	for _, e := range got {
		there[e.offset] = e
	}
	last := map[string]entry{}
	for _, e := range h.model {
		if g, ok := there[e.offset]; ok {
			require.Equal(h.t, e, g)
		}
		last[e.key] = e
	}
	for _, e := range last {
		if _, ok := there[e.offset]; !ok {
			require.Empty(h.t, e.value)
			require.Less(h.t, e.offset, h.Erased())
			passed, ok := h.passed[e.offset]
			require.True(h.t, ok && h.now >= passed+h.cfg.Settings.Compaction.DeleteRetention, "tombstone at %d went too early", e.offset)
		}
	}
	for epoch, start := range h.starts {
		at, ok := h.EpochStart(epoch)
		require.True(h.t, ok && at == start, "epoch %d begins at %d, not at %d, %v", epoch, start, at, ok)
	}
	f := h.follower
	if f.LEO() != h.LEO() {
		return
	}
	h.marks["caught up"]++
	got, _ = f.entries(h.t, f.LogStart())
	require.Equal(h.t, values(h.model, math.MaxInt64), values(got, math.MaxInt64), "the follower")
	for epoch, start := range h.starts {
		at, _ := f.EpochStart(epoch)
		require.Equal(h.t, start, at, "epoch %d of the follower", epoch)
	}
	for id, p := range h.state().producers {
		q := f.state().producers[id]
		require.Equal(h.t, p.batchCount, q.batchCount, "producer %d of the follower", id)
		for i := range p.batchCount {
			p, q := p.window[i], q.window[i]
			p.Timestamp, q.Timestamp = 0, 0 // the latest record may be gone
			require.Equal(h.t, p, q, "producer %d of the follower", id)
		}
	}
}
