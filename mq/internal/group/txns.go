package group

import (
	"cmp"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
)

// pendingOffset is an offset that an open transaction commits. Its record is in the log, and counts from the marker that commits it.
type pendingOffset struct {
	producer int64
	committed
}

// txn is what a producer has to do with the groups of this partition. A transaction of it begins only when the marker that ended the one before has
// been told of here.
type txn struct {
	// pending is where the open transaction has offsets. What a tombstone has removed may still be in it.
	pending []groupPartition
	// writes is how many writes are on their way. While there are any, markers keeps those that have been told of, by offset: what is written may
	// turn out to be before them.
	writes  int
	markers []marker
}

// marker ends a transaction.
type marker struct {
	at     int64
	commit bool
}

// CommitTxn is Commit within a transaction (KIP-98, KIP-447): the offsets are visible once a marker has committed that. guard is the log's for its first
// record in the partition, 0 if there is one.
func (g *Groups) CommitTxn(now int64, token fsm.Token, producer int64, producerEpoch int16, guard uint64, c Commit) {
	g.commit(now, token, c, &fsm.Txn{Producer: producer, Epoch: producerEpoch, Guard: guard})
}

// EndTxn takes note of a marker that is replicated in this partition, and so ends a producer's transaction. It may be told again, and before the writes
// that come before it: what counts is where they are in the log.
func (g *Groups) EndTxn(now int64, producer int64, markerOffset int64, commit bool) {
	g.now = now
	g.endTxn(producer, marker{markerOffset, commit})
}

// LoadTxn implements fsm.Transactional.
func (g *Groups) LoadTxn(offset, producer int64, key, value []byte) error {
	k, err := ParseKey(key)
	if err != nil {
		return err
	}
	if !k.IsOffset || value == nil {
		return errors.New("group: a record of a transaction that commits no offset")
	}
	o, err := ParseOffsetValue(value)
	if err == nil {
		g.pend(producer, groupPartition{k.Group, k.TopicPartition}, committed{o, offset})
	}
	return err
}

// LoadMarker implements fsm.Transactional.
func (g *Groups) LoadMarker(offset, producer int64, commit bool) {
	g.endTxn(producer, marker{offset, commit})
}

// txn returns what is known of a producer's transaction.
func (g *Groups) txn(producer int64) *txn {
	t := g.txns[producer]
	if t == nil {
		t = &txn{}
		g.txns[producer] = t
	}
	return t
}

// forgetTxn forgets a producer that has nothing under way.
func (g *Groups) forgetTxn(producer int64, t *txn) {
	if t.writes == 0 {
		t.markers = nil
		if len(t.pending) == 0 {
			delete(g.txns, producer)
		}
	}
}

// pend takes an offset of a transaction, whose record is in the log: it is pending, unless the marker behind it has been told of.
func (g *Groups) pend(producer int64, k groupPartition, c committed) {
	t, e := g.txn(producer), g.entry(k.group)
	for _, m := range t.markers {
		if m.at > c.at {
			if m.commit {
				e.offsets.Set(k.TopicPartition, c.Offset, c.at)
			}
			return
		}
	}
	for i := range e.pending[k.TopicPartition] {
		if p := &e.pending[k.TopicPartition][i]; p.producer == producer {
			p.committed = c
			return
		}
	}
	if e.pending == nil {
		e.pending = map[TopicPartition][]pendingOffset{}
	}
	e.pending[k.TopicPartition] = append(e.pending[k.TopicPartition], pendingOffset{producer, c})
	t.pending = append(t.pending, k)
}

// endTxn has the producer's pending offsets count that are before a marker, or forgets them.
func (g *Groups) endTxn(producer int64, m marker) {
	t := g.txns[producer]
	if t == nil {
		return
	}
	if t.writes > 0 {
		i, told := slices.BinarySearchFunc(t.markers, m.at, func(m marker, at int64) int { return cmp.Compare(m.at, at) })
		if !told {
			t.markers = slices.Insert(t.markers, i, m)
		}
	}
	t.pending = slices.DeleteFunc(t.pending, func(k groupPartition) bool {
		e, open := g.byName[k.group], false
		if e == nil {
			return true
		}
		e.settle(k.TopicPartition, func(p *pendingOffset) bool {
			if p.producer != producer {
				return false
			}
			if open = p.at > m.at; !open && m.commit {
				e.offsets.Set(k.TopicPartition, p.Offset, p.at)
			}
			return !open
		})
		return !open
	})
	g.forgetTxn(producer, t)
}

// settle removes those of a partition's pending offsets that done says are.
func (e *entry) settle(tp TopicPartition, done func(p *pendingOffset) bool) {
	left := slices.DeleteFunc(e.pending[tp], func(p pendingOffset) bool { return done(&p) })
	if len(left) > 0 {
		e.pending[tp] = left
	} else {
		delete(e.pending, tp)
	}
}

// erase forgets a partition's offsets, also the pending ones, that are before a tombstone at offset at.
func (e *entry) erase(tp TopicPartition, at int64) {
	e.offsets.Delete(tp, at)
	e.settle(tp, func(p *pendingOffset) bool { return p.at < at })
}
