package partition

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// stagedProducer is a producer as it will be when the batches before the one at
// hand have been appended.
type stagedProducer struct {
	id int64
	p  producer
}

// AppendAsLeader appends what Inspect let pass, giving the batches offsets, the leader epoch and, if the topic says so,
// the time now (milliseconds). The records are changed in place, and may be reused when the call returns. Nothing is
// appended unless all of it can be: errors are ErrFencedEpoch, ErrOutOfOrderSequence, ErrInvalidProducerEpoch,
// ErrTxnState, ErrClosed and, when the log has failed, its cause. An error that is vfs.Exhausted while Err is nil may
// pass: the partition is as it was.
//
// A batch of an idempotent producer that is among the last five it appended is
// not appended again; the offset it has is returned (KIP-98). The append counts
// when SyncedEnd has reached Appended.NextOffset, or the high watermark has.
func (p *Partition) AppendAsLeader(epoch int32, in Inspected, now int64) (Appended, error) {
	s := in.settings
	p.change.lock()
	res, err := p.appendLeading(epoch, &in, now)
	end := p.leo.Load()
	p.change.unlock()
	if err == nil && !res.Duplicate {
		p.countCached(s, end)
	}
	return res, err
}

// appendLeading is AppendAsLeader under change.
func (p *Partition) appendLeading(epoch int32, in *Inspected, now int64) (Appended, error) {
	s := in.settings
	res := Appended{LogAppendTime: -1, LogStart: p.logStart.Load()}
	if err := p.may("append", epoch, true); err != nil {
		return res, err
	}
	if s.LogAppendTime {
		res.LogAppendTime = now
	}
	if err := p.place(in, epoch, now, &res); err != nil {
		return res, err
	}
	if len(p.records) == 0 {
		res.Duplicate = true
		return res, nil
	}
	return res, p.write(s, false)
}

// place decides about each batch, gives those to append their offsets and fills
// p.headers and p.records with them.
func (p *Partition) place(in *Inspected, epoch int32, now int64, res *Appended) error {
	s := in.settings
	p.headers, p.records, p.staged = p.headers[:0], p.records[:0], p.staged[:0]
	next := p.leo.Load()
	for rest, first := in.records, true; len(rest) > 0; first = false {
		h, b, after, err := batch.Cut(rest)
		if err != nil {
			return err
		}
		rest = after
		base := next
		if h.IsIdempotent() {
			q := p.producer(h.ProducerID)
			v, was, err := q.check(&h)
			if v == fresh {
				if err := p.mayJoin(q, &h, in.guard); err != nil {
					return err
				}
			}
			if err != nil {
				return err
			}
			if v == duplicate {
				if first {
					res.BaseOffset = was.Base
					if s.LogAppendTime {
						res.LogAppendTime = was.Timestamp
					}
				}
				res.NextOffset = max(res.NextOffset, was.End)
				continue
			}
		}
		batch.SetBaseOffset(b, base)
		batch.SetLeaderEpoch(b, epoch)
		if s.LogAppendTime {
			batch.SetLogAppendTime(b, now)
		}
		if h, err = batch.ParseHeader(b); err != nil { // the offsets may overflow
			return err
		}
		if h.IsIdempotent() && len(rest) > 0 {
			p.stage(&h)
		}
		next = h.NextOffset()
		if first {
			res.BaseOffset = base
		}
		res.NextOffset = next
		p.headers = append(p.headers, h)
		p.records = append(p.records, wal.Record{Key: uint64(base), Payload: b})
	}
	return nil
}

// producer returns a producer with the staged batches applied, nil if there is
// none of that id.
func (p *Partition) producer(id int64) *producer {
	for i := len(p.staged) - 1; i >= 0; i-- {
		if p.staged[i].id == id {
			return &p.staged[i].p
		}
	}
	return p.state().producers[id]
}

// stage notes what a batch will do to its producer, for the batches after it in
// the same call.
func (p *Partition) stage(h *batch.Header) {
	q := p.producer(h.ProducerID)
	if q == nil {
		q = newProducer(h)
	}
	c := *q
	c.apply(h)
	p.staged = append(p.staged, stagedProducer{h.ProducerID, c})
}

// write appends p.records with p.headers to the log, then to the state, and asks
// for a sync if it is due, or with now makes it. The state is touched only when the log has them (K22).
func (p *Partition) write(s *Settings, now bool) error {
	size := 0
	for i := range p.records {
		size += len(p.records[i].Payload)
	}
	l, err := p.touch(size)
	if err != nil {
		return p.refuse(err)
	}
	if err := p.clampFuture(); err != nil {
		return p.refuse(err)
	}
	if err := l.Append(p.records...); err != nil {
		return p.refuse(err)
	}
	sync, kept := s.durable(), l.Kept()
	p.mu.Lock()
	st := p.mu.st
	st.txns.replicated(p.mu.hw)
	for i := range p.headers {
		if err := st.apply(&p.headers[i], p.records[i].Payload); err != nil {
			p.mu.Unlock()
			return p.fail(err) // checked before: the log and the state differ
		}
		if len(p.mu.guards) > 0 && p.headers[i].IsTransactional() && !p.headers[i].IsControl() {
			delete(p.mu.guards, p.headers[i].ProducerID)
		}
		p.unsynced += int64(p.headers[i].Count)
	}
	p.sinceCkpt += int64(size)
	end := st.end
	p.leo.Store(end)
	p.unsettled.Add(int64(size))
	p.grown.Add(int64(size))
	if !sync && p.unsynced >= s.FlushMessages {
		sync = true
	}
	now = now && s.durable() && kept
	if !now && (sync || !kept) {
		p.mu.pending = append(p.mu.pending, end)
	}
	if sync {
		p.unsynced = 0
	}
	p.mu.Unlock()
	clear(p.records) // the caller's bytes
	switch {
	case now:
		if err := l.Sync(); err != nil {
			return p.fail(err)
		}
		p.mu.Lock()
		p.syncedEnd.Store(end)
		p.mu.Unlock()
	case sync:
		l.SyncAsync(p.onSynced)
	case !kept:
		l.KeepAsync(p.onSynced)
	}
	return nil
}

// countCached advances SyncedEnd to end where the page cache counts. While a segment is new, what is in it would be
// lost with the process; whoever began it has asked to be told.
func (p *Partition) countCached(s *Settings, end int64) {
	if l := p.log.Load(); s.durable() || (l != nil && !l.Kept()) {
		return
	}
	p.mu.Lock()
	end = min(end, p.leo.Load()) // a truncation may have come between
	advanced := end > p.syncedEnd.Load()
	if advanced {
		p.syncedEnd.Store(end)
	}
	p.mu.Unlock()
	if advanced && p.cfg.OnSynced != nil {
		p.cfg.OnSynced(end)
	}
}

// AppendAsFollower appends batches exactly as the leader of the epoch has them
// and returns the log end offset. records is what a Fetch returned: a partial
// batch at its end is ignored. The batches must follow the log's (ErrOffsetOrder),
// with gaps where the leader's log is compacted, but that an empty log may begin
// with a batch whose first records lie below its start: the leader's log start may
// be inside a batch (KIP-107). CRCs are
// verified. Errors are otherwise AppendAsLeader's.
func (p *Partition) AppendAsFollower(epoch int32, records []byte) (int64, error) {
	return p.appendCopy(epoch, records, false)
}

// AppendAsFollowerNow is AppendAsFollower for a caller that would only wait for the sync: that is usually done on its
// goroutine. SyncedEnd has then moved on return, and OnSynced is not called.
func (p *Partition) AppendAsFollowerNow(epoch int32, records []byte) (int64, error) {
	return p.appendCopy(epoch, records, true)
}

func (p *Partition) appendCopy(epoch int32, records []byte, now bool) (int64, error) {
	for rest := records; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		if errors.Is(err, batch.ErrPartial) {
			records = records[:len(records)-len(rest)]
			break
		}
		if err != nil {
			return p.leo.Load(), err
		}
		if err := h.VerifyCRC(b); err != nil {
			return p.leo.Load(), err
		}
		rest = after
	}
	s := p.settings.Load()
	p.change.lock()
	err := p.appendFollowing(epoch, records, s, now)
	end := p.leo.Load()
	p.change.unlock()
	if err == nil && len(records) > 0 {
		p.countCached(s, end)
	}
	return end, err
}

// appendFollowing is AppendAsFollower under change.
func (p *Partition) appendFollowing(epoch int32, records []byte, s *Settings, now bool) error {
	if err := p.may("replicate", epoch, false); err != nil {
		return err
	}
	if len(records) == 0 {
		return nil
	}
	p.headers, p.records = p.headers[:0], p.records[:0]
	next := p.leo.Load()
	latest := p.state().epochs.truncateEnd(next).latest() // of those with records
	for rest := records; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		if err != nil {
			return err
		}
		rest = after
		if len(p.headers) == 0 && p.state().lastBase < 0 && h.BaseOffset < next && next < h.NextOffset() {
			if err := p.restartAt(h.BaseOffset); err != nil {
				return err
			}
			next = h.BaseOffset
		}
		if h.BaseOffset < next {
			return fmt.Errorf("%w: batch at %d, log end %d", ErrOffsetOrder, h.BaseOffset, next)
		}
		if h.LeaderEpoch < latest || h.LeaderEpoch > epoch {
			return fmt.Errorf("%w: batch at %d of epoch %d, after %d, from the leader of %d",
				ErrFencedEpoch, h.BaseOffset, h.LeaderEpoch, latest, epoch)
		}
		if h.IsControl() {
			if _, err := batch.ParseMarker(h, b); err != nil {
				return err
			}
		}
		next, latest = h.NextOffset(), h.LeaderEpoch
		p.headers = append(p.headers, h)
		p.records = append(p.records, wal.Record{Key: uint64(h.BaseOffset), Payload: b})
	}
	return p.write(s, now)
}

// restartAt lets an empty log begin at an offset below its log start.
func (p *Partition) restartAt(base int64) error {
	l, err := p.touch(0)
	if err != nil {
		return p.refuse(err)
	}
	if err := l.Reset(uint64(base)); err != nil {
		return p.fail(err)
	}
	p.mu.Lock()
	p.mu.st.end = base
	p.mu.Unlock()
	p.discarded() // the batch that follows has records below the log start
	return nil
}

// Producers describes the producers of the log, in no particular order.
func (p *Partition) Producers() []Producer {
	p.change.lock()
	defer p.change.unlock()
	out := make([]Producer, 0, len(p.state().producers))
	for id, q := range p.state().producers {
		d := Producer{
			ID: id, Epoch: q.epoch, LastSequence: batch.NoSequence, LastTimestamp: q.lastTimestamp,
			CoordinatorEpoch: q.coordinatorEpoch, TxnStart: q.txnStart,
		}
		if w, ok := q.last(); ok {
			d.LastSequence = w.Last
		}
		out = append(out, d)
	}
	return out
}
