package partition

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// inTxn makes a transactional batch.
func inTxn(id int64, epoch int16, seq int32, n int) []byte {
	s := batch.NewSpec()
	s.ProducerID, s.ProducerEpoch, s.BaseSequence, s.Attributes = id, epoch, seq, batch.Transactional
	return build(s, n, 10, 1000, batch.None)
}

// produceTxn appends a transactional batch as a broker does whose coordinator confirms everything.
func (b *bench) produceTxn(epoch int32, id int64, producerEpoch int16, seq int32, n int) (Appended, error) {
	guard := b.Txns.GuardSequence(id, producerEpoch, seq)
	return b.guarded(epoch, guard, inTxn(id, producerEpoch, seq, n))
}

func (b *bench) guarded(epoch int32, guard uint64, records []byte) (Appended, error) {
	in, err := b.Inspect(records, 0, nil)
	if err != nil {
		return Appended{}, err
	}
	return b.AppendAsLeader(epoch, in.Guarded(guard), 0)
}

func (b *bench) end(epoch int32, id int64, producerEpoch int16, how batch.ControlType) Appended {
	b.tb.Helper()
	res, err := b.AppendMarker(epoch, id, producerEpoch, batch.Marker{Type: how, CoordinatorEpoch: 1, Timestamp: 1000}, false)
	require.NoError(b.tb, err)
	return res
}

// sameTxns compares transactions. Those that began below first, whose segments were freed, may differ, as long as their
// remaining records are stable or aborted.
func (b *bench) sameTxns(want, got *txns, first int64) {
	b.tb.Helper()
	if first == 0 {
		require.Equal(b.tb, append([]int64{}, want.open...), append([]int64{}, got.open...))
		require.Equal(b.tb, append([]abortedTxn{}, want.aborted...), append([]abortedTxn{}, got.aborted...))
		return
	}
	for _, w := range want.aborted {
		i := slices.IndexFunc(got.aborted, func(g abortedTxn) bool { return g.marker == w.marker })
		require.GreaterOrEqual(b.tb, i, 0)
		require.Equal(b.tb, w.Producer, got.aborted[i].Producer)
		if w.First != got.aborted[i].First {
			require.Less(b.tb, got.aborted[i].First, first)
		}
	}
	for _, g := range got.aborted {
		if !slices.ContainsFunc(want.aborted, func(w abortedTxn) bool { return w.marker == g.marker }) {
			require.Less(b.tb, g.First, first)
		}
	}
}

// seenTxn is a transaction as a scan of the whole log finds it.
type seenTxn struct {
	batch.AbortedTxn
	marker  int64 // MaxInt64 if there is none
	aborted bool
}

func seenTxns(tb testing.TB, log []byte) []seenTxn {
	var all []seenTxn
	open := map[int64]int{}
	for rest := log; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		require.NoError(tb, err)
		i, ok := open[h.ProducerID]
		rest = after
		switch {
		case h.IsControl() && ok:
			m, err := batch.ParseMarker(h, b)
			require.NoError(tb, err)
			all[i].marker, all[i].aborted = h.BaseOffset, m.Type == batch.Abort
			delete(open, h.ProducerID)
		case h.IsTransactional() && !h.IsControl() && !ok:
			open[h.ProducerID] = len(all)
			all = append(all, seenTxn{batch.AbortedTxn{Producer: h.ProducerID, First: h.BaseOffset}, math.MaxInt64, false})
		}
	}
	return all
}

// checkTxns compares what the partition says of transactions with the log.
func (h *history) checkTxns(log []byte) {
	h.t.Helper()
	all := seenTxns(h.t, log)
	end := h.LEO()
	h.hw = min(h.hw, end)
	h.hw += h.rng.Int64N(end - h.hw + 1)
	h.hw = max(h.hw, h.LogStart())
	want := h.hw
	for _, x := range all {
		if x.marker >= h.hw {
			want = min(want, x.First)
		}
	}
	want = max(want, h.LogStart())
	got := h.Txns.LastStable(h.hw)
	first := end // of what is there to read
	if len(log) > 0 {
		head, err := batch.ParseHeader(log)
		require.NoError(h.t, err)
		first = head.BaseOffset
	}
	if first == 0 {
		require.Equal(h.t, want, got, "high watermark %d", h.hw)
	} else { // what began in segments that are gone may still be open
		require.LessOrEqual(h.t, got, want)
		require.GreaterOrEqual(h.t, got, h.LogStart())
	}
	if got < h.hw {
		h.marks["unstable"]++
	}
	from := h.LogStart() + h.rng.Int64N(end-h.LogStart()+1)
	to := from + h.rng.Int64N(end-from+1)
	aborted := h.Txns.Aborted(nil, from, to)
	for _, x := range all {
		if x.aborted && x.marker >= from && x.First < to {
			require.True(h.t, slices.ContainsFunc(aborted, func(a batch.AbortedTxn) bool {
				return a == x.AbortedTxn || (a.Producer == x.Producer && a.First < first)
			}), "%v is missing from %d to %d: %v", x, from, to, aborted)
			h.marks["aborted"]++
		} else if first == 0 {
			require.NotContains(h.t, aborted, x.AbortedTxn)
		}
	}
}

// appendTxns continues, begins and ends some transactions.
func (h *history) appendTxns() {
	h.now++
	h.lead(h.now)
	for range 1 + h.rng.IntN(6) {
		id := 11 + h.rng.Int64N(3)
		q := Producer{ID: id, LastSequence: -1, TxnStart: -1}
		for _, p := range h.Txns.Producers() {
			if p.ID == id {
				q = p
			}
		}
		before := h.LEO()
		if q.TxnStart >= 0 && h.rng.IntN(2) == 0 {
			epoch, strict := q.Epoch, h.rng.IntN(2) == 0
			if strict {
				epoch++
			}
			m := batch.Marker{Type: batch.ControlType(h.rng.IntN(2)), CoordinatorEpoch: 1, Timestamp: 1000}
			_, err := h.AppendMarker(h.now, id, epoch, m, strict)
			require.NoError(h.t, err)
		} else {
			_, err := h.produceTxn(h.now, id, q.Epoch, q.LastSequence+1, 1+h.rng.IntN(3))
			require.NoError(h.t, err)
		}
		records, err := h.Read(nil, before, math.MaxInt32, math.MaxInt64)
		require.NoError(h.t, err)
		h.grow(records)
	}
}

func TestGuards(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	refused := func(guard uint64, records []byte, want error) {
		t.Helper()
		end := b.LEO()
		_, err := b.guarded(b.epoch, guard, records)
		require.ErrorIs(t, err, want)
		require.Equal(t, end, b.LEO())
	}
	refused(0, inTxn(5, 0, 0, 1), ErrTxnState)
	guard := b.Txns.Guard(5, 0)
	require.NotZero(t, guard)
	require.Equal(t, guard, b.Txns.Guard(5, 0), "both batches are of the same transaction")
	refused(guard+1, inTxn(5, 0, 0, 1), ErrTxnState)
	refused(guard, inTxn(6, 0, 0, 1), ErrTxnState)
	refused(guard, inTxn(5, 1, 0, 1), ErrTxnState)
	_, err := b.guarded(0, guard, inTxn(5, 0, 0, 1))
	require.NoError(t, err)
	require.Zero(t, b.Txns.Guard(5, 0), "it is open")
	_, err = b.guarded(0, 0, inTxn(5, 0, 1, 1))
	require.NoError(t, err)
	refused(0, idempotent(5, 0, 2, 1), ErrTxnState) // amid its transaction
	b.end(0, 5, 0, batch.Commit)

	// K18: the Produce comes when the transaction has been aborted.
	refused(0, inTxn(5, 0, 2, 1), ErrTxnState)
	refused(guard, inTxn(5, 0, 2, 1), ErrTxnState)
	guard = b.Txns.Guard(5, 0)
	b.end(0, 5, 0, batch.Abort)
	refused(guard, inTxn(5, 0, 2, 1), ErrTxnState)
	// A newer producer epoch has taken a guard.
	guard = b.Txns.Guard(5, 0)
	newer := b.Txns.Guard(5, 1)
	refused(guard, inTxn(5, 0, 2, 1), ErrTxnState)
	refused(b.Txns.Guard(5, 0), inTxn(5, 0, 2, 1), ErrTxnState)
	_, err = b.guarded(0, newer, inTxn(5, 1, 0, 1))
	require.NoError(t, err)
	b.end(0, 5, 1, batch.Abort)
	// The producer has an epoch for each transaction, and the marker of the previous one arrives late.
	_, err = b.produceTxn(0, 6, 0, 0, 1)
	require.NoError(t, err)
	guard = b.Txns.Guard(6, 1)
	require.NotZero(t, guard, "what is open is of the epoch before")
	refused(0, inTxn(6, 1, 0, 1), ErrTxnState)
	_, err = b.AppendMarker(0, 6, 1, batch.Marker{Type: batch.Abort}, true)
	require.NoError(t, err)
	_, err = b.guarded(0, guard, inTxn(6, 1, 0, 1))
	require.NoError(t, err)
	// Another leader epoch.
	guard = b.Txns.Guard(5, 1)
	b.lead(0)
	require.Equal(t, guard, b.Txns.Guard(5, 1))
	b.lead(1)
	refused(guard, inTxn(5, 1, 1, 1), ErrTxnState)
	// A guard that is never used expires.
	guard = b.Txns.Guard(5, 1)
	b.expireIn(0)
	b.expireIn(2 * hour)
	refused(guard, inTxn(5, 1, 1, 1), ErrTxnState)
}

// An unknown producer's second batch is refused if the coordinator has not responded for its first.
func TestGuardedSequences(t *testing.T) {
	for _, first := range []int32{0, 7, math.MaxInt32} {
		second := batch.AddSequence(first, 1)
		b := newBench(t, vfs.NewMem(), nil).lead(0)
		b.Txns.GuardSequence(5, 0, second)
		b.Txns.GuardSequence(5, 0, first)
		_, err := b.produceTxn(0, 5, 0, second, 1)
		require.ErrorIs(t, err, ErrOutOfOrderSequence)
		_, err = b.produceTxn(0, 5, 0, first, 1)
		require.NoError(t, err)
		_, err = b.produceTxn(0, 5, 0, second, 1)
		require.NoError(t, err)
		// A batch that is repeated after its transaction has ended does not hold up the next transaction.
		b.end(0, 5, 0, batch.Commit)
		b.Txns.GuardSequence(5, 0, first)
		_, err = b.produceTxn(0, 5, 0, batch.AddSequence(first, 2), 1)
		require.NoError(t, err)
	}
}

func TestAppendMarker(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	mark := func(epoch int16, coordinator int32, strict bool) (Appended, error) {
		return b.AppendMarker(0, 5, epoch, batch.Marker{Type: batch.Abort, CoordinatorEpoch: coordinator, Timestamp: 9}, strict)
	}
	begin := func(epoch int16, seq int32) {
		t.Helper()
		_, err := b.produceTxn(0, 5, epoch, seq, 2)
		require.NoError(t, err)
	}
	begin(3, 0)
	_, err := mark(2, 1, false)
	require.ErrorIs(t, err, ErrInvalidProducerEpoch)
	_, err = mark(3, 1, true)
	require.ErrorIs(t, err, ErrInvalidProducerEpoch, "its transaction ends with epoch 4")
	res, err := mark(3, 1, false)
	require.NoError(t, err)
	require.Equal(t, Appended{BaseOffset: 2, NextOffset: 3, LogAppendTime: -1}, res)
	begin(3, 2) // an old producer goes on in its epoch
	// K17: a coordinator that was replaced.
	_, err = mark(3, 0, false)
	require.ErrorIs(t, err, ErrCoordinatorFenced)
	res, err = mark(4, 1, true)
	require.NoError(t, err)
	require.EqualValues(t, 5, res.BaseOffset)
	// The response to the marker was lost.
	res, err = mark(4, 1, true)
	require.NoError(t, err)
	require.Equal(t, Appended{BaseOffset: 5, NextOffset: 6, LogAppendTime: -1, Duplicate: true}, res)
	require.EqualValues(t, 6, b.LEO())
	// K19: the next transaction has begun.
	begin(4, 0)
	_, err = mark(4, 1, true)
	require.ErrorIs(t, err, ErrInvalidProducerEpoch)
	b.expireIn(2 * hour)
	require.Len(t, b.Txns.Producers(), 1, "its transaction is open")
	require.EqualValues(t, 6, b.Txns.LastStable(8))
	_, err = b.AppendMarker(0, 5, 5, batch.Marker{Type: 7}, true)
	require.ErrorIs(t, err, ErrInvalidRecord)
	_, err = b.AppendMarker(1, 5, 5, batch.Marker{}, true)
	require.ErrorIs(t, err, ErrFencedEpoch)
	_, err = mark(5, 2, true)
	require.NoError(t, err)
	require.EqualValues(t, 9, b.Txns.LastStable(9))
	b.sameAsReplay()
	before := b.state().encode()
	b.reopen()
	require.Equal(t, before, b.state().encode())
	b.lead(0)
	b.expireIn(2 * hour)
	require.Empty(t, b.Txns.Producers())
	_, err = mark(1, 0, true)
	require.NoError(t, err, "nothing is known of it")
}

// TestOwnBatches: offsets that a group commits with a transaction have no sequence.
func TestOwnBatches(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	records := inTxn(5, 2, batch.NoSequence, 1)
	_, err := b.Inspect(records, 0, nil)
	require.ErrorIs(t, err, ErrInvalidRecord)
	_, err = b.InspectOwn(idempotent(5, 2, batch.NoSequence, 1), 0)
	require.ErrorIs(t, err, ErrInvalidRecord)
	in, err := b.InspectOwn(records, 0)
	require.NoError(t, err)
	_, err = b.AppendAsLeader(0, in, 0)
	require.ErrorIs(t, err, ErrTxnState)
	guard := b.Txns.Guard(5, 2)
	for range 3 {
		_, err = b.AppendAsLeader(0, in.Guarded(guard), 0)
		require.NoError(t, err)
	}
	res, err := b.AppendMarker(0, 5, 3, batch.Marker{Type: batch.Commit}, true)
	require.NoError(t, err)
	require.EqualValues(t, 3, res.BaseOffset)
	_, err = b.AppendAsLeader(0, in.Guarded(b.Txns.Guard(5, 2)), 0)
	require.ErrorIs(t, err, ErrInvalidProducerEpoch)
	b.sameAsReplay()
}

// Transactions may end faster than they are replicated, or while nobody calls LastStable. They take bounded memory, and
// none becomes stable too early.
func TestLastStableBehind(t *testing.T) {
	const all = 100_000
	var x txns
	for i := range int64(all) {
		x.begin(2 * i)
		x.end(1, 2*i, 2*i+1, batch.Commit)
	}
	require.Less(t, len(x.ended), 12*endedPerSize)
	require.Empty(t, x.aborted)
	last := int64(0)
	for hw := int64(0); hw <= 2*all; hw++ {
		got, behind := x.lastStable(hw), 2*all-hw
		require.GreaterOrEqual(t, got, last)
		require.LessOrEqual(t, got, hw/2*2)
		require.GreaterOrEqual(t, got, hw/2*2-behind/8, "readers do not wait for much that is replicated later")
		last = got
		if behind < 2*endedPerSize {
			require.Equal(t, hw/2*2, got)
		}
	}
}

// The aborted transactions that ReadCommitted lists match the batches that it returns, even if records are deleted
// meanwhile.
func TestReadCommitted(t *testing.T) {
	b := newBench(t, vfs.NewMem(), nil).lead(0)
	for id := range int64(4) { // 0-1, 2-3, 4-5, 6-7
		_, err := b.produceTxn(0, id, 0, 0, 2)
		require.NoError(t, err)
	}
	b.end(0, 3, 0, batch.Abort)
	b.end(0, 1, 0, batch.Commit)
	b.end(0, 0, 0, batch.Abort)
	require.EqualValues(t, 4, b.Txns.LastStable(b.LEO()))
	read := func(from int64, max int, upTo int64) []batch.AbortedTxn {
		t.Helper()
		_, aborted, err := b.Reader.ReadCommitted(nil, nil, from, max, upTo)
		require.NoError(t, err)
		return aborted
	}
	require.Equal(t, []batch.AbortedTxn{{Producer: 0, First: 0}}, read(0, 1<<20, 4))
	require.Equal(t, []batch.AbortedTxn{{Producer: 0, First: 0}}, read(3, 1, 4))
	require.Empty(t, read(4, 1<<20, 4))
	b.end(0, 2, 0, batch.Abort)
	require.Equal(t, []batch.AbortedTxn{{Producer: 3, First: 6}, {Producer: 0, First: 0}, {Producer: 2, First: 4}}, read(0, 1<<20, b.LEO()))
	require.Equal(t, []batch.AbortedTxn{{Producer: 0, First: 0}}, read(0, 1, b.LEO()), "one batch is read")
	require.Equal(t, []batch.AbortedTxn{{Producer: 2, First: 4}}, read(11, 1<<20, b.LEO()))
	require.NoError(t, b.Retention.DeleteRecordsBefore(9))
	require.Equal(t, []batch.AbortedTxn{{Producer: 0, First: 0}, {Producer: 2, First: 4}}, read(9, 1<<20, b.LEO()))
	b.sameAsReplay()
}
