package replicahost

import (
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// StateLog is how a coordinator reads and writes the partition that stores its state, such as a partition of
// __consumer_offsets that this broker leads. It implements coordinator.Log.
//
// A coordinator keeps that state in memory, so it must know which of its appends are in the log. A leader that may have
// been replaced is suspended: it fails the appends that wait for replication, although their records stay in the log
// and may yet be committed. The leader can then resume in the same leader epoch, so the epoch does not fence the
// coordinator whose memory is now out of date. The StateLog does: it refuses all appends after a suspension. The broker
// starts a new coordinator, with a new StateLog, which loads the partition again.
type StateLog struct {
	replica *Replica
	// fenceOnSuspension makes Append fail once the replica's count of suspensions begun and ended differs from
	// suspensionChanges, which is that count when the StateLog was made.
	fenceOnSuspension bool
	suspensionChanges int64
}

// StateLog returns the replica as the log of a coordinator that is about to load it.
func (p *Replica) StateLog() StateLog {
	return StateLog{replica: p, fenceOnSuspension: true, suspensionChanges: p.suspensionChanges.Load()}
}

// EpochLog returns a StateLog that only a new leader epoch fences, and not a suspension. Its user must read the log
// again after any error, to learn what was appended.
func (p *Replica) EpochLog() StateLog { return StateLog{replica: p} }

// Bounds returns the log start offset and the log end offset.
func (l StateLog) Bounds() (start, end int64) { return l.replica.log.LogStart(), l.replica.log.LEO() }

// Read appends to dst about bytesMax of whole batches, between the offsets from and upTo.
func (l StateLog) Read(dst []byte, from int64, bytesMax int, upTo int64) ([]byte, error) {
	dst, err := l.replica.log.Read(dst, from, bytesMax, upTo)
	if err != nil {
		l.Unreadable(err)
	}
	return dst, err
}

// Unreadable takes an error that the caller met in reading the log. If the error says that the files are damaged, the
// broker begins to repair the replica.
func (l StateLog) Unreadable(err error) { l.replica.reportDamage(err) }

// Append appends a batch if the replica still leads in epoch. It calls done with the batch's first offset once the ISR
// has the batch, or with an error code. guard is 0 unless the batch belongs to a producer's transaction. Then it is the
// token from Replica.Join, by which the log checks that the transaction has not ended since.
func (l StateLog) Append(epoch int32, records []byte, guard uint64, done func(offset int64, code kerr.Code)) {
	p := l.replica
	respond := func(res backend.AppendResult) { done(res.BaseOffset, res.Code) }
	inspected, err := p.log.InspectOwn(records, p.shared.cfg.Clock.Now())
	if err != nil {
		respond(p.failureResult(err))
		return
	}

	write := func(epoch int32) (partition.Appended, error) {
		if l.fenced() { // checked while the log is locked, so that no new coordinator starts before the write
			return partition.Appended{}, partition.ErrFencedEpoch
		}
		now := p.shared.cfg.Clock.Now()
		if h, err := batch.ParseHeader(records); err == nil && h.IsLogAppendTime() {
			now = h.MaxTimestamp
		}
		return p.appendToLog(epoch, inspected.Guarded(guard), now)
	}
	p.appendWith(epoch, acksOwn, write, respond)
}

func (l StateLog) fenced() bool {
	return l.fenceOnSuspension && l.suspensionChanges != l.replica.suspensionChanges.Load()
}

// Replicated calls done with true once the high watermark has reached end, or with false if the replica stops serving
// as the leader of epoch first.
func (l StateLog) Replicated(epoch int32, end int64, done func(ok bool)) {
	p := l.replica
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		done(false)
		return
	}
	waiter := ackWaiter{done: func(res backend.AppendResult) { done(res.Code == kerr.None) }}
	p.queueAckLocked(epoch, end, acksOwn, waiter)
	pending := p.drainLocked() // includes the call of done, if the outcome is already known
	p.mu.Unlock()
	p.carryOut(&pending)
}
