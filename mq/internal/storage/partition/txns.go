package partition

import (
	"encoding/binary"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A consumer of committed records must stop before the first transaction whose outcome may still change, and must skip
// aborted records. Invariant: the last stable offset may be too low, but never too high. A transaction passes through
// these stages:
//
//  1. It is open from its first batch on.
//  2. Its marker ends it, but a truncation may still remove that marker.
//  3. Once the marker is below the high watermark, a committed transaction is forgotten. An aborted one stays in the
//     index until its marker leaves the log.

// txns tracks the transactions of a log. Like the rest of the state, it follows from the batches.
type txns struct {
	open    []int64      // first offsets, ascending
	ended   []endedTxn   // sorted by marker offset; those whose marker may not be replicated yet
	aborted []abortedTxn // sorted by marker offset
}

// endedTxn is a transaction, or several consecutive ones that count as if all had ended with the last marker.
type endedTxn struct {
	first, marker int64
	size          int // how many transactions
}

// abortedTxn is an entry of the index of aborted transactions.
type abortedTxn struct {
	batch.AbortedTxn
	marker int64
	// stable is the last stable offset right after this marker. No transaction that ended later has records below it.
	stable int64
}

// endedPerSize bounds txns.ended while nobody asks for the last stable offset. The newest endedPerSize entries hold one
// transaction each, the endedPerSize before them two each, and so on. So the newest transactions, which are the least
// likely to be replicated, are known exactly.
const endedPerSize = 32

// begin notes a transaction that begins at the log end.
func (t *txns) begin(first int64) { t.open = append(t.open, first) }

// end records that a marker has ended the producer's transaction that began at first.
func (t *txns) end(producer, first, marker int64, how batch.ControlType) {
	if i, ok := slices.BinarySearch(t.open, first); ok {
		t.open = slices.Delete(t.open, i, i+1)
	}
	t.ended = mergeOldest(append(t.ended, endedTxn{first, marker, 1}))
	if how != batch.Abort {
		return
	}

	stable := marker + 1
	if len(t.open) > 0 {
		stable = t.open[0]
	}
	t.aborted = append(t.aborted, abortedTxn{batch.AbortedTxn{Producer: producer, First: first}, marker, stable})
}

// mergeOldest merges the two oldest entries of a size wherever more than endedPerSize entries have that size. Like a
// carry in a binary counter, a merge may overfill the next size. Merging can only lower the last stable offset.
func mergeOldest(all []endedTxn) []endedTxn {
	for end := len(all); end > endedPerSize; {
		size := all[end-1].size
		oldest := end - 1 // all[oldest:end] will be the entries of that size
		for oldest > 0 && all[oldest-1].size == size {
			oldest--
		}
		if end-oldest <= endedPerSize {
			break
		}
		a, b := all[oldest], all[oldest+1]
		all[oldest] = endedTxn{first: min(a.first, b.first), marker: b.marker, size: 2 * size}
		all = slices.Delete(all, oldest+1, oldest+2)
		end = oldest + 1 // the merged entry is the newest of the next size
	}
	return all
}

// replicated forgets the ended transactions whose markers are below the high watermark hw.
func (t *txns) replicated(hw int64) {
	t.ended = slices.Delete(t.ended, 0, t.endedBelow(hw))
}

// endedBelow is how many of ended have their marker below hw.
func (t *txns) endedBelow(hw int64) int {
	return sort.Search(len(t.ended), func(i int) bool { return t.ended[i].marker >= hw })
}

// lastStable is like Transactions.LastStable, but ignores the log start.
func (t *txns) lastStable(hw int64) int64 {
	for _, e := range t.ended[t.endedBelow(hw):] {
		hw = min(hw, e.first)
	}
	if len(t.open) > 0 {
		hw = min(hw, t.open[0])
	}
	return hw
}

// abortedIndex returns the index of the first aborted transaction that ends at an offset or later.
func (t *txns) abortedIndex(offset int64) int {
	return sort.Search(len(t.aborted), func(i int) bool { return t.aborted[i].marker >= offset })
}

// forgetAborted forgets the aborted transactions whose markers are at these offsets, which must be sorted.
func (t *txns) forgetAborted(markers []int64) {
	t.aborted = slices.DeleteFunc(t.aborted, func(a abortedTxn) bool {
		_, found := slices.BinarySearch(markers, a.marker)
		return found
	})
}

// raiseStart forgets the aborted transactions that end below start.
func (t *txns) raiseStart(start int64) (forgot bool) {
	i := t.abortedIndex(start)
	t.aborted = slices.Delete(t.aborted, 0, i)
	return i > 0
}

// appendAborted appends the aborted transactions with records in [from, to), in the order of their markers.
func (t *txns) appendAborted(dst []batch.AbortedTxn, from, to int64) []batch.AbortedTxn {
	for _, a := range t.aborted[t.abortedIndex(from):] {
		if a.First < to {
			dst = append(dst, a.AbortedTxn)
		}
		if a.stable >= to { // no later transaction has records below to
			break
		}
	}
	return dst
}

// sawMarkers reports whether the state has markers, which need a checkpoint of format 3.
func (s *state) sawMarkers() bool {
	if len(s.txns.ended)+len(s.txns.aborted) > 0 {
		return true
	}
	for _, p := range s.producers {
		if p.markerOffset >= 0 {
			return true
		}
	}
	return false
}

// encodeTxns appends the part of a checkpoint that format 3 adds. Open transactions are stored with their producers.
// ids are the producers' ids in the file's order.
func (s *state) encodeTxns(b []byte, ids []int64) []byte {
	for _, id := range ids {
		b = binary.AppendVarint(b, s.producers[id].markerOffset)
	}
	b = binary.AppendUvarint(b, uint64(len(s.txns.ended)))
	for _, e := range s.txns.ended {
		b = binary.AppendVarint(b, e.first)
		b = binary.AppendVarint(b, e.marker)
	}
	b = binary.AppendUvarint(b, uint64(len(s.txns.aborted)))
	for _, a := range s.txns.aborted {
		for _, v := range []int64{a.Producer, a.First, a.marker, a.stable} {
			b = binary.AppendVarint(b, v)
		}
	}
	return b
}

// txns reads what encodeTxns wrote. ids are those of the producers, in the file's order.
//
// The argument of Count is the least number of bytes in an entry.
func (f *fieldReader) txns(s *state, ids []int64) {
	for _, id := range ids {
		s.producers[id].markerOffset = f.Varint()
	}
	for range f.Count(2) {
		s.txns.ended = append(s.txns.ended, endedTxn{f.Varint(), f.Varint(), 1})
	}
	for range f.Count(4) {
		s.txns.aborted = append(s.txns.aborted, abortedTxn{batch.AbortedTxn{Producer: f.Varint(), First: f.Varint()}, f.Varint(), f.Varint()})
	}
}

// findOpen takes the open transactions from their producers.
func (s *state) findOpen() {
	for _, p := range s.producers {
		if p.txnStart >= 0 {
			s.txns.open = append(s.txns.open, p.txnStart)
		}
	}
	slices.Sort(s.txns.open)
}
