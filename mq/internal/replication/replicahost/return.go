package replicahost

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A data directory that has gone offline returns without a restart:
//
//  1. Its replicas fail, and markOffline records that in their states.
//  2. Then the host closes them and the directory. Their high watermarks stay in memory, as evidence (R17).
//  3. When the path leads to the same directory again and takes writes, the host opens it, and leaves the ISRs that a
//     start would leave (R9).
//  4. run opens the replicas as after a start, so they compare their logs or catch up before they lead.

// outage is the time in which a data directory is offline. tendDisk owns it.
type outage struct {
	*Host
	dir *logdir.Dir
	// ends are the logs that are suspect only because their last records may have gone to another file system.
	ends map[logdir.Key]logEnd
	said string // the last obstacle that was logged
}

// logEnd is where a log ended when it was closed, and the partition's leader epoch at that time.
type logEnd struct {
	replicastate.Position
	leaderEpoch int32
}

// tendDisk uses a data directory and its successors, until the host ends. One that keeps failing stays away for longer
// each time.
func (h *Host) tendDisk(d *logdir.Dir) {
	for failures := 1; d != nil; failures++ {
		began := time.Now()
		if d.Failure() == nil {
			h.watchDisk(d)
		}
		if time.Since(began) > 2*reopenBackoff.Max {
			failures = 1
		}
		o := outage{Host: h, dir: d, ends: map[logdir.Key]logEnd{}}
		d = o.await(time.Now().Add(reopenBackoff.Delay(failures)))
	}
}

// await returns the directory's successor, not before a time; nil if the host ends first.
func (o *outage) await(notBefore time.Time) *logdir.Dir {
	if o.dir.Failure() != nil { // otherwise the host is ending
		o.dir.Fence()
	}
	for attempts := 0; retry.Sleep(o.ctx, logdir.ProbePeriod) == nil; {
		session := o.view.Session()
		if session == nil || session.Incarnation() < 0 || !o.closeReplicas(session) {
			continue
		}
		o.dir.Retire()
		if time.Now().Before(notBefore) {
			continue
		}
		back, err := o.dirs.Reopen(o.dir, o.view.ClusterID())
		if err == nil {
			if err = o.admit(session, back); err == nil {
				return back.Dir
			}
			back.Abort()
			attempts++
			notBefore = time.Now().Add(reopenBackoff.Delay(attempts))
		}
		if err.Error() != o.said && o.ctx.Err() == nil {
			o.said = err.Error()
			o.log.Warn("an offline data directory cannot be used yet", "dir", o.dir.Label(), "err", err)
		}
	}
	return nil
}

// closeReplicas closes the directory's replicas once their partitions have moved on, and reports whether all are
// closed.
func (o *outage) closeReplicas(session *zksession.Session) bool {
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()
	img, open := o.view.Image(), o.replicasIn(o.dir)
	var ready []*Replica
	var working bulkio.Group
	for _, p := range open {
		p.failWithDisk()
		switch t, mp := o.assigned(img, p.key); {
		case mp == nil || mp.Version < 0:
		case o.markDue(img, t, p.key.Index) != nil:
			o.markSoon()
			continue
		case !p.mayReopen(mp):
			working.Go(func() { _, _ = session.AmendState(ctx, t, p.key.Index, p.endEpoch) }) // the next round tries again
			continue
		case errors.Is(o.dir.Failure(), logdir.ErrVanished) && !o.dir.Relaxes(t.ID) && p.verified() && !o.repairs.pending(p.key):
			end := p.log.SyncedEnd()
			o.ends[p.key] = logEnd{replicastate.Position{Epoch: p.log.EpochAt(end - 1), End: end}, mp.State.LeaderEpoch}
		}
		ready = append(ready, p)
		working.Go(func() { _ = p.close(false) }) // run must not wait for this disk
	}
	working.Wait()
	defer o.pauseRun()()
	for _, p := range ready {
		if o.ByKey(p.key) == p {
			o.closeBroken(p)
		}
	}
	if len(o.replicasIn(o.dir)) > 0 {
		return false
	}
	o.closeFetchersOf(o.dir)
	o.repairs.forget(o.dir)
	return true
}

// admit takes a directory into use that is open again.
func (o *outage) admit(session *zksession.Session, back *logdir.Return) error {
	ctx := session.Context()
	if err := o.acceptWhole(ctx, session, back.Dir); err != nil {
		return err
	}
	if err := o.leaveUntrusted(ctx, session, back.Judge); err != nil {
		return err
	}
	if err := back.Dir.NoteBoot(); err != nil {
		return err
	}
	resume := o.pauseRun() // which notes the relaxed topics in the directory before it opens a log there
	deleted, twice := back.Commit()
	o.repairs.forget(o.dir)
	for name := range o.view.Image().Topics.Keys() {
		o.mayHaveStrays(name)
	}
	o.ChangedAll()
	resume()
	wake.Up(o.moves.wake)
	o.log.Info("a data directory is online again", "dir", back.Dir.Label())
	if twice != nil {
		o.log.Error("replicas are in two data directories: remove the older copies before the next start", "err", twice)
	}
	for _, id := range deleted {
		if err := back.Dir.RemoveTopic(id); err != nil {
			o.log.Warn("a deleted topic's data cannot be deleted", "id", id.String(), "dir", back.Dir.Label(), "err", err)
		}
	}
	return nil
}

// acceptWhole lets the last replicas in sync lead again whose logs have come back with all that they had.
func (o *outage) acceptWhole(ctx context.Context, session *zksession.Session, d *logdir.Dir) error {
	img := o.view.Image()
	for key, had := range o.ends {
		t, mp := o.assigned(img, key)
		if mp == nil || !slices.Contains(mp.State.Suspect, o.self) {
			continue
		}
		settings, whole := o.cfg.TopicSettings(img, t), false
		if log, err := o.openLog(d, key, &settings, nil); err == nil {
			whole = log.LEO() >= had.End && (had.Epoch < 0 || log.EpochAt(had.End-1) == had.Epoch)
			log.Abort()
		}
		if !whole {
			o.logOffline(t.Name, key.Index, "what was written while its data directory was unmounted or replaced")
			continue
		}
		_, err := session.AmendState(ctx, t, key.Index, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
			next := s.Clone()
			next.Suspect = slices.DeleteFunc(next.Suspect, func(b int32) bool { return b == o.self })
			return next, s.LeaderEpoch == had.leaderEpoch && !next.Equal(s)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// replicasIn returns the open replicas of a directory.
func (h *Host) replicasIn(d *logdir.Dir) []*Replica {
	return slices.DeleteFunc(h.All(), func(p *Replica) bool { return p.dir.Load() != d })
}
