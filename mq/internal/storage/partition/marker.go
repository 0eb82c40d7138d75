package partition

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// AppendMarker ends a producer's transaction, as the leader of an epoch; m.Timestamp is
// the leader's time. Errors are AppendAsLeader's, ErrInvalidProducerEpoch and
// ErrCoordinatorFenced: a later coordinator of that transactional id has written here.
//
// strict: each transaction has an epoch of its own, which its marker raises (KIP-890).
// A marker that comes again is then known: it is not appended twice, and one that comes
// when the next transaction has begun is ErrInvalidProducerEpoch (K19).
func (p *Partition) AppendMarker(epoch int32, producer int64, producerEpoch int16, m batch.Marker, strict bool) (Appended, error) {
	s := p.settings.Load()
	p.change.lock()
	res, err := p.appendMarker(epoch, producer, producerEpoch, m, strict, s)
	end := p.leo.Load()
	p.change.unlock()
	if err == nil && !res.Duplicate {
		p.countCached(s, end)
	}
	return res, err
}

// appendMarker is AppendMarker under change.
func (p *Partition) appendMarker(epoch int32, producer int64, producerEpoch int16, m batch.Marker, strict bool, s *Settings) (Appended, error) {
	res := Appended{LogAppendTime: -1, LogStart: p.logStart.Load()}
	if err := p.may("append", epoch, true); err != nil {
		return res, err
	}
	if producer < 0 || producerEpoch < 0 || (m.Type != batch.Abort && m.Type != batch.Commit) {
		return res, fmt.Errorf("%w: marker of type %d for producer id %d, epoch %d", ErrInvalidRecord, m.Type, producer, producerEpoch)
	}
	q := p.state().producers[producer]
	again, err := q.checkMarker(producer, producerEpoch, m, strict)
	if err != nil {
		return res, err
	}
	if again {
		res.BaseOffset, res.NextOffset, res.Duplicate = q.marker, q.marker+1, true
		return res, nil
	}
	base := p.leo.Load()
	b := batch.AppendMarker(nil, batch.Spec{BaseOffset: base, LeaderEpoch: epoch, ProducerID: producer, ProducerEpoch: producerEpoch}, m)
	if s.LogAppendTime {
		batch.SetLogAppendTime(b, m.Timestamp)
		res.LogAppendTime = m.Timestamp
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return res, err
	}
	res.BaseOffset, res.NextOffset = base, base+1
	p.headers = append(p.headers[:0], h)
	p.records = append(p.records[:0], wal.Record{Key: uint64(base), Payload: b})
	if err := p.write(s, false); err != nil {
		return res, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if g, ok := p.mu.guards[producer]; ok && !(strict && g.epoch == producerEpoch) { // that one is of the next transaction
		delete(p.mu.guards, producer)
	}
	return res, nil
}

// CoordinatorEpoch is that of the producer's last marker here, -1 if there was none. A
// coordinator of an older epoch has been replaced, and may not know it: what it says of
// the producer's transaction is not to be relied on.
func (p *Partition) CoordinatorEpoch(producer int64) int32 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if q := p.mu.st.producers[producer]; q != nil {
		return q.coordinatorEpoch
	}
	return -1
}

// Fenced reports whether the log has a newer epoch of the producer.
func (p *Partition) Fenced(producer int64, epoch int16) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	q := p.mu.st.producers[producer]
	return q != nil && epoch < q.epoch
}

// checkMarker decides about a marker for the producer, for the leader; again says that
// the log has it. p is nil if nothing is known of the producer.
func (p *producer) checkMarker(id int64, epoch int16, m batch.Marker, strict bool) (again bool, err error) {
	if p == nil {
		return false, nil
	}
	begun := p.n > 0 || p.txnStart >= 0 // something came in this epoch besides markers
	if epoch < p.epoch || (strict && epoch == p.epoch && begun) {
		return false, fmt.Errorf("%w: marker for producer id %d, epoch %d, newest %d", ErrInvalidProducerEpoch, id, epoch, p.epoch)
	}
	if m.CoordinatorEpoch < p.coordinatorEpoch {
		return false, fmt.Errorf("%w: marker for producer id %d, coordinator epoch %d, newest %d",
			ErrCoordinatorFenced, id, m.CoordinatorEpoch, p.coordinatorEpoch)
	}
	return strict && epoch == p.epoch && p.marker >= 0, nil
}
