package txnsim

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// txnTruth is what is known for sure about a transaction.
type txnTruth struct {
	n               int
	client          *client
	endRequested    bool // its producer has asked for its end
	commitRequested bool // it has asked to commit, so that all of it is acknowledged
	endConfirmed    bool // it knows that it got what it asked for
	sent            int
	consumedOffset  int64          // the offset that it takes from its group, which it raises by one; -1: none
	seen            map[string]int // how often readers of committed records were given each of its records
}

// hotKeys are keys of which the last value counts; all others are there once.
const hotKeys = 5

// batch makes the next batch for a partition.
func (t *txnTruth) batch(w *world, to int32) (*batch.Builder, int32) {
	b := &batch.Builder{}
	add := func(key, kind string) {
		value := fmt.Sprintf("%d %s %d/%d %s", t.n, kind, to, t.sent, strings.Repeat("x", 60))
		w.must(b.Append(w.now(), []byte(key), []byte(value), nil))
	}
	for range 1 + w.rng.IntN(2) {
		t.sent++
		add(fmt.Sprintf("%d/%d", t.n, t.sent), "once")
	}
	if w.rng.IntN(2) == 0 {
		add(fmt.Sprint("hot", w.rng.IntN(hotKeys)), "hot")
	}
	return b, int32(b.Count())
}

// reader reads the committed records of a partition from its leader.
type reader struct {
	w      *world
	offset int64
	stable int64
	last   map[string]string // the values of the hot keys
	values map[string]bool   // the others
}

// committed yields the records that count of what a fetch returned, as clients find them.
func committed(log []byte, aborted []batch.AbortedTxn, from int64, yield func(offset int64, key, value string)) error {
	slices.SortFunc(aborted, func(a, b batch.AbortedTxn) int { return cmp.Compare(a.First, b.First) })
	passing := map[int64]bool{}
	_, err := codec.EachBatch(log, from, func(h *batch.Header, b []byte) error {
		for len(aborted) > 0 && aborted[0].First <= h.LastOffset() {
			passing[aborted[0].Producer] = true
			aborted = aborted[1:]
		}
		if h.IsControl() {
			m, err := batch.ParseMarker(*h, b)
			if m.Type == batch.Abort {
				delete(passing, h.ProducerID)
			}
			return err
		}
		if h.IsTransactional() && passing[h.ProducerID] {
			return nil
		}
		return codec.Records(h, b, from, func(offset int64, key, value []byte) { yield(offset, string(key), string(value)) })
	})
	return err
}

// read reads on.
func (r *reader) read(log *partition.Partition, hw int64, bytesMax int) {
	stable := log.Txns.LastStable(hw)
	if stable < r.stable {
		r.w.failf("P13: the last stable offset is %d after %d", stable, r.stable)
	}
	r.stable = stable
	if r.last == nil {
		r.last, r.values = map[string]string{}, map[string]bool{}
	}
	b, aborted, err := log.Reader.ReadCommitted(nil, nil, r.offset, bytesMax, stable)
	r.w.must(err)
	r.w.must(committed(b, aborted, r.offset, func(offset int64, key, value string) {
		if offset >= stable {
			r.w.failf("K20: a reader was given offset %d, the last stable one is %d", offset, stable)
		}
		var n int
		if _, err := fmt.Sscan(value, &n); err != nil {
			r.w.failf("a reader was given %q", value)
			return
		}
		if t := r.w.txns[n]; !t.commitRequested {
			r.w.failf("a reader was given %q at %d, of a transaction that nobody has committed", value, offset)
		}
		if strings.HasPrefix(key, "hot") {
			r.last[key] = value
		} else if r.values[value] {
			r.w.failf("a reader was given %q twice", value)
		} else {
			r.values[value] = true
		}
	}))
	if len(b) > 0 {
		r.offset = batch.End(b)
	}
}

// final checks a world in which everything has ended: no transaction is open or torn, and both replicas tell the same
// as the readers were told, whatever has been compacted.
func (w *world) final() {
	for _, p := range w.parts {
		if p.hw != p.leader().LEO() || p.leader().Txns.LastStable(p.hw) != p.hw {
			w.failf("a transaction is left open: %v", p)
			return
		}
	}
	for _, p := range w.dataPartitions() {
		p.reader.read(p.leader(), p.hw, math.MaxInt32)
		for i, l := range p.logs {
			again := reader{w: w}
			again.read(l, p.hw, math.MaxInt32)
			if !maps.Equal(again.last, p.reader.last) || !maps.Equal(again.values, p.reader.values) {
				w.failf("partition %d: replica %d has other committed records than readers were given: %d and %d, %v and %v", p.n, i,
					len(again.values), len(p.reader.values), again.last, p.reader.last)
			}
		}
		for value := range p.reader.values {
			var n int
			if _, err := fmt.Sscan(value, &n); err == nil {
				w.txns[n].seen[value]++
			}
		}
	}
	for _, t := range w.txns {
		switch got := len(t.seen); {
		case t.commitRequested && t.endConfirmed && got != t.sent:
			w.failf("transaction %d was committed, and %d of its %d records count", t.n, got, t.sent)
		case got != 0 && got != t.sent:
			w.failf("transaction %d is torn: %d of its %d records count", t.n, got, t.sent)
		}
	}
}

// sameProducers checks replicas whose logs end at the same offset: whatever was truncated, compacted or replayed on one
// of them, both know the same of every producer.
func (p *part) sameProducers() {
	var known [2][]partition.Producer
	for i, l := range p.logs {
		known[i] = l.Txns.Producers()
		for j := range known[i] {
			known[i][j].LastTimestamp = 0 // that of a batch changes with the records that it loses
		}
		slices.SortFunc(known[i], func(a, b partition.Producer) int { return cmp.Compare(a.ID, b.ID) })
	}
	if !slices.Equal(known[0], known[1]) {
		p.w.failf("K22: the replicas of partition %d differ in their producers: %v and %v", p.n, known[0], known[1])
	}
}
