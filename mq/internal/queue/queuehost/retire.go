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

// After a leader has crashed, the records that it had in flight become suspects, and count a crash
// (share/suspects.go). A leader that stops in an orderly way avoids that. It first ends all deliveries, and then
// saves a change that marks no new suspects. Retire does this before a stop, and handOver after an election.

// Retire ends all deliveries before a graceful stop, and waits until the stores know that the records in flight are no
// suspects. It gives up when ctx ends, or after requestTimeout.
func (s *Service) Retire(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	s.retirement.retireAll()
	var changes []pendingChange
	for _, p := range s.livePartitions() {
		if change := p.retire(); change > 0 {
			changes = append(changes, pendingChange{p: p, change: change})
		}
	}

	w := backend.NewWaiter()
	for _, u := range changes {
		for _, known := u.p.saveOutcome(u.change, w); !known; _, known = u.p.saveOutcome(u.change, w) {
			select {
			case <-w.Woken():
			case <-ctx.Done():
				return
			}
		}
	}
}

const (
	// drainMin is how long a stopping broker waits for any verdict or dead letter. Only jobs can make it wait longer.
	drainMin = 2 * time.Second
	// longJob is the age of a running job from which a stopping broker retires its queue ahead of the others.
	longJob = 500 * time.Millisecond
)

// Drain is Retire for a broker that is about to hand its partitions over. Locks end with the leadership, so it also
// waits for the verdicts on running jobs, which would otherwise run twice. It waits for a queue until one lock duration
// after that queue's retirement, and leaves a third of ctx's time for the rest of the stop. It does not wait after
// Retire: the whole cluster is stopping.
func (s *Service) Drain(ctx context.Context) {
	if s.retirement.allRetired() {
		s.Retire(ctx)
		return
	}

	waiting := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, time.Until(deadline)/3*2)
		defer cancel()
	}

	s.drainSlowQueues(waiting)
	s.Retire(ctx)

	retiredAt := time.Now()
	busy := func(p *partition) bool {
		_, awaited := p.awaitedJob()
		return awaited || (time.Since(retiredAt) < drainMin && p.awaitsVerdicts())
	}
	for slices.ContainsFunc(s.livePartitions(), busy) {
		if retry.Sleep(waiting, retryPause) != nil {
			return
		}
	}
}

// drainSlowQueues retires the queues that have a long job, and waits for their jobs. The other queues keep delivering
// meanwhile, so that one long job does not hold them all up.
func (s *Service) drainSlowQueues(ctx context.Context) {
	began := time.Now()
	retired := map[*partition]bool{}
	for {
		busy := false
		for _, p := range s.livePartitions() {
			age, awaited := p.awaitedJob()
			if awaited && age >= longJob {
				s.retirement.retire(p.group)
			}
			if s.retirement.isRetired(p.group) && !retired[p] {
				p.retire()
				retired[p] = true
			}

			mayBecomeLong := time.Since(began) <= longJob+retryPause
			if awaited && (retired[p] || mayBecomeLong) {
				busy = true
			}
		}
		if !busy || retry.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// awaitedJob returns the age of the partition's oldest running job. It returns false if there is none, or if the queue
// has been retired for its lock duration.
func (p *partition) awaitedJob() (age time.Duration, awaited bool) {
	set := p.lock()
	defer p.mu.Unlock()
	retiredAt, retired := p.s.retirement.since(p.group)
	overdue := retired && time.Since(retiredAt).Milliseconds() >= set.LockDuration
	if p.ended.Load() || p.mu.core == nil || overdue {
		return 0, false
	}
	millis, running := p.mu.core.OldestJob(p.nowLocked())
	return time.Duration(millis) * time.Millisecond, running
}

// awaitsVerdicts reports whether the partition has locks, or changes that are not saved.
func (p *partition) awaitsVerdicts() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.ended.Load() && p.mu.core != nil && !p.mu.core.Idle()
}

// retire stops handing out records. It returns the number of the change which saves that the records in flight are no
// suspects, or 0 if nothing has to be saved.
func (p *partition) retire() (change int64) {
	p.lock()
	defer p.unlock()
	if p.mu.core == nil {
		return 0
	}
	return p.mu.core.Retire()
}

// awaitHandOver delays a claim that would make suspects, by 100 ms at most. The previous leader may learn of the
// election later than this one, and the claim would fence its handOver. A stored Window of 0 means that the previous
// leader hands out no more records.
func (p *partition) awaitHandOver() {
	read := &share.Call{Op: share.Read, Group: p.group, Part: p.Part}
	for _, pause := range [...]time.Duration{retryPause, 4 * retryPause} {
		if p.epoch == 0 || p.s.callStoreOnce(p.s.ctx, read).State.Window == 0 || retry.Sleep(p.s.ctx, pause) != nil {
			return
		}
	}
}

// handOver retires a partition whose leadership has moved. The store refuses that after the next leader's claim.
func (p *partition) handOver() {
	ctx, cancel := context.WithTimeout(p.s.ctx, requestTimeout)
	defer cancel()
	for change := p.retire(); change > 0 && !p.isSaved(change); {
		if c, _ := p.step(); c == nil { // an acknowledgement's change is in flight
			if retry.Sleep(ctx, retryPause) != nil {
				return
			}
		} else if p.s.callStoreOnce(ctx, c).Code == kerr.None {
			p.storeResponded(share.Response{})
		} else {
			return
		}
	}
}

func (p *partition) isSaved(change int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.IsSaved(change)
}

// inheritedEnd returns the first offset that was appended under this leader, or end if that is unknown.
func (p *partition) inheritedEnd(end int64) int64 {
	if code, _, offset := p.log.EpochEnd(p.epoch, p.epoch-1); code == kerr.None && offset >= 0 {
		return offset
	}
	return end
}
