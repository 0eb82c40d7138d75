package queuehost

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A message may crash the process that handles it. So after a leader has vanished, its successor counts a crash against
// each record that may have been in flight, and treats it as a suspect (sharepartition/suspects.go). A planned change
// of leader should blame no record. The old leader therefore retires each partition: it stops handing out records, and
// saves that fact in the store, which is the share coordinator. There are three occasions:
//
//   - Retire: the broker stops.
//   - Drain: the broker stops while others go on, so it also waits for the messages that receivers are working on.
//   - handOver: another broker was elected. That one waits a moment in awaitHandOver.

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
	awaitChanges(ctx, changes)
}

// awaitChanges waits until each change is saved or its partition has ended, or until ctx ends.
func awaitChanges(ctx context.Context, changes []pendingChange) {
	w := backend.NewWaiter()
	for _, pending := range changes {
		for {
			if _, known := pending.p.saveOutcome(pending.change, w); known { // otherwise the partition wakes w later
				break
			}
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
	// longJob is the age from which a stopping broker expects no quick verdict on a job.
	longJob = 500 * time.Millisecond
)

// Drain is Retire for a broker that is about to hand its partitions over. It also waits for verdicts, the
// acknowledgements of locked messages. A job is a locked message that a receiver works on. It is "bound" if its lock
// cannot pass to another leader, so that it would run twice. Drain waits for:
//
//	a bound job                                      up to the queue's LockDuration
//	another job, while it is younger than longJob    up to drainMin
//	a message that a gateway has passed to a client  up to drainMin
//	unsaved changes and unwritten dead letters       up to drainMin
//
// It leaves a third of ctx's time for the rest of the stop.
func (s *Service) Drain(ctx context.Context) {
	if s.retired.Load() { // an earlier Retire means that the whole cluster stops, so wait only for the stores
		s.Retire(ctx)
		return
	}

	waiting := ctx
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, time.Until(deadline)/3*2)
		defer cancel()
	}

	// The partitions that will take long go first, while the others still deliver.
	slow := slices.DeleteFunc(s.livePartitions(), func(p *partition) bool { return !p.hasLongBoundJob() })
	for _, p := range slow {
		p.retire()
	}
	awaitVerdicts(waiting, slow)

	s.Retire(ctx)
	awaitVerdicts(waiting, slices.DeleteFunc(s.livePartitions(), func(p *partition) bool { return slices.Contains(slow, p) }))
}

// awaitVerdicts waits for partitions that have just been retired, for one lock duration at most.
func awaitVerdicts(ctx context.Context, partitions []*partition) {
	began := time.Now()
	var wait retry.Lasting // takes each poll as a failure, and says when a long wait should be logged
	for _, p := range partitions {
		for p.holdsUpStop(time.Since(began)) {
			if lasted, report := wait.Failed(time.Now()); report {
				p.s.cfg.Logger.Warn("the broker's stop waits for a running job that no other broker can take over", "queue", p.group, "for", lasted,
					"cure", "stop the queue's receivers first; otherwise the wait ends after its LockDuration")
			}
			if retry.Sleep(ctx, retryPause) != nil {
				return
			}
		}
	}
}

// isBoundJob reports whether a lock is that of a job which cannot go on under another leader: its receiver cannot
// ask that leader for the lock (Reclaimable), or no other replica is in sync. A gateway's message (Relayed) is no job.
func (p *partition) isBoundJob(l sharepartition.HeldLock) bool {
	if !l.Reclaimable {
		return !l.Relayed
	}
	replicas := p.s.cfg.Cluster.Image().Partition(p.topicName(), p.Index)
	return replicas != nil && len(replicas.State.ISR) < 2
}

func (p *partition) hasLongBoundJob() bool {
	p.lock()
	defer p.mu.Unlock()
	return p.mu.core != nil && p.mu.core.HasLock(p.nowLocked(), func(l sharepartition.HeldLock) bool {
		return l.Age >= longJob.Milliseconds() && p.isBoundJob(l)
	})
}

// holdsUpStop reports whether a broker that has waited for some time goes on waiting for the partition.
func (p *partition) holdsUpStop(waited time.Duration) bool {
	settings := p.lock()
	defer p.mu.Unlock()
	if p.ended.Load() || p.mu.core == nil {
		return false
	}
	if waited < drainMin && !p.mu.core.AllWritten() {
		return true
	}

	return p.mu.core.HasLock(p.nowLocked(), func(l sharepartition.HeldLock) bool {
		if p.isBoundJob(l) {
			return waited.Milliseconds() < settings.LockDuration
		}
		mayEndSoon := l.Relayed || l.Age < longJob.Milliseconds()
		return mayEndSoon && waited < drainMin
	})
}

// retire stops handing out records. It returns the number of the change which saves that the records in flight are no
// suspects, or 0 if nothing has to be saved.
func (p *partition) retire() (change int64) {
	p.lock()
	defer p.unlock()      // unlike p.mu.Unlock, this wakes the goroutine that saves changes
	if p.mu.core == nil { // the state is not loaded yet, so nothing was handed out
		return 0
	}
	return p.mu.core.Retire()
}

// awaitHandOver runs on a new leader before it claims the state in the store, which fences the previous leader. That
// broker may learn of the election later than this one, so it gets up to 100 ms for handOver. The stored Window is how
// many more records it may hand out; at 0 there is nothing to wait for. It returns its last read of the store.
func (p *partition) awaitHandOver() (stored storedProgress) {
	for _, pause := range [...]time.Duration{retryPause, 4 * retryPause} {
		stored = p.readBeforeClaim()
		if stored.State.Window == 0 || retry.Sleep(p.s.ctx, pause) != nil {
			break
		}
	}
	return stored
}

// handOver retires a partition whose leadership has moved. The store refuses that after the next leader's claim.
func (p *partition) handOver() {
	ctx, cancel := context.WithTimeout(p.s.ctx, requestTimeout)
	defer cancel()
	change := p.retire()
	for change > 0 && !p.isSaved(change) {
		c, _ := p.step() // the next change to save
		if c == nil {    // an acknowledgement's change is in flight
			if retry.Sleep(ctx, retryPause) != nil {
				return
			}
			continue
		}
		if p.s.callStoreOnce(ctx, c).Code != kerr.None {
			return
		}
		p.storeResponded(share.Response{Code: kerr.None})
	}
}

func (p *partition) isSaved(change int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.core.IsSaved(change)
}
