package queuehost

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// After a leader has crashed, the records that it had in flight become suspects and run one at a time
// (share/suspects.go). A leader that stops in an orderly way avoids that cost. It first ends all deliveries, and then
// saves a change that marks no new suspects. Retire does this before a stop, and handOver after an election.

// Retire ends all deliveries before a graceful stop, and waits until the stores know that the records in flight are no
// suspects. It gives up when ctx ends, or after requestTimeout.
func (s *Service) Retire(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	s.retired.Store(true)
	var changes []pendingChange
	for _, p := range s.livePartitions() {
		if change := p.retire(); change > 0 {
			changes = append(changes, pendingChange{p: p, change: change})
		}
	}

	w := backend.NewWaiter()
	for _, u := range changes {
		for _, known := u.p.outcome(u.change, w); !known; _, known = u.p.outcome(u.change, w) {
			select {
			case <-w.Woken():
			case <-ctx.Done():
				return
			}
		}
	}
}

// drainMax bounds how long a stopping broker waits for running handlers. Its partitions deliver nothing meanwhile.
const drainMax = 2 * time.Second

// Drain is Retire for a broker that is about to hand its partitions over. Locks end with the leadership, so it also
// waits for the verdicts on the messages that are being handled, which would otherwise run twice. That takes drainMax
// at most, and a quarter of the time that ctx has left. It does not wait after Retire: the whole cluster is stopping.
func (s *Service) Drain(ctx context.Context) {
	retired := s.retired.Load()
	s.Retire(ctx)
	if retired {
		return
	}

	wait := drainMax
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/4)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for slices.ContainsFunc(s.livePartitions(), (*partition).awaitsVerdicts) {
		if retry.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// awaitsVerdicts reports whether the partition has locks, or changes that are not saved.
func (p *partition) awaitsVerdicts() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.ended.Load() && p.mu.core != nil && !p.mu.core.Idle()
}

// retire returns the change of share.Partition.Retire.
func (p *partition) retire() (change int64) {
	p.lock()
	defer p.unlock()
	if p.mu.core == nil {
		return 0
	}
	return p.mu.core.Retire()
}

// awaitHandOver delays a claim that would make suspects, by 100 ms at most. The previous leader may learn of the
// election later than this one, and the claim would fence its handOver.
func (p *partition) awaitHandOver() {
	read := &share.Call{Op: share.Read, Group: p.group, Part: p.Part}
	for _, pause := range [...]time.Duration{retryPause, 4 * retryPause} {
		if p.epoch == 0 || p.s.callOnce(p.s.ctx, read).State.Window == 0 || retry.Sleep(p.s.ctx, pause) != nil {
			return
		}
	}
}

// handOver retires a partition whose leadership has moved. The store refuses that after the next leader's claim.
func (p *partition) handOver() {
	ctx, cancel := context.WithTimeout(p.s.ctx, requestTimeout)
	defer cancel()
	for change := p.retire(); change > 0 && !p.has(change); {
		if c, _ := p.step(); c == nil { // an acknowledgement's change is in flight
			if retry.Sleep(ctx, retryPause) != nil {
				return
			}
		} else if p.s.callOnce(ctx, c).Code == kerr.None {
			p.storeResponded(share.Response{})
		} else {
			return
		}
	}
}

func (p *partition) has(change int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.Has(change)
}

// inheritedEnd returns the first offset that was appended under this leader, or end if that is unknown.
func (p *partition) inheritedEnd(end int64) int64 {
	if code, _, offset := p.log.EpochEnd(p.epoch, p.epoch-1); code == kerr.None && offset >= 0 {
		return offset
	}
	return end
}
