package replicas

import (
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/mq/internal/replica"
)

// acksOwn is acks=all for what a coordinator on this broker writes: it has to know what becomes of it, however long that takes.
const acksOwn = -2

// Cold implements backend.Partition.
func (p *Replica) Cold(size int) bool { return p.log.Cold(size) }

// Append implements backend.Partition.
func (p *Replica) Append(records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	in, err := p.log.Inspect(records, time.Now().UnixMilli(), budget)
	if err != nil {
		done(p.failedAppend(err))
		return
	}
	p.appendInspected(-1, in, acks, done)
}

// AppendAlone implements backend.Partition.
func (p *Replica) AppendAlone(records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	p.serving.Add(1)
	p.Append(records, budget, acks, done)
	followers := make([]backend.Watcher, 0, 4)
	p.mu.Lock()
	p.serving.Add(-1)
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

// appendInspected appends in a leader epoch, -1 for whatever it is. The records were read before the log is locked, so that no other append waits for that.
func (p *Replica) appendInspected(epoch int32, in partition.Inspected, acks int16, done func(backend.AppendResult)) {
	p.appendWith(epoch, acks, func(epoch int32) (partition.Appended, error) {
		if p.disk.Load().Refuses(p.topic) {
			return partition.Appended{}, logdir.ErrFull
		}
		end := p.log.LEO()
		a, err := p.log.AppendAsLeader(epoch, in, time.Now().UnixMilli())
		if err == nil && !a.Duplicate {
			p.traffic.recordsIn.Add(p.log.LEO() - end)
			p.traffic.bytesIn.Add(int64(in.Len()))
		}
		return a, err
	}, done)
}

// appendWith has the log appended to between the core's Begin and its End.
func (p *Replica) appendWith(epoch int32, acks int16, change func(epoch int32) (partition.Appended, error), done func(backend.AppendResult)) {
	p.lockLog()
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		p.unlockLog()
		done(refused(kerr.NotLeaderOrFollower))
		return
	}
	epoch, code := p.mu.core.BeginAppend(epoch, acks < 0)
	p.mu.Unlock()
	if code != kerr.None {
		p.unlockLog()
		if code == replica.Busy {
			code = kerr.NotLeaderOrFollower
		}
		p.traffic.produced(code)
		res := refused(code)
		if code == kerr.NotEnoughReplicas { // the leader says so, and knows its log
			res.LogStart = p.log.LogStart()
		}
		done(res)
		return
	}
	a, err := change(epoch)
	p.finishAppend(epoch, a, err, acks, done)
}

// failedAppend counts an append that err prevented, and returns its result. As in Kafka, it tells the log's start where the log has decided.
func (p *Replica) failedAppend(err error) backend.AppendResult {
	res := refused(appendCode(err))
	p.traffic.produced(res.Code)
	if res.Code != kerr.KafkaStorageError {
		res.Message = err.Error()
	}
	switch res.Code {
	case kerr.KafkaStorageError, kerr.NotLeaderOrFollower, kerr.CorruptMessage, kerr.MessageTooLarge:
	default:
		res.LogStart = p.log.LogStart()
	}
	var records *partition.RecordsError
	if errors.As(err, &records) {
		res.Records = records.Records
	}
	return res
}

// finishAppend ends the bracket around an append, and answers or queues the producer. The log is locked, and unlocked here.
func (p *Replica) finishAppend(epoch int32, a partition.Appended, err error, acks int16, done func(backend.AppendResult)) {
	res := backend.AppendResult{BaseOffset: a.BaseOffset, LogAppendTime: a.LogAppendTime, LogStart: a.LogStart}
	if err != nil {
		res = p.failedAppend(err)
	} else {
		p.traffic.produced(kerr.None)
	}
	p.mu.Lock()
	switch {
	case err == nil:
		p.endAppendLocked()
		if acks != 0 {
			p.mu.token++
			p.mu.acks[p.mu.token] = ackWaiter{done, res}
			switch acks {
			case acksOwn:
				p.mu.core.WaitReplicated(epoch, a.NextOffset, p.mu.token)
			case -1:
				p.mu.core.WaitAll(epoch, a.NextOffset, p.mu.token)
			default:
				p.mu.core.WaitSynced(epoch, a.NextOffset, p.mu.token)
			}
		}
		for _, w := range p.mu.watchers {
			if w.follower && p.serving.Load() == 0 {
				w.w.Wake()
			}
		}
	case p.log.Err() != nil:
		p.mu.core.Fail()
	default:
		p.endAppendLocked()
	}
	fx := p.drainLocked()
	p.mu.Unlock()
	p.unlockLog()
	if err != nil || acks == 0 {
		done(res)
	}
	p.carryOut(&fx)
}

// endAppendLocked ends the bracket around an append. The sync may have been faster than this: the core is told again.
func (p *Replica) endAppendLocked() {
	c := p.coreLocked()
	c.EndAppend(p.log.LEO())
	c.Synced(p.log.SyncedEnd())
	p.use()
	if p.mu.retains && p.log.RetentionDue() {
		p.host.retainSoon(p)
	}
}

// appendCode is the protocol's name for why an append failed.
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
		return kerr.RequestTimedOut // every producer sends the batch again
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
