package replicahost

import (
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// StateLog adapts a leading replica to coordinator.Log.
type StateLog struct {
	p                 *Replica
	suspensionChanges int64 // the replica's count when the StateLog was made, or ignoreSuspensions
}

// ignoreSuspensions is the value of StateLog.suspensionChanges in an EpochLog.
const ignoreSuspensions = -1

// Bounds implements coordinator.Log.
func (l StateLog) Bounds() (start, end int64) { return l.p.log.LogStart(), l.p.log.LEO() }

// Read implements coordinator.Log.
func (l StateLog) Read(dst []byte, from int64, bytesMax int, upTo int64) ([]byte, error) {
	dst, err := l.p.log.Read(dst, from, bytesMax, upTo)
	l.p.reportDamage(err)
	return dst, err
}

// Append implements coordinator.Log.
func (l StateLog) Append(epoch int32, records []byte, guard uint64, done func(offset int64, code kerr.Code)) {
	l.appendOwn(epoch, records, guard, func(res backend.AppendResult) { done(res.BaseOffset, res.Code) })
}

// Replicated implements coordinator.Log.
func (l StateLog) Replicated(epoch int32, end int64, done func(ok bool)) {
	p := l.p
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		done(false)
		return
	}
	p.mu.lastAckToken++
	p.mu.acks[p.mu.lastAckToken] = ackWaiter{done: func(res backend.AppendResult) { done(res.Code == kerr.None) }}
	p.mu.core.WaitReplicated(epoch, end, p.mu.lastAckToken)
	fx := p.drainLocked()
	p.mu.Unlock()
	p.carryOut(&fx)
}

// Unreadable implements coordinator.Log.
func (l StateLog) Unreadable(err error) { l.p.reportDamage(err) }

// StateLog returns the replica as the log of a coordinator. It takes no appends after a suspension, which leaves the
// outcome of earlier ones unknown: a new coordinator has to load the log.
func (p *Replica) StateLog() StateLog { return StateLog{p, p.suspensionChanges.Load()} }

// EpochLog is like StateLog, but still takes appends after a suspension. Its user must read the log again after any
// error.
func (p *Replica) EpochLog() StateLog { return StateLog{p, ignoreSuspensions} }
