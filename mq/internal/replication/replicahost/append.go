package replicahost

import (
	"errors"

	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/delay"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A leader's append must not overlap a change of role, and its response must wait until the records are safe.
//
//  1. The log inspects the batches while no lock is held.
//  2. appendWith locks the log, and the core's BeginAppend checks the role and the ISR.
//  3. The log assigns offsets and writes the batches.
//  4. finishAppend tells the core, queues the response, and wakes the followers. acknowledge.go sends the response.
//
// Invariant: the done function of each append is called exactly once.
//
// The "core" is the replica's state machine (package replicastate), which does no I/O. drainLocked collects its effects
// under the mutex, and carryOut performs them afterwards. A "watcher" is a fetch that waits for records.

// Values of a producer's acks.
const (
	acksNone = 0
	acksAll  = -1
	// acksOwn is acks=all for the broker's own writes, whose outcome a coordinator has to learn. It keeps waiting when
	// the ISR becomes too small.
	acksOwn = backend.AcksOwn
)

// anyEpoch lets an append happen in whichever leader epoch is current.
const anyEpoch = -1

// Cold implements backend.Partition. It reports whether the append would first have to wait for new files.
func (p *Replica) Cold(size int) bool { return p.log.Cold(size) }

// Append implements backend.Partition.
func (p *Replica) Append(records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	in, err := p.log.Inspect(records, p.shared.cfg.Clock.Now(), budget)
	if err != nil {
		done(p.failureResult(err))
		return
	}
	p.appendInspected(anyEpoch, in, acks, done)
}

// AppendAlone implements backend.Partition. It is Append for an otherwise idle broker, and responds to the waiting
// followers on the caller's goroutine, instead of waking theirs.
func (p *Replica) AppendAlone(records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	p.appendAloneCalls.Add(1)
	p.Append(records, budget, acks, done)

	followers := make([]backend.Watcher, 0, 4)
	p.mu.Lock()
	p.appendAloneCalls.Add(-1)
	for _, w := range p.mu.watchers {
		if w.follower {
			followers = append(followers, w.w)
		}
	}
	p.mu.Unlock()

	for _, w := range followers {
		backend.Serve(w)
	}
}

// appendInspected appends in the given leader epoch, which may be anyEpoch. The caller has inspected the records before
// the log is locked, so that other appends do not wait for that.
func (p *Replica) appendInspected(epoch int32, in partition.Inspected, acks int16, done func(backend.AppendResult)) {
	write := func(epoch int32) (partition.Appended, error) {
		now := p.shared.cfg.Clock.Now()
		if p.topic == delay.Topic {
			delay.SetWaits(now, in.Bytes())
		}
		return p.appendToLog(epoch, in, now)
	}
	p.appendWith(epoch, acks, write, done)
}

// appendToLog appends records as the leader, at the time now in milliseconds. The log is locked.
func (p *Replica) appendToLog(epoch int32, in partition.Inspected, now int64) (partition.Appended, error) {
	if p.dir.Load().Refuses(p.topic) {
		return partition.Appended{}, logdir.ErrFull
	}

	end := p.log.LEO()
	a, err := p.log.AppendAsLeader(epoch, in, now)
	if err != nil || a.Duplicate {
		return a, err
	}
	p.traffic.recordsIn.Add(p.log.LEO() - end)
	p.traffic.bytesIn.Add(int64(in.Len()))
	return a, nil
}

// appendWith calls write with the current leader epoch, if the replica leads in wantEpoch and the ISR suffices.
func (p *Replica) appendWith(wantEpoch int32, acks int16, write func(epoch int32) (partition.Appended, error), done func(backend.AppendResult)) {
	if p.topic == topicname.ShareState { // both calls are for tests, which may be waiting for a write
		p.shared.pace.WroteProgress()
	} else {
		p.shared.pace.Wrote()
	}
	if p.skipsHungDisk() { // do not block: the connection may carry records for healthy directories too
		p.traffic.produced(kerr.KafkaStorageError)
		done(refused(kerr.KafkaStorageError))
		return
	}

	p.shared.backupPause.wait() // blocks while a backup chooses its offsets
	p.lockLog()
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		p.unlockLog()
		done(refused(kerr.NotLeaderOrFollower))
		return
	}
	needsMinInsync := acks < 0 // acksAll or acksOwn
	epoch, code := p.mu.core.BeginAppend(wantEpoch, needsMinInsync)
	p.mu.Unlock()
	if code != kerr.None {
		p.unlockLog()
		if code == replicastate.Busy { // another append is in progress; Kafka has no such code, so send a retriable one
			code = kerr.NotLeaderOrFollower
		}
		p.traffic.produced(code)
		res := refused(code)
		if code == kerr.NotEnoughReplicas { // only a leader gives this code, so it knows the log start
			res.LogStart = p.log.LogStart()
		}
		done(res)
		return
	}

	a, err := write(epoch)
	if err != nil {
		p.abortAppend(err, done)
		return
	}
	p.finishAppend(epoch, a, acks, done)
}

// failureResult counts a failed append and returns its result. As in Kafka, the result has the log start offset if it
// was the log that rejected the batch.
func (p *Replica) failureResult(err error) backend.AppendResult {
	res := refused(appendCode(err))
	p.traffic.produced(res.Code)
	if res.Code != kerr.KafkaStorageError {
		res.Message = err.Error()
	}
	lacksSpace := errors.Is(err, logdir.ErrFull) || reserve.NoSpace(err)
	if lacksSpace && p.log.Err() == nil { // a log that has failed may hold the batch
		res.Message = wire.LeaderFull
	}
	unavailable := res.Code == kerr.KafkaStorageError || res.Code == kerr.NotLeaderOrFollower
	malformed := res.Code == kerr.CorruptMessage || res.Code == kerr.MessageTooLarge
	if !unavailable && !malformed {
		res.LogStart = p.log.LogStart()
	}
	if records, ok := errors.AsType[*partition.RecordsError](err); ok {
		res.Records = records.Records
	}
	return res
}

// abortAppend ends an append whose write has failed, and responds. The log is locked, and is unlocked here.
func (p *Replica) abortAppend(err error, done func(backend.AppendResult)) {
	res := p.failureResult(err)

	p.mu.Lock()
	if p.log.Err() != nil {
		p.mu.core.Fail()
	} else { // the log has rejected the batch, and still works
		p.endAppendLocked()
	}
	fx := p.drainLocked()
	p.mu.Unlock()
	p.unlockLog()

	done(res)
	p.carryOut(&fx)
}

// finishAppend ends a successful append, and responds or queues the response. The log is locked, and is unlocked here.
func (p *Replica) finishAppend(epoch int32, a partition.Appended, acks int16, done func(backend.AppendResult)) {
	res := backend.AppendResult{BaseOffset: a.BaseOffset, LogAppendTime: a.LogAppendTime, LogStart: a.LogStart}
	p.traffic.produced(kerr.None)

	p.mu.Lock()
	p.endAppendLocked()
	if acks != acksNone {
		p.queueAckLocked(epoch, a.NextOffset, acks, ackWaiter{done, res})
	}
	for _, w := range p.mu.watchers {
		if w.follower && p.appendAloneCalls.Load() == 0 { // otherwise a running AppendAlone serves the followers
			w.w.Wake()
		}
	}
	fx := p.drainLocked()
	p.mu.Unlock()
	p.unlockLog()

	if acks == acksNone {
		done(res)
	}
	p.carryOut(&fx)
}

// endAppendLocked tells the core that an append has ended. The sync may have finished first, so it reports the synced
// end again.
func (p *Replica) endAppendLocked() {
	c := p.coreLocked()
	c.EndAppend(p.log.LEO())
	c.Synced(p.log.SyncedEnd())
	p.noteUse()
	if p.mu.retains && p.log.Retention.Due() {
		p.shared.upkeep.RetainSoon(&p.upkeep)
	}
}

// appendCode maps the error of an append to the protocol's error code.
func appendCode(err error) kerr.Code {
	if code := txnCode(err); code != kerr.None {
		return code
	}
	switch {
	case errors.Is(err, partition.ErrUnsupportedMagic):
		return kerr.UnsupportedForMessageFormat
	case errors.Is(err, batch.ErrCorrupt):
		return kerr.CorruptMessage
	case errors.Is(err, partition.ErrMessageTooLarge):
		return kerr.MessageTooLarge
	case errors.Is(err, codec.ErrBudget):
		return kerr.RequestTimedOut // which makes every producer send the batch again
	case errors.Is(err, partition.ErrInvalidTimestamp):
		return kerr.InvalidTimestamp
	case errors.Is(err, partition.ErrInvalidRecord):
		return kerr.InvalidRecord
	case errors.Is(err, partition.ErrUnsupportedCodec):
		return kerr.UnsupportedCompressionType
	case errors.Is(err, partition.ErrOutOfOrderSequence):
		return kerr.OutOfOrderSequenceNumber
	case errors.Is(err, partition.ErrInvalidProducerEpoch):
		return kerr.InvalidProducerEpoch
	case errors.Is(err, partition.ErrFencedEpoch), errors.Is(err, partition.ErrClosed):
		return kerr.NotLeaderOrFollower
	}
	return kerr.KafkaStorageError
}
