package partition

import (
	"encoding/binary"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// txns are the transactions in the log: a function of its batches, as the rest of
// the state is. Committed ones are forgotten when their marker is replicated.
type txns struct {
	open    []int64      // first offsets, ascending
	ended   []endedTxn   // by marker; those whose marker may not be replicated yet
	aborted []abortedTxn // by marker
}

// endedTxn is a transaction, or several neighbours as if all had ended with the last.
type endedTxn struct {
	first, marker int64
	n             int // how many
}

// abortedTxn is an entry of the index of aborted transactions.
type abortedTxn struct {
	batch.AbortedTxn
	marker int64
	// stable is where the first transaction began that was open after this one: none
	// that ended later has records below.
	stable int64
}

// endedSame bounds txns.ended while nobody asks for the last stable offset: so many of
// its elements stand for one transaction each, as many before them for two, and so on.
// What has ended last, and is the least likely to be replicated, is known exactly.
const endedSame = 32

// begin notes a transaction that begins at the log end.
func (t *txns) begin(first int64) { t.open = append(t.open, first) }

// end notes the marker at an offset of the producer's transaction that began at first.
func (t *txns) end(producer, first, marker int64, how batch.ControlType) {
	if i, ok := slices.BinarySearch(t.open, first); ok {
		t.open = slices.Delete(t.open, i, i+1)
	}
	t.ended = thin(append(t.ended, endedTxn{first, marker, 1}))
	if how != batch.Abort {
		return
	}
	stable := marker + 1
	if len(t.open) > 0 {
		stable = t.open[0]
	}
	t.aborted = append(t.aborted, abortedTxn{batch.AbortedTxn{Producer: producer, First: first}, marker, stable})
}

// thin joins neighbours where there are more than endedSame that stand for as many.
func thin(all []endedTxn) []endedTxn {
	for end := len(all); end > endedSame; {
		i := end - 1
		for i > 0 && all[i-1].n == all[i].n {
			i--
		}
		if end-i <= endedSame {
			break
		}
		all[i+1] = endedTxn{min(all[i].first, all[i+1].first), all[i+1].marker, 2 * all[i].n}
		all = slices.Delete(all, i, i+1)
		end = i + 1
	}
	return all
}

// replicated forgets what ended below the high watermark hw.
func (t *txns) replicated(hw int64) {
	t.ended = slices.Delete(t.ended, 0, t.endedBelow(hw))
}

// endedBelow is how many of ended have their marker below hw.
func (t *txns) endedBelow(hw int64) int {
	return sort.Search(len(t.ended), func(i int) bool { return t.ended[i].marker >= hw })
}

// lastStable is Partition.LastStable for a log without a start.
func (t *txns) lastStable(hw int64) int64 {
	for _, e := range t.ended[t.endedBelow(hw):] {
		hw = min(hw, e.first)
	}
	if len(t.open) > 0 {
		hw = min(hw, t.open[0])
	}
	return hw
}

// from returns the place of the first aborted transaction that ends at an offset or later.
func (t *txns) from(offset int64) int {
	return sort.Search(len(t.aborted), func(i int) bool { return t.aborted[i].marker >= offset })
}

// raiseStart forgets the aborted transactions that end below start.
func (t *txns) raiseStart(start int64) (forgot bool) {
	i := t.from(start)
	t.aborted = slices.Delete(t.aborted, 0, i)
	return i > 0
}

// LastStable is the last stable offset where the high watermark is hw: no
// transaction below it is open, or ended by a marker at or above hw.
func (p *Partition) LastStable(hw int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.hw = max(p.mu.hw, hw)
	return max(p.mu.st.txns.lastStable(hw), min(hw, p.logStart.Load()))
}

// HasTransactions reports whether the log has an aborted transaction, or a producer
// that has used transactions and is still remembered.
func (p *Partition) HasTransactions() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, producer := range p.mu.st.producers {
		if producer.txnStart >= 0 || producer.marker >= 0 {
			return true
		}
	}
	return len(p.mu.st.txns.aborted) > 0
}

// Aborted appends the aborted transactions with records in [from, to), in the order
// in which they were aborted.
func (p *Partition) Aborted(dst []batch.AbortedTxn, from, to int64) []batch.AbortedTxn {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := &p.mu.st.txns
	for _, a := range t.aborted[t.from(from):] {
		if a.First < to {
			dst = append(dst, a.AbortedTxn)
		}
		if a.stable >= to {
			break
		}
	}
	return dst
}

// ReadCommitted is Read for a reader that is to pass over the records of aborted
// transactions: those with records in what was read are appended to aborted. upTo is
// at most the last stable offset.
func (p *Partition) ReadCommitted(dst []byte, aborted []batch.AbortedTxn, from int64, maxBytes int, upTo int64) ([]byte, []batch.AbortedTxn, error) {
	for range readTries {
		before := p.forgetting()
		out, err := p.Read(dst, from, maxBytes, upTo)
		if err != nil || len(out) == len(dst) {
			return out, aborted, err
		}
		found := p.Aborted(aborted, from, batch.End(out[len(dst):]))
		if p.forgetting() == before { // else what was read may be of transactions that are forgotten with their records
			return out, found, nil
		}
	}
	return dst, aborted, nil
}

// forgetting changes whenever aborted transactions have been forgotten.
func (p *Partition) forgetting() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.forgot
}

// sawMarkers says that there is something that a checkpoint of format 2 has no place for.
func (s *state) sawMarkers() bool {
	if len(s.txns.ended)+len(s.txns.aborted) > 0 {
		return true
	}
	for _, p := range s.producers {
		if p.marker >= 0 {
			return true
		}
	}
	return false
}

// encodeTxns appends what a checkpoint of format 3 has after one of format 2. Open
// transactions are told by their producers. ids are those of the producers, in order.
func (s *state) encodeTxns(b []byte, ids []int64) []byte {
	for _, id := range ids {
		b = binary.AppendVarint(b, s.producers[id].marker)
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
func (f *fields) txns(s *state, ids []int64) {
	for _, id := range ids {
		s.producers[id].marker = f.int()
	}
	for range f.count(2) {
		s.txns.ended = append(s.txns.ended, endedTxn{f.int(), f.int(), 1})
	}
	for range f.count(4) {
		s.txns.aborted = append(s.txns.aborted, abortedTxn{batch.AbortedTxn{Producer: f.int(), First: f.int()}, f.int(), f.int()})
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
