package broker

import (
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/partition"
	"github.com/vivarium-go/vivarium/wal"
)

// coordinatorLog is a replica that leads, as package coordinator takes it.
type coordinatorLog struct{ p *localReplica }

// Bounds implements coordinator.Log.
func (l coordinatorLog) Bounds() (start, end int64) { return l.p.log.LogStart(), l.p.log.LEO() }

// Read implements coordinator.Log.
func (l coordinatorLog) Read(dst []byte, from int64, bytesMax int, upTo int64) ([]byte, error) {
	return l.p.log.Read(dst, from, bytesMax, upTo)
}

// Append implements coordinator.Log.
func (l coordinatorLog) Append(epoch int32, records []byte, guard uint64, done func(offset int64, code kerr.Code)) {
	l.p.appendOwn(epoch, records, guard, func(res backend.AppendResult) { done(res.BaseOffset, res.Code) })
}

// Replicated implements coordinator.Log.
func (l coordinatorLog) Replicated(epoch int32, end int64, done func(ok bool)) {
	p := l.p
	p.mu.Lock()
	if p.mu.closed {
		p.mu.Unlock()
		done(false)
		return
	}
	p.mu.token++
	p.mu.acks[p.mu.token] = ackWaiter{done: func(res backend.AppendResult) { done(res.Code == kerr.None) }}
	p.mu.core.WaitReplicated(epoch, end, p.mu.token)
	fx := p.drainLocked()
	p.mu.Unlock()
	p.carryOut(&fx)
}

// Unreadable implements coordinator.Log.
func (l coordinatorLog) Unreadable(err error) {
	if errors.Is(err, wal.ErrCorrupt) || errors.Is(err, partition.ErrCorrupt) {
		l.p.failed(err) // another replica is to lead
	}
}
