package partition

import (
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// AppendMarker ends a producer's transaction, as the leader of an epoch. m.Timestamp is the leader's time. Errors are
// those of AppendAsLeader, and ErrCoordinatorFenced if a later coordinator has written a marker for the producer.
//
// strict says that each transaction has its own producer epoch, which its marker raises (KIP-890). A repeated marker
// can then be recognized. It is not appended twice, and fails with ErrInvalidProducerEpoch once the next transaction
// has begun (K19).
func (p *Partition) AppendMarker(epoch int32, producer int64, producerEpoch int16, m batch.Marker, strict bool) (Appended, error) {
	s := p.store.settings.Load()
	p.store.changeMu.lock()
	res, err := p.appendMarker(epoch, producer, producerEpoch, m, strict, s)
	end := p.live.leo.Load()
	p.store.changeMu.unlock()
	if err != nil || res.Duplicate {
		return res, err
	}
	p.advanceRelaxed(s, end) // a topic with flush.messages above 1 does not wait for a sync
	return res, nil
}

// appendMarker does the work of AppendMarker. The caller holds changeMu.
func (p *Partition) appendMarker(epoch int32, producer int64, producerEpoch int16, m batch.Marker, strict bool, s *Settings) (Appended, error) {
	res := Appended{LogAppendTime: -1, LogStart: p.live.logStart.Load()}
	if err := p.checkRole("append", epoch, asLeader); err != nil {
		return res, err
	}
	knownType := m.Type == batch.Abort || m.Type == batch.Commit
	if producer < 0 || producerEpoch < 0 || !knownType {
		return res, fmt.Errorf("%w: marker of type %d for producer id %d, epoch %d", ErrInvalidRecord, m.Type, producer, producerEpoch)
	}

	state := p.live.state.producers[producer]
	duplicate, err := state.checkMarker(producer, producerEpoch, m, strict)
	if err != nil {
		return res, err
	}
	if duplicate {
		res.BaseOffset = state.markerOffset
		res.NextOffset = state.markerOffset + 1
		res.Duplicate = true
		return res, nil
	}

	base := p.live.leo.Load()
	b := batch.AppendMarker(nil, batch.Spec{BaseOffset: base, LeaderEpoch: epoch, ProducerID: producer, ProducerEpoch: producerEpoch}, m)
	if s.LogAppendTime {
		batch.SetLogAppendTime(b, m.Timestamp)
		res.LogAppendTime = m.Timestamp
	}
	h, err := batch.ParseHeader(b)
	if err != nil {
		return res, err
	}

	res.BaseOffset = base
	res.NextOffset = base + 1
	// write takes its batches from these two buffers.
	p.headers = append(p.headers[:0], h)
	p.records = append(p.records[:0], wal.Record{Key: uint64(base), Payload: b})
	if err := p.write(s, timeUnknown, syncInBackground); err != nil {
		return res, err
	}

	p.Txns.markerAppended(producer, producerEpoch, strict)
	return res, nil
}
