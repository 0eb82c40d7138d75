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

// A data directory that has gone offline returns without a restart. Invariant: its replicas are trusted no more than
// they would be after a restart.
//
//  1. Its replicas fail, and offlineMarks records that in their states.
//  2. Then the host closes them and the directory. Their high watermarks stay in memory, as evidence (R17).
//  3. When the path leads to the same directory again and takes writes, the host opens it, and leaves the ISRs that a
//     start would leave (R9).
//  4. run opens the replicas as after a start, so they compare their logs or catch up before they lead.

// outage is what superviseDir remembers while a data directory is offline.
type outage struct {
	dir *logdir.Dir
	// ends are the logs that are suspect only because their last records may have gone to another file system.
	ends      map[logdir.Key]logEnd
	lastError string // the last error that was logged
}

// logEnd is where a log ended when it was closed, and the partition's leader epoch at that time.
type logEnd struct {
	replicastate.Position
	leaderEpoch int32
}

// superviseDir watches a data directory and brings it back after each failure, until the host ends. A directory that
// keeps failing stays offline for longer each time.
func (h *Host) superviseDir(d *logdir.Dir) {
	for failures := 1; d != nil; failures++ {
		began := time.Now()
		if d.Failure() == nil {
			h.watchDisk(d)
		}

		if time.Since(began) > 2*reopenBackoff.Max {
			failures = 1
		}
		o := &outage{dir: d, ends: map[logdir.Key]logEnd{}}
		d = h.awaitReturn(o, time.Now().Add(reopenBackoff.Delay(failures)))
	}
}

// watchDisk scrubs and watches a directory until it fails, and then takes its replicas offline.
func (h *Host) watchDisk(d *logdir.Dir) {
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	if h.cfg.LogScrubBytesPerSecond > 0 {
		h.wg.Go(func() { h.repairs.Scrub(ctx, d, h.replicas.forRepair, h.watermarks.save) })
	}
	h.wg.Go(func() { d.WatchSpace(ctx, h.upkeep.Shrink) })

	watch := d.AwaitFailure
	if h.dirs.Several() {
		watch = d.Watch
	}
	err := watch(h.ctx)
	if err == nil {
		return
	}

	lost := h.replicas.inDir(d)
	h.log.Error(logdir.OfflineMessage, "dir", d.Path(), "replicas", len(lost), "err", err)
	for _, p := range lost {
		p.failWithDisk()
	}
	h.marks.updateSoon()
	h.wakeUp()       // a topic's deletion may have failed in this directory
	_ = d.Distrust() // if this fails too, offlineMarks has marked the affected replicas as suspect
}

// awaitReturn waits until the directory can be opened again, which it does not try before notBefore. It returns the new
// Dir, or nil if the host ends first.
func (h *Host) awaitReturn(o *outage, notBefore time.Time) *logdir.Dir {
	if o.dir.Failure() != nil { // otherwise the host is ending
		o.dir.Fence()
	}
	for attempts := 0; retry.Sleep(h.ctx, logdir.ProbePeriod) == nil; {
		session := h.registeredSession()
		if session == nil || !h.closeReplicas(o, session) {
			continue
		}
		o.dir.Retire()
		if time.Now().Before(notBefore) {
			continue
		}

		back, err := h.dirs.Reopen(o.dir, h.view.ClusterID())
		if err == nil {
			if err = h.admit(o, session, back); err == nil {
				return back.Dir
			}
			back.Abort()
			attempts++
			notBefore = time.Now().Add(reopenBackoff.Delay(attempts))
		}
		if err.Error() != o.lastError && h.ctx.Err() == nil {
			o.lastError = err.Error()
			h.log.Warn("an offline data directory cannot be used yet", "dir", o.dir.Label(), "err", err)
		}
	}
	return nil
}

// closeReplicas closes the directory's replicas once their partitions have moved on, and reports whether all are
// closed.
func (h *Host) closeReplicas(o *outage, session *zksession.Session) bool {
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()

	img, open := h.view.Image(), h.replicas.inDir(o.dir)
	var ready []*Replica
	var working bulkio.Group
	for _, p := range open {
		p.failWithDisk()
		switch t, mp := h.assigned(img, p.key); {
		case mp == nil || mp.Version < 0:
		case h.marks.due(img, t, p.key.Index) != nil:
			h.marks.updateSoon()
			continue
		case !p.mayReopen(mp):
			working.Go(func() { _, _ = session.AmendState(ctx, t, p.key.Index, p.endEpoch) }) // the next round tries again
			continue
		case o.keepsSyncedRecords(t.ID) && p.verified() && !h.repairs.Pending(p.key):
			end := p.log.SyncedEnd()
			o.ends[p.key] = logEnd{replicastate.Position{Epoch: p.log.EpochAt(end - 1), End: end}, mp.State.LeaderEpoch}
		}
		ready = append(ready, p)
		working.Go(func() { _ = p.close(false) }) // run must not wait for this disk
	}
	working.Wait()

	defer h.pauseRun()()
	for _, p := range ready {
		if h.ByKey(p.key) == p {
			h.closeBroken(p)
		}
	}
	if len(h.replicas.inDir(o.dir)) > 0 {
		return false
	}

	h.fetchers.closeDir(o.dir)
	h.repairs.Forget(o.dir)
	return true
}

// keepsSyncedRecords reports whether a topic's logs may come back complete: the directory has only vanished, and the
// topic syncs its records.
func (o *outage) keepsSyncedRecords(topic zklayout.ID) bool {
	return errors.Is(o.dir.Failure(), logdir.ErrVanished) && !o.dir.Relaxes(topic)
}

// admit puts a reopened directory back into use.
func (h *Host) admit(o *outage, session *zksession.Session, back *logdir.Return) error {
	ctx := session.Context()
	if err := h.acceptComplete(ctx, o, session, back.Dir); err != nil {
		return err
	}
	if err := h.leaveUntrusted(ctx, session, back.Judge); err != nil {
		return err
	}
	if err := back.Dir.NoteBoot(); err != nil {
		return err
	}

	resume := h.pauseRun() // run notes the relaxed topics in the directory before it opens a log there
	deleted, twice := back.Commit()
	h.repairs.Forget(o.dir)
	for name := range h.view.Image().Topics.Keys() {
		h.mayHaveStrays(name)
	}
	h.ChangedAll()
	resume()
	wake.Up(h.moves.wake)

	h.log.Info("a data directory is online again", "dir", back.Dir.Label())
	if twice != nil {
		h.log.Error("replicas are in two data directories: remove the older copies before the next start", "err", twice)
	}
	for _, id := range deleted {
		if err := back.Dir.RemoveTopic(id); err != nil {
			h.log.Warn("a deleted topic's data cannot be deleted", "id", id.String(), "dir", back.Dir.Label(), "err", err)
		}
	}
	return nil
}

// acceptComplete ends the suspicion against each last replica in sync whose log has come back with all its records.
func (h *Host) acceptComplete(ctx context.Context, o *outage, session *zksession.Session, d *logdir.Dir) error {
	img := h.view.Image()
	for key, had := range o.ends {
		t, mp := h.assigned(img, key)
		if mp == nil || !slices.Contains(mp.State.Suspect, h.self) {
			continue
		}

		settings, complete := h.cfg.TopicSettings(img, t), false
		if log, err := h.openLog(d, key, &settings, nil); err == nil {
			complete = log.LEO() >= had.End && (had.Epoch < 0 || log.EpochAt(had.End-1) == had.Epoch)
			log.Abort()
		}
		if !complete {
			h.logOffline(t.Name, key.Index, "what was written while its data directory was unmounted or replaced")
			continue
		}

		_, err := session.AmendState(ctx, t, key.Index, func(s zklayout.PartitionState) (zklayout.PartitionState, bool) {
			next := s.Clone()
			next.Suspect = slices.DeleteFunc(next.Suspect, func(b int32) bool { return b == h.self })
			return next, s.LeaderEpoch == had.leaderEpoch && !next.Equal(s)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
