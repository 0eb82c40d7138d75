package partition

import (
	"errors"
	"fmt"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// An append must change the log and the state together, or neither. Invariant: the state has only batches that the log
// has (K22).
//
//  1. A leader checks each batch against its producer, and assigns offsets. A follower checks offsets and epochs. Both
//     only fill scratch space.
//  2. write appends the batches to the wal, and then applies them to the state.
//  3. write requests the sync, whose completion advances SyncedEnd (sync.go).

// AppendAsLeader appends inspected batches. It gives them offsets, the leader epoch and, if the topic says so, the time
// now in milliseconds. It changes the records in place; the caller may reuse them when the call returns.
//
// It appends all batches or none. Errors are ErrFencedEpoch, ErrOutOfOrderSequence, ErrInvalidProducerEpoch,
// ErrTxnState, ErrClosed, and the cause of the log's failure. If the error is vfs.Exhausted and Err is nil, the
// partition is unchanged, and a later append may succeed.
//
// A batch that repeats one of its producer's last five is not appended again, and the result has its earlier offset
// (KIP-98). The caller may acknowledge the append once SyncedEnd or the high watermark has reached Appended.NextOffset.
func (p *Partition) AppendAsLeader(epoch int32, in Inspected, now int64) (Appended, error) {
	s := in.settings
	p.store.changeMu.lock()
	res, err := p.appendLeading(epoch, &in, now)
	end := p.live.leo.Load()
	p.store.changeMu.unlock()
	if err == nil && !res.Duplicate {
		p.advanceRelaxed(s, end)
	}
	return res, err
}

// appendLeading does the work of AppendAsLeader. The caller holds changeMu.
func (p *Partition) appendLeading(epoch int32, in *Inspected, now int64) (Appended, error) {
	s := in.settings
	res := Appended{LogAppendTime: -1, LogStart: p.live.logStart.Load()}
	if err := p.checkRole("append", epoch, true); err != nil {
		return res, err
	}

	if s.LogAppendTime {
		res.LogAppendTime = now
	}
	if err := p.assignOffsets(in, epoch, now, &res); err != nil {
		return res, err
	}
	if len(p.records) == 0 {
		res.Duplicate = true
		return res, nil
	}
	return res, p.write(s, now, false)
}

// assignOffsets checks each batch, skips duplicates, gives the others their offsets, and puts them into p.headers and
// p.records.
func (p *Partition) assignOffsets(in *Inspected, epoch int32, now int64, res *Appended) error {
	s := in.settings
	p.headers = p.headers[:0]
	p.records = p.records[:0]
	p.staged = p.staged[:0]
	next := p.live.leo.Load()
	for rest, first := in.records, true; len(rest) > 0; first = false {
		h, b, after, err := batch.Cut(rest)
		if err != nil {
			return err
		}
		rest = after

		base := next
		if h.IsIdempotent() {
			q := p.staged.find(p.live.state.producers, h.ProducerID)
			v, was, err := q.check(&h)
			if v == fresh {
				if err := p.Txns.check(q, &h, in.guard); err != nil {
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
			p.staged.add(p.live.state.producers, &h)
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

// write appends p.records to the log, applies them to the state, and requests a sync if one is due. With syncNow, it
// syncs on the caller's goroutine where it can. now is the time in milliseconds, or timeUnknown.
func (p *Partition) write(s *Settings, now int64, syncNow bool) error {
	size := 0
	for i := range p.records {
		size += len(p.records[i].Payload)
	}

	l, err := p.store.prepareWrite(size)
	if err != nil {
		return p.store.failUnlessExhausted(err)
	}
	if err := p.ages.clampFuture(p.headers, now); err != nil {
		return p.store.failUnlessExhausted(err)
	}
	if err := p.ages.holdMisdated(s, p.headers, now == timeUnknown); err != nil {
		return p.store.failUnlessExhausted(err)
	}
	if err := l.Append(p.records...); err != nil {
		return p.store.failUnlessExhausted(err)
	}

	// Even a topic that does not sync each append must wait until the next process would find the newest segment.
	sync := s.durable()
	survivesKill := l.Kept()
	p.live.mu.Lock()
	st := p.live.state
	p.Txns.forgetReplicatedLocked()
	for i := range p.headers {
		if err := st.apply(&p.headers[i], p.records[i].Payload); err != nil {
			p.live.mu.Unlock()
			return p.store.fail(err) // the caller has checked the batch, so the log and the state differ now
		}
		p.Txns.guards.batchAppended(&p.headers[i])
		p.unsynced += int64(p.headers[i].Count)
	}
	end := st.end
	p.live.leo.Store(end)
	p.Checkpoints.appended(int64(size))
	p.Retention.appended(int64(size))

	if !sync && p.unsynced >= s.FlushMessages {
		sync = true
	}
	syncNow = syncNow && s.durable() && survivesKill
	if !syncNow && (sync || !survivesKill) {
		p.pendingSyncs.push(end)
	}
	if sync {
		p.unsynced = 0
	}
	p.live.mu.Unlock()

	clear(p.records) // they point into the caller's buffer
	switch {
	case syncNow:
		if err := l.Sync(); err != nil {
			return p.store.fail(err)
		}
		p.live.mu.Lock()
		p.syncedEnd.Store(end)
		p.live.mu.Unlock()
	case sync:
		l.SyncAsync(p.onSynced)
	case !survivesKill:
		l.KeepAsync(p.onSynced)
	}
	return nil
}

// AppendAsFollower appends batches exactly as the leader of the epoch has them, and returns the log end offset. records
// comes from a fetch response; a partial batch at its end is ignored. It verifies the CRCs.
//
// The batches must not begin below the log end (ErrOffsetOrder), and may leave gaps where the leader's log is
// compacted. Only the first batch of an empty log may begin earlier, because the leader's log start may lie inside a
// batch (KIP-107). Other errors are those of AppendAsLeader.
func (p *Partition) AppendAsFollower(epoch int32, records []byte) (int64, error) {
	return p.appendCopy(epoch, records, false)
}

// AppendAsFollowerNow is like AppendAsFollower, for a caller that would only wait for the sync. It usually syncs on the
// caller's goroutine. SyncedEnd has then advanced on return, and OnSynced is not called.
func (p *Partition) AppendAsFollowerNow(epoch int32, records []byte) (int64, error) {
	return p.appendCopy(epoch, records, true)
}

func (p *Partition) appendCopy(epoch int32, records []byte, syncNow bool) (int64, error) {
	for rest := records; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		if errors.Is(err, batch.ErrPartial) {
			records = records[:len(records)-len(rest)]
			break
		}
		if err != nil {
			return p.live.leo.Load(), err
		}
		if err := h.VerifyCRC(b); err != nil {
			return p.live.leo.Load(), err
		}
		rest = after
	}

	s := p.store.settings.Load()
	p.store.changeMu.lock()
	err := p.appendFollowing(epoch, records, s, syncNow)
	end := p.live.leo.Load()
	p.store.changeMu.unlock()
	if err == nil && len(records) > 0 {
		p.advanceRelaxed(s, end)
	}
	return end, err
}

// appendFollowing does the work of AppendAsFollower. The caller holds changeMu.
func (p *Partition) appendFollowing(epoch int32, records []byte, s *Settings, syncNow bool) error {
	if err := p.checkRole("replicate", epoch, false); err != nil {
		return err
	}
	if len(records) == 0 {
		return nil
	}

	p.headers = p.headers[:0]
	p.records = p.records[:0]
	next := p.live.leo.Load()
	latest := p.live.state.epochs.TruncateEnd(next).Latest() // the latest epoch with records
	for rest := records; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		if err != nil {
			return err
		}
		rest = after
		firstOfLog := len(p.headers) == 0 && p.live.state.lastBatchOffset < 0
		if firstOfLog && h.BaseOffset < next && next < h.NextOffset() {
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

		next = h.NextOffset()
		latest = h.LeaderEpoch
		p.headers = append(p.headers, h)
		p.records = append(p.records, wal.Record{Key: uint64(h.BaseOffset), Payload: b})
	}
	return p.write(s, timeUnknown, syncNow)
}

// restartAt lets an empty log begin at an offset below its log start.
func (p *Partition) restartAt(base int64) error {
	l, err := p.store.prepareWrite(0)
	if err != nil {
		return p.store.failUnlessExhausted(err)
	}
	if err := l.Reset(uint64(base)); err != nil {
		return p.store.fail(err)
	}
	p.live.mu.Lock()
	p.live.state.end = base
	p.live.mu.Unlock()
	p.store.notifyDiscard() // the batch that follows has records below the log start
	return nil
}
