package classicgroup

import (
	"cmp"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
)

// An offset that is committed in a transaction is pending from its record to the transaction's marker. The record and
// the marker are reported independently, in either order, yet the result must equal a replay of the log. So only log
// positions count: a marker settles the pending offsets before it, and is remembered while writes that may precede it
// are in flight.
//
// Two kinds of offset meet here. A pending or committed offset is a consumer's position in a topic. recordOffset and
// marker.offset are log positions in this partition of __consumer_offsets.

// pendingOffset is an offset in an open transaction. Its record is in the log, and counts from the commit marker on.
type pendingOffset struct {
	producer int64
	committed
}

// txn is a producer's state in this partition. Its next transaction starts only after EndTxn has reported the last.
type txn struct {
	// pending lists where the open transaction has offsets. It may include some that a tombstone has removed.
	pending []groupPartition
	// writes counts the writes in flight. While there are any, markers keeps the reported markers by offset, because a
	// write may turn out to precede them.
	writes  int
	markers []marker
}

// marker ends a transaction.
type marker struct {
	offset int64
	commit bool
}

// CommitTxn is Commit within a transaction (KIP-98, KIP-447): the offsets become visible at the commit marker. guard
// lets the log refuse the write if the transaction has ended since its coordinator confirmed it.
func (g *Groups) CommitTxn(now int64, token fsm.Token, producer int64, producerEpoch int16, guard uint64, c Commit) {
	g.commit(now, token, c, &fsm.Txn{Producer: producer, Epoch: producerEpoch, Guard: guard})
}

// EndTxn applies a replicated marker. It may be reported twice, or before earlier writes: only log order counts.
func (g *Groups) EndTxn(now int64, producer int64, markerOffset int64, commit bool) {
	g.now = now
	g.endTxn(producer, marker{markerOffset, commit})
}

// LoadTxn implements fsm.Transactional.
func (g *Groups) LoadTxn(offset, producer int64, key, value []byte) error {
	g.loadedEnd = offset + 1
	k, err := ParseKey(key)
	if err != nil {
		return err
	}
	if !k.IsOffset || value == nil {
		return errors.New("group: a record of a transaction that commits no offset")
	}
	o, err := ParseOffsetValue(value)
	if err != nil {
		return err
	}
	g.addPending(producer, groupPartition{k.Group, k.TopicPartition}, committed{o, offset})
	return nil
}

// LoadMarker implements fsm.Transactional.
func (g *Groups) LoadMarker(offset, producer int64, commit bool) {
	g.endTxn(producer, marker{offset, commit})
}

// txn returns a producer's state.
func (g *Groups) txn(producer int64) *txn {
	t := g.txns[producer]
	if t == nil {
		t = &txn{}
		g.txns[producer] = t
	}
	return t
}

// forgetTxnIfIdle drops a producer that has nothing in progress.
func (g *Groups) forgetTxnIfIdle(producer int64, t *txn) {
	if t.writes == 0 {
		t.markers = nil
		if len(t.pending) == 0 {
			delete(g.txns, producer)
		}
	}
}

// addPending applies a transactional offset whose record is in the log. It is pending unless a later marker was
// reported.
func (g *Groups) addPending(producer int64, k groupPartition, c committed) {
	t := g.txn(producer)
	e := g.findOrAdd(k.group)
	for _, m := range t.markers {
		if m.offset > c.recordOffset {
			if m.commit {
				e.offsets.Set(k.TopicPartition, c.Offset, c.recordOffset)
			}
			return
		}
	}

	if p := e.pendingOf(k.TopicPartition, producer); p != nil {
		p.committed = c
		return
	}

	if e.txnOffsets == nil {
		e.txnOffsets = map[TopicPartition][]pendingOffset{}
	}
	e.txnOffsets[k.TopicPartition] = append(e.txnOffsets[k.TopicPartition], pendingOffset{producer, c})
	t.pending = append(t.pending, k)
}

// endTxn commits or drops the producer's pending offsets that precede a marker.
func (g *Groups) endTxn(producer int64, m marker) {
	t := g.txns[producer]
	if t == nil {
		return
	}
	if t.writes > 0 {
		i, known := slices.BinarySearchFunc(t.markers, m.offset, func(m marker, at int64) int { return cmp.Compare(m.offset, at) })
		if !known {
			t.markers = slices.Insert(t.markers, i, m)
		}
	}

	stillPending := t.pending[:0]
	for _, k := range t.pending {
		e := g.byName[k.group]
		if e == nil {
			continue
		}
		e.applyMarker(k.TopicPartition, producer, m)
		if e.pendingOf(k.TopicPartition, producer) != nil {
			stillPending = append(stillPending, k)
		}
	}
	t.pending = stillPending
	g.forgetTxnIfIdle(producer, t)
}

// applyMarker commits or drops a producer's pending offset in one partition. An offset whose record follows the marker
// belongs to the next transaction, and stays pending.
func (e *entry) applyMarker(tp TopicPartition, producer int64, m marker) {
	p := e.pendingOf(tp, producer)
	if p == nil || p.recordOffset > m.offset {
		return
	}
	if m.commit {
		e.offsets.Set(tp, p.Offset, p.recordOffset)
	}
	e.removePending(tp, func(p *pendingOffset) bool { return p.producer == producer })
}

// pendingOf returns a producer's pending offset in a partition, or nil.
func (e *entry) pendingOf(tp TopicPartition, producer int64) *pendingOffset {
	i := slices.IndexFunc(e.txnOffsets[tp], func(p pendingOffset) bool { return p.producer == producer })
	if i < 0 {
		return nil
	}
	return &e.txnOffsets[tp][i]
}

// removePending removes the pending offsets of a partition for which done returns true.
func (e *entry) removePending(tp TopicPartition, done func(p *pendingOffset) bool) {
	left := slices.DeleteFunc(e.txnOffsets[tp], func(p pendingOffset) bool { return done(&p) })
	if len(left) > 0 {
		e.txnOffsets[tp] = left
	} else {
		delete(e.txnOffsets, tp)
	}
}

// erase removes a partition's offsets, pending ones too, that precede a tombstone at offset at.
func (e *entry) erase(tp TopicPartition, at int64) {
	e.offsets.Delete(tp, at)
	e.removePending(tp, func(p *pendingOffset) bool { return p.recordOffset < at })
}
