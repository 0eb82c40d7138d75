package partition

import (
	"cmp"
	"fmt"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// txnGuard lets a producer's transaction begin here while its coordinator is asked.
// What ends that transaction, or begins it, takes it away: a coordinator's answer says
// nothing about what came after it.
type txnGuard struct {
	number uint64
	epoch  int16
	// lowest is the first of the sequences for which the coordinator was asked. Where
	// the producer is not known any sequence will do, but a batch that failed comes again.
	lowest int32
	// idleSince is the time of the first ExpireProducers since the guard was last asked for; 0: none came yet.
	idleSince int64
}

// Guard begins the check of a transactional producer's first batch here: 0 if its
// transaction is open in this partition, else a number that AppendAsLeader wants with
// the batch ([Inspected.Guarded]), once the transaction's coordinator has confirmed
// it. A marker of that producer, a newer producer epoch and another leader epoch make
// it void (K18: a Produce that is delayed past the abort).
func (p *Partition) Guard(producer int64, producerEpoch int16) uint64 {
	return p.GuardSequence(producer, producerEpoch, batch.NoSequence)
}

// GuardSequence is Guard for a batch that has a sequence. Later sequences are refused
// as long as that one has not been appended.
func (p *Partition) GuardSequence(producer int64, producerEpoch int16, sequence int32) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	// One that is open in an older epoch is the one before: its marker is on the way.
	if q := p.mu.st.producers[producer]; q != nil && q.txnStart >= 0 && producerEpoch <= q.epoch {
		return 0
	}
	g, ok := p.mu.guards[producer]
	if !ok || producerEpoch != g.epoch {
		p.mu.guardNumber++
		if ok && producerEpoch < g.epoch { // the newer one's stays
			return p.mu.guardNumber
		}
		g = txnGuard{number: p.mu.guardNumber, epoch: producerEpoch, lowest: sequence}
	}
	g.idleSince = 0
	if later(g.lowest, sequence) {
		g.lowest = sequence
	}
	if p.mu.guards == nil {
		p.mu.guards = map[int64]txnGuard{}
	}
	p.mu.guards[producer] = g
	return g.number
}

// later says whether sequence a comes after b, where both are sequences.
func later(a, b int32) bool {
	ahead := (a - b) & math.MaxInt32
	return a >= 0 && b >= 0 && ahead > 0 && ahead < 1<<30
}

// Guarded returns the batches with the number that Guard gave for them: without a
// valid one they cannot begin a transaction (ErrTxnState).
func (in Inspected) Guarded(guard uint64) Inspected {
	in.guard = guard
	return in
}

// mayJoin says, under change, why a batch of the producer q may not be appended, as far
// as transactions go.
func (p *Partition) mayJoin(q *producer, h *batch.Header, guard uint64) error {
	open := q != nil && q.txnStart >= 0
	if !h.IsTransactional() {
		if !open {
			return nil
		}
		return fmt.Errorf("%w: producer id %d has one open, and sends a batch that is not part of it", ErrTxnState, h.ProducerID)
	}
	if open && h.ProducerEpoch <= q.epoch {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	g, ok := p.mu.guards[h.ProducerID]
	if !ok || g.number != guard || g.epoch != h.ProducerEpoch {
		return fmt.Errorf("%w: producer id %d, epoch %d, has none under way here", ErrTxnState, h.ProducerID, h.ProducerEpoch)
	}
	if q == nil && later(h.BaseSequence, g.lowest) { // else the log knows what comes next, and one that was asked for came too late
		return fmt.Errorf("%w: producer id %d, sequence %d before %d", ErrOutOfOrderSequence, h.ProducerID, h.BaseSequence, g.lowest)
	}
	return nil
}

// DropGuard makes a guard void whose epoch the coordinator has refused. One of an
// epoch that was never given out would keep the producer from getting another.
func (p *Partition) DropGuard(producer int64, guard uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.guards[producer].number == guard {
		delete(p.mu.guards, producer)
	}
}

// expireGuards makes the guards void that nobody has asked for in idleMax milliseconds.
func (p *Partition) expireGuards(now, idleMax int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, g := range p.mu.guards {
		if g.idleSince = cmp.Or(g.idleSince, now); now-g.idleSince > idleMax {
			delete(p.mu.guards, id)
		} else {
			p.mu.guards[id] = g
		}
	}
}

// dropGuards makes all guards void.
func (p *Partition) dropGuards() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.guards = nil
}
