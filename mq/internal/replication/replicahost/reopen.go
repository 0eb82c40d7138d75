package replicahost

import (
	"context"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
)

// A log whose write or sync has failed takes no more appends (K15). Its files are whole up to the failure, so it needs
// no new copy: once its directory takes writes again, the host opens it anew, as a restart would.

// reopenBackoff is the pause before failed replicas are opened again. It grows while they keep failing, and begins anew
// after twice its maximum without a failure.
var reopenBackoff = retry.Backoff{First: 2 * time.Second, Max: 5 * time.Minute}

// failures is what tendRepairs remembers about the attempts to reopen replicas.
type failures struct {
	attempts     int
	due, lastTry time.Time // due is zero while no replica has failed
}

// retryOpens makes run apply the image again while replicas fail to open although they are not damaged, as for lack of
// descriptors or space. It runs until the host ends.
func (h *Host) retryOpens() {
	attempts, lastTry := 0, time.Now()
	for woken(h, h.wakeOpens) {
		attempts++
		if time.Since(lastTry) > 2*reopenBackoff.Max {
			attempts = 1
		}
		if retry.Sleep(h.ctx, reopenBackoff.Delay(attempts)) == nil {
			lastTry = time.Now()
			h.ChangedAll()
		}
	}
}

// reopenLater makes tendRepairs visit a replica that has failed.
func (h *Host) reopenLater(p *Replica) {
	h.failed.add(p)
	wake.Up(h.repairs.wake)
}

// reopenRound passes the failed replicas to run that can be opened again, and reports whether others wait.
func (h *Host) reopenRound(f *failures) (waiting bool) {
	failed := h.failed.take()
	for p := range failed {
		d, _ := h.repairs.of(p.key)
		_, mp := h.assigned(h.view.Image(), p.key)
		down := h.ByKey(p.key) == p || h.isBroken(p.key) // the second after an attempt that has failed
		if d != nil || mp == nil || !down || p.dir.Load().Failure() != nil || h.dirs.IsRefused(p.key) {
			delete(failed, p)
		}
	}
	if len(failed) == 0 {
		f.due = time.Time{}
		return false
	}
	if f.due.IsZero() {
		if time.Since(f.lastTry) > 2*reopenBackoff.Max {
			f.attempts = 0
		}
		f.due = time.Now().Add(reopenBackoff.Delay(f.attempts + 1))
	}
	if session := h.view.Session(); session != nil && session.Incarnation() >= 0 && !time.Now().Before(f.due) {
		f.due = time.Now().Add(reopenBackoff.First)
		if h.reopenReady(session, failed) {
			f.attempts, f.lastTry, f.due = f.attempts+1, time.Now(), time.Time{}
		}
	}
	for p := range failed {
		h.failed.add(p)
	}
	return true
}

// reopenReady moves the replicas whose directories work from failed to run's queue, and reports whether there were any.
func (h *Host) reopenReady(session *zksession.Session, failed map[*Replica]struct{}) bool {
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	img, works := h.view.Image(), map[*logdir.Dir]bool{}
	var ready []*Replica
	var writing bulkio.Group
	for p := range failed {
		d := p.dir.Load()
		if _, asked := works[d]; !asked {
			works[d] = d.Revive()
		}
		switch t, mp := h.assigned(img, p.key); {
		case mp == nil || !works[d] || h.markDue(img, t, p.key.Index) != nil:
		case p.mayReopen(mp):
			ready = append(ready, p)
			delete(failed, p)
		default:
			writing.Go(func() { _, _ = session.AmendState(ctx, t, p.key.Index, p.endEpoch) }) // the next round tries again
		}
	}
	writing.Wait()
	h.repairs.mu.Lock()
	h.repairs.mu.reopen = append(h.repairs.mu.reopen, ready...)
	h.repairs.mu.Unlock()
	if len(ready) > 0 {
		h.wakeUp()
	}
	return len(ready) > 0
}

// mayReopen reports whether the partition has moved on from the failed replica. The log may come back without its
// unsynced tail, so it must neither stay in an ISR that others can lead, nor write in its old epoch again.
func (p *Replica) mayReopen(mp *metadata.Partition) bool {
	s, self, epoch := mp.State, p.host.self, p.Role().Epoch
	return (len(s.ISR) < 2 || !slices.Contains(s.ISR, self)) && (s.LeaderEpoch > epoch || (s.LeaderEpoch == epoch && s.Leader != self))
}

// endEpoch is the amendment that ends the epoch of a failed leader which is alone in sync. The controller elects it
// again.
func (p *Replica) endEpoch(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
	if s.Leader != p.host.self || s.LeaderEpoch != p.Role().Epoch {
		return s, false
	}
	next, _ := replicastate.Leave(s, p.host.self)
	if len(s.ISR) < 2 {
		next.Suspect = s.Suspect // it has synced all that it acknowledged, or markDue has made it suspect
	}
	return next, true
}

// closeFailed closes the failed replicas that may be opened again, and adds their topics to those that run applies.
func (h *Host) closeFailed(topics map[string]struct{}) {
	h.repairs.mu.Lock()
	ready := h.repairs.mu.reopen
	h.repairs.mu.reopen = nil
	h.repairs.mu.Unlock()
	if len(ready) == 0 {
		return
	}
	h.log.Info("opening failed replicas again: their disks take writes", "replicas", len(ready))
	for _, p := range ready {
		if h.ByKey(p.key) == p {
			h.closeBroken(p)
		}
		topics[p.topic] = struct{}{}
		h.reopenLater(p) // in case it cannot be opened
	}
}

// closeBroken closes a replica that is to be opened again as after a start, with its high watermark as the evidence of
// what it has had.
func (h *Host) closeBroken(p *Replica) {
	p.mu.Lock()
	hw := p.mu.core.Checkpoint()
	p.mu.Unlock()
	p.dir.Load().KeepWatermark(p.key, hw)
	h.opened(p.key, partition.ErrClosed)
	h.release(p, false)
}
