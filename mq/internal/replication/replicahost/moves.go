package replicahost

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A replica can move to another data directory of its broker while it is in use (KIP-113). Invariant: after a crash,
// exactly one of its copies counts as the replica.
//
//  1. moveTo records the future copy in its directory, and queues the move.
//  2. Partition.Move copies the segments byte for byte, and Commit switches over in the steps of logdir.Stage. The
//     replica's core, coordinators and open transactions go on.
//  3. sweep deletes the copy that is left over.
//
// The files are copied because a second replica that fetched from the first, as in Kafka, would lose the producers of
// deleted batches.
//
// Each directory durably records the stage of its copy. The source and the target go through (current, future) while
// the copy grows, (current, ready) when it is complete, (obsolete, ready), from which on a restart takes the target,
// and (obsolete, current). Dir.Staged lists the copies that are not current.

// moveRatePeriod is how soon a throttled move notices that the rate has changed.
const moveRatePeriod = 200 * time.Millisecond

// mover is the queue of moves. One goroutine carries them out, one after the other.
type mover struct {
	env
	replicas   *registry
	watermarks *watermarkFiles
	repairing  func(logdir.Key) bool
	reportSoon func() // has the offline replicas reported again
	applySoon  func() // has the host apply the metadata again

	wake chan struct{} // wakes run
	// lock is held while a move is requested, committed or cleaned up. It is a channel because it is held across I/O.
	lock chan struct{}

	mu    sync.Mutex
	queue []*dirMove
}

// dirMove is the move of one replica.
type dirMove struct {
	p         *Replica
	to        *logdir.Dir
	cancelled atomic.Bool
	copyBytes atomic.Int64
	copyEnd   atomic.Int64 // the offset at which the copy ends so far
}

func (ms *mover) all() []*dirMove {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return slices.Clone(ms.queue)
}

// of returns a partition's move; nil if it has none.
func (ms *mover) of(key logdir.Key) *dirMove {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if i := slices.IndexFunc(ms.queue, func(m *dirMove) bool { return m.p.key == key }); i >= 0 {
		return ms.queue[i]
	}
	return nil
}

func (ms *mover) add(m *dirMove) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.queue = append(ms.queue, m)
}

func (ms *mover) remove(m *dirMove) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.queue = slices.DeleteFunc(ms.queue, func(other *dirMove) bool { return other == m })
}

// unlockAndWake releases lock, and wakes run, which may have a move to begin or a copy to delete.
func (ms *mover) unlockAndWake() {
	<-ms.lock
	wake.Up(ms.wake)
}

// moveTo begins to move a replica, and cancels any other move of it. If the replica is in that directory already, it
// only cancels.
func (ms *mover) moveTo(p *Replica, to *logdir.Dir) error {
	ms.lock <- struct{}{}
	defer ms.unlockAndWake()
	if _, err := ms.dirs.Home(p.key); err != nil {
		return err
	}
	if ms.ctx.Err() != nil {
		return kerr.ErrClosed
	}

	if m := ms.of(p.key); m != nil {
		if m.p == p && m.to == to {
			return nil
		}
		m.cancelled.Store(true)
		ms.remove(m)
		_ = m.to.SetStage(p.key, logdir.StageObsolete) // at worst the next start takes the move up again
	}
	if p.dir.Load() == to {
		return nil
	}

	if ms.replicas.byKey(p.key) != p { // the replica was removed or replaced meanwhile
		return kerr.ErrClosed
	}
	if err := to.SetStage(p.key, logdir.StageFuture); err != nil {
		return err
	}
	ms.add(&dirMove{p: p, to: to})
	return nil
}

// resume restarts the moves that the last process did not finish.
func (ms *mover) resume() {
	ms.lock <- struct{}{}
	defer ms.unlockAndWake()
	for _, d := range ms.dirs.Online() {
		for key, s := range d.Staged() {
			p := ms.replicas.byKey(key)
			elsewhere := p != nil && p.dir.Load() != d
			if s == logdir.StageObsolete || !elsewhere || ms.of(key) != nil {
				continue
			}
			if s != logdir.StageFuture { // the copy was ready, but transfer starts it over
				if err := d.SetStage(key, logdir.StageFuture); err != nil {
					continue
				}
			}
			ms.add(&dirMove{p: p, to: d})
		}
	}
}

// run carries out moves until the host ends.
func (ms *mover) run() {
	var removals removalRetry
	defer removals.stop()
	for wake.Wait(ms.ctx, ms.wake) {
		err := ms.dirs.Each(ms.sweep)
		removals.retryUnless(err == nil, func() { wake.Up(ms.wake) })
		if err != nil && ms.ctx.Err() == nil {
			ms.log.Warn("the copy that a move between data directories has left cannot be deleted", "err", err)
		}
		if all := ms.all(); len(all) > 0 && ms.ctx.Err() == nil {
			ms.move(all[0])
			wake.Up(ms.wake) // to delete the copy that is left over, and to begin the next move
		}
	}
}

// sweep deletes the copies in a directory that no move needs. It keeps those of replicas that the broker refuses to
// open: such a copy may be the only one.
func (ms *mover) sweep(d *logdir.Dir) error {
	ms.lock <- struct{}{}
	defer func() { <-ms.lock }() // without waking run, which would repeat a failed sweep at once
	needed := map[logdir.Key]bool{}
	for _, m := range ms.all() {
		needed[m.p.key] = m.to == d
	}
	for key := range d.Staged() {
		if needed[key] || ms.dirs.IsRefused(key) || ms.ctx.Err() != nil {
			continue
		}
		if err := ms.watermarks.save(d); err != nil { // the file must not name the replica once its stage is gone
			return err
		}
		if err := d.Unstage(key); err != nil {
			return err
		}
		if ms.view.Image().TopicByID(key.Topic) == nil {
			_ = d.RemoveTopicIfEmpty(key.Topic) // an empty folder does no harm
			ms.applySoon()                      // the copy may have blocked the topic's deletion
		}
	}
	return nil
}

// transfer copies the replica into an empty folder of the target directory, and switches over to the copy.
func (ms *mover) transfer(m *dirMove) error {
	if err := ms.abortReason(m); err != nil {
		return err
	}
	if err := m.to.RemovePartition(m.p.key); err != nil {
		return err
	}
	return m.p.log.Move(m.to.LogConfig(m.p.key), moveSteps{
		copied: func(piece int, size, end int64) error { return ms.afterPiece(m, piece, size, end) },
		commit: func() error { return ms.commit(m) },
	})
}

// move carries out a move, and logs the outcome. A move that fails is not tried again.
func (ms *mover) move(m *dirMove) {
	from := m.p.dir.Load()
	defer ms.remove(m)
	err := ms.transfer(m)

	log := ms.log.With("topic", m.p.topic, "partition", m.p.key.Index, "from", from.Label(), "to", m.to.Label())
	switch {
	case err == nil:
		log.Info("moved a replica to another data directory", "bytes", m.p.log.Size())
		m.p.changeFetcher()
		m.p.failIfDirOffline()
		ms.reportSoon()
	case !errors.Is(ms.abortReason(m), context.Canceled):
		log.Error("a replica could not be moved to another data directory", "err", err, "cure", logdir.DiskCure)
		from.ProbeSoon()
		m.to.ProbeSoon()
	}
}

// abortReason returns why the move cannot go on, or nil.
func (ms *mover) abortReason(m *dirMove) error {
	switch {
	case m.cancelled.Load() || ms.replicas.byKey(m.p.key) != m.p || ms.ctx.Err() != nil:
		return context.Canceled
	case m.to.Full():
		return logdir.ErrFull
	case ms.repairing(m.p.key):
		return errors.New("the replica is damaged, or being repaired")
	}
	return errors.Join(m.p.dir.Load().Failure(), m.to.Failure())
}

// moveSteps implements partition.Mover.
type moveSteps struct {
	copied func(piece int, size, end int64) error
	commit func() error
}

func (s moveSteps) Copied(piece int, size, end int64) error { return s.copied(piece, size, end) }

func (s moveSteps) Commit() error { return s.commit() }

// afterPiece records a move's progress, and sleeps for as long as the copied piece takes at the throttled rate. It
// sleeps in steps of moveRatePeriod, and reads the rate again after each.
func (ms *mover) afterPiece(m *dirMove, pieceBytes int, size, end int64) error {
	m.copyBytes.Store(size)
	m.copyEnd.Store(end)

	for bytesOwed := float64(pieceBytes); bytesOwed > 0 && ms.abortReason(m) == nil; {
		settings := ms.cfg.Dynamic(ms.view.Image())
		rate := settings.Rate(brokercfg.MoveThrottle)
		if rate == 0 { // not throttled
			break
		}
		_ = retry.Sleep(ms.ctx, min(moveRatePeriod, time.Duration(bytesOwed/rate*float64(time.Second))))
		bytesOwed -= rate * moveRatePeriod.Seconds()
	}
	return ms.abortReason(m)
}

// commit makes the copy the replica, in the steps that logdir.Stage lists.
func (ms *mover) commit(m *dirMove) error {
	key := m.p.key
	ms.lock <- struct{}{}
	defer ms.unlockAndWake()
	if err := errors.Join(ms.abortReason(m), m.to.CheckIdentity()); err != nil {
		return err
	}

	if err := m.to.SetStage(key, logdir.StageReady); err != nil {
		return err
	}

	defer ms.remove(m)
	if err := m.swapStages(); err != nil { // it is unknown which copy counts on the disks, so neither may be used
		err = fmt.Errorf("%w: %w", partition.ErrInDoubt, err)
		ms.dirs.Refuse(key, err)
		return err
	}

	ms.dirs.Rehome(key, m.to)
	m.p.dir.Store(m.to)
	ms.watermarks.dirty.Store(true)
	return nil
}

// swapStages marks the old copy as obsolete, and then the new copy as the replica.
func (m *dirMove) swapStages() error {
	if err := m.p.dir.Load().SetStage(m.p.key, logdir.StageObsolete); err != nil {
		return err
	}
	return m.to.SetStage(m.p.key, logdir.StageCurrent)
}
