package partition

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// own appends a record as a coordinator does, within a producer's transaction unless that is 0.
func (b *bench) own(epoch int32, producer int64, key, value string) Appended {
	b.tb.Helper()
	s, guard := batch.NewSpec(), uint64(0)
	if producer > 0 {
		s.ProducerID, s.ProducerEpoch, s.Attributes = producer, 0, batch.Transactional
		guard = b.Txns.Guard(producer, 0)
	}
	in, err := b.InspectOwn(keyed(s, batch.None, [2]string{key, value}), 0)
	require.NoError(b.tb, err)
	res, err := b.AppendAsLeader(epoch, in.Guarded(guard), 0)
	require.NoError(b.tb, err)
	return res
}

// committed reads the log as clients do that want committed records only.
func (b *bench) committed() (out []entry) {
	b.tb.Helper()
	log, aborted, err := b.Reader.ReadCommitted(nil, nil, b.LogStart(), math.MaxInt32, b.Txns.LastStable(b.LEO()))
	require.NoError(b.tb, err)
	slices.SortFunc(aborted, func(a, b batch.AbortedTxn) int { return cmp.Compare(a.First, b.First) })
	passing := map[int64]bool{}
	_, err = codec.EachBatch(log, 0, func(h *batch.Header, one []byte) error {
		for len(aborted) > 0 && aborted[0].First <= h.LastOffset() {
			passing[aborted[0].Producer] = true
			aborted = aborted[1:]
		}
		if m, err := batch.ParseMarker(*h, one); err == nil && m.Type == batch.Abort {
			delete(passing, h.ProducerID)
		}
		if h.IsTransactional() && passing[h.ProducerID] {
			return nil
		}
		return codec.Records(h, one, 0, func(offset int64, key, value []byte) {
			out = append(out, entry{offset, string(key), string(value)})
		})
	})
	require.NoError(b.tb, err)
	return out
}

// markers counts those in the log.
func (b *bench) markers() (n int) {
	_, err := codec.EachBatch(b.all(), 0, func(h *batch.Header, _ []byte) error {
		if h.IsControl() {
			n++
		}
		return nil
	})
	require.NoError(b.tb, err)
	return n
}

// An aborted record supersedes nothing, and is removed. Its marker stays for as long as a tombstone would, and a
// producer's last marker stays for good.
func TestCompactionOfTransactions(t *testing.T) {
	b := newBench(t, vfs.NewMem(), compacting).lead(1)
	b.own(1, 0, "a", "1")
	for i := range 20 {
		b.own(1, 7, "a", fmt.Sprint("not ", i))
		b.end(1, 7, 0, batch.Abort)
	}
	b.own(1, 8, "b", "2")
	b.end(1, 8, 0, batch.Commit)
	for range 2 {
		b.own(1, 8, "c", "3")
		b.end(1, 8, 0, batch.Commit)
	}
	compact := func(now int64) {
		require.NoError(t, b.store.log.Load().Roll())
		b.own(1, 0, "last", fmt.Sprint(now))
		require.NoError(t, b.Flush())
		_, err := b.Compactor.Compact(now, b.LEO(), free)
		require.NoError(t, err)
	}
	compact(0)
	got, _ := b.entries(t, 0)
	require.Equal(t, []entry{{0, "a", "1"}, {41, "b", "2"}, {45, "c", "3"}, {47, "last", "0"}}, got)
	require.Equal(t, 23, b.markers())
	b.cfg.Settings.Compaction.DirtyRatio = 0
	b.Configure(b.cfg.Settings)
	compact(999)
	require.Equal(t, 23, b.markers(), "delete.retention.ms is not over")
	compact(2000)
	require.Equal(t, 3, b.markers(), "of b, of c, and the last of producer 7")
	require.Len(t, b.Txns.Aborted(nil, 0, b.LEO()), 1)
	for range 2 {
		got, _ = b.entries(t, 0)
		require.Equal(t, got, b.committed())
		b.reopen()
	}
}

// txnHistory plays random operations on a log that is compacted and has transactions, and on a follower's.
type txnHistory struct {
	*bench
	t        *testing.T
	rng      *rand.Rand
	follower *bench
	now      int64
	open     map[int64][]entry // records of transactions that have not ended
	counts   []entry
	marks    map[string]int
}

// After any compactions, a consumer of committed records finds each key's last committed value, also on a replica. No
// transaction is left open.
func TestCompactionsWithTransactions(t *testing.T) {
	marks := map[string]int{}
	for seed := range uint64(60) {
		h := &txnHistory{t: t, rng: rand.New(rand.NewPCG(seed, 3)), open: map[int64][]entry{}, marks: marks}
		h.bench, h.follower = newBench(t, vfs.NewMem(), compactingBy(seed)), newBench(t, vfs.NewMem(), compactingBy(seed/2))
		h.lead(1)
		h.follower.follow(1)
		for range 150 {
			h.step()
			require.False(t, t.Failed(), "seed %d", seed)
		}
	}
	for _, m := range []string{"aborted", "markers gone", "restarted", "copied", "started over"} {
		require.Positive(t, marks[m], "no history saw: %s", m)
	}
}

func (h *txnHistory) step() {
	h.now += h.rng.Int64N(300)
	producer := h.rng.Int64N(4)
	switch k := h.rng.IntN(20); {
	case k < 9:
		e := entry{key: fmt.Sprint("key", h.rng.IntN(8)), value: fmt.Sprint("value ", h.LEO())}
		if producer == 0 && h.rng.IntN(4) == 0 {
			e.value = ""
		}
		e.offset = h.own(1, producer, e.key, e.value).BaseOffset
		if producer > 0 {
			h.open[producer] = append(h.open[producer], e)
		} else {
			h.counts = append(h.counts, e)
		}
	case k < 13:
		if producer > 0 {
			how := batch.ControlType(h.rng.IntN(2))
			h.end(1, producer, 0, how)
			if how == batch.Commit {
				h.counts = append(h.counts, h.open[producer]...)
			} else if len(h.open[producer]) > 0 {
				h.marks["aborted"]++
			}
			delete(h.open, producer)
		}
	case k < 16:
		b := h.bench
		if h.rng.IntN(3) == 0 {
			b = h.follower
		}
		require.NoError(h.t, b.Flush())
		before := b.markers()
		_, err := b.Compactor.Compact(h.now, b.LEO(), free)
		require.NoError(h.t, err)
		if b.markers() < before {
			h.marks["markers gone"]++
		}
	case k < 17:
		h.restart()
	default:
		h.copy()
	}
	h.check(h.bench)
	if h.follower.LEO() == h.LEO() {
		h.marks["copied"]++
		h.check(h.follower)
	}
}

// restart reopens the log, sometimes without its checkpoints.
func (h *txnHistory) restart() {
	require.NoError(h.t, h.Flush())
	h.Abort()
	for _, name := range []string{stateFile, oldStateFile}[:h.rng.IntN(3)] {
		require.NoError(h.t, removeFile(h.fs, h.store.dir.path(name)))
	}
	h.bench.open()
	h.lead(1)
	h.marks["restarted"]++
}

// copy has the follower fetch some of the log.
func (h *txnHistory) copy() {
	f := h.follower
	for range 1 + h.rng.IntN(20) {
		if erased := h.Erased(); erased > f.LEO() && erased > f.Erased() {
			require.NoError(h.t, f.TruncateFullyAndStartAt(1, h.LogStart(), erased, nil))
			h.marks["started over"]++
		}
		records, err := h.Read(nil, f.LEO(), 300, math.MaxInt64)
		require.NoError(h.t, err)
		_, err = f.AppendAsFollower(1, records)
		require.NoError(h.t, err)
	}
}

func (h *txnHistory) check(b *bench) {
	stable := b.LEO()
	for _, open := range h.open {
		stable = min(stable, open[0].offset)
	}
	require.Equal(h.t, stable, b.Txns.LastStable(b.LEO()))
	want := map[string]entry{}
	for _, e := range h.counts {
		if e.offset < stable && e.offset >= want[e.key].offset {
			want[e.key] = e
		}
	}
	for key, e := range want {
		if e.value == "" {
			delete(want, key)
		}
	}
	require.Equal(h.t, want, values(b.committed(), stable))
}
