package replicahost

import (
	"context"
	"errors"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/control/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/core/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/replication/repair"
	"github.com/vivarium-go/vivarium/mq/internal/storage/bulkio"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
)

// A data directory goes offline if its disk fails, or if it "vanishes": its path no longer leads to it, as after an
// unmount. This file brings it back without a restart of the broker. Its logs may return shorter than they were, so the
// invariant is that its replicas are trusted no more than they would be after a restart.
//
// One goroutine for each directory (supervise) repeats these steps:
//
//  1. watchDisk waits for the failure, and fails the directory's replicas. The offlineReporter then lists them as
//     offline in their partitions' state znodes. An ISR's last member that may have lost records is also listed as
//     "untrusted", which keeps it from being elected.
//  2. closeReplicas closes each replica once its state znode shows the failure. The high watermarks stay in memory, to
//     reveal a log that comes back shorter.
//  3. awaitReturn tries to open the directory, until the path leads to the same directory again and takes writes.
//  4. admit decides which replicas can be trusted, and hands the directory to Host.run, the goroutine that opens
//     replicas. As after a start, they catch up or compare their logs with the others' before they lead.

// dirSupervisor takes failed data directories out of use, and brings them back.
type dirSupervisor struct {
	env
	replicas *registry
	repairs  *repair.Repairer
	offline  *offlineReporter
	trust    *trustCheck
	deleter  *deleter
	loop     applyLoop

	saveWatermarks func(*logdir.Dir) error
	stopFetchers   func(*logdir.Dir)
	shrinkLogs     func() // frees disk space
	moveSoon       func() // wakes the goroutine that moves replicas between directories
}

// applyLoop is the goroutine that opens and closes replicas; see Host.run.
type applyLoop interface {
	lockApplying() (unlock func())
	closeForReopening(*Replica)
	ChangedAll()
	wakeUp()
}

// outage is what the dirSupervisor remembers while a data directory is offline.
type outage struct {
	dir *logdir.Dir
	// ends has the ends of the logs that were complete when the directory vanished. Their last records may have gone to
	// another file system, so they are trusted again only if they come back with these ends.
	ends      map[logdir.Key]logEnd
	lastError string // the last error that was logged
}

// logEnd is where a log ended when it was closed, and the partition's leader epoch at that time.
type logEnd struct {
	replicastate.Position
	leaderEpoch int32
}

// supervise watches a data directory and brings it back after each failure, until the host ends. A directory that
// keeps failing stays offline for longer each time.
func (sup *dirSupervisor) supervise(d *logdir.Dir) {
	for failures := 1; d != nil; failures++ {
		began := time.Now()
		if d.Failure() == nil {
			sup.watchDisk(d)
		}

		if time.Since(began) > reopenBackoffResetAfter {
			failures = 1
		}
		o := &outage{dir: d, ends: map[logdir.Key]logEnd{}}
		d = sup.awaitReturn(o, time.Now().Add(reopenBackoff.Delay(failures)))
	}
}

// watchDisk scrubs and watches a directory until it fails, and then takes its replicas offline.
func (sup *dirSupervisor) watchDisk(d *logdir.Dir) {
	ctx, cancel := context.WithCancel(sup.ctx)
	defer cancel()
	if sup.cfg.LogScrubBytesPerSecond > 0 {
		sup.wg.Go(func() { sup.repairs.Scrub(ctx, d, sup.replicas.forRepair, sup.saveWatermarks) })
	}
	sup.wg.Go(func() { d.WatchSpace(ctx, sup.shrinkLogs) })

	// Watch checks the disk actively. A broker's only directory gets no such checks, and fails only if it vanishes.
	watch := d.AwaitFailure
	if sup.dirs.Several() {
		watch = d.Watch
	}
	err := watch(sup.ctx)
	if err == nil { // the host is ending
		return
	}

	lost := sup.replicas.inDir(d)
	sup.log.Error(logdir.OfflineMessage, "dir", d.Path(), "replicas", len(lost), "err", err, "cure", logdir.OfflineCure)
	for _, p := range lost {
		p.failIfDirOffline()
	}
	sup.offline.updateSoon()
	sup.loop.wakeUp() // a topic's deletion may have failed in this directory

	// Have the next start treat the directory as after a crash of the machine. If this write fails too, offlineReporter
	// has listed the affected replicas as untrusted.
	_ = d.NoteFailedWrite()
}

// awaitReturn waits until the directory can be opened again, which it does not try before notBefore. It returns the new
// Dir, or nil if the host ends first.
func (sup *dirSupervisor) awaitReturn(o *outage, notBefore time.Time) *logdir.Dir {
	if o.dir.Failure() != nil { // otherwise the host is ending
		o.dir.Fence() // forbids access by path, since the path may now lead to another directory
	}
	failedAdmissions := 0
	for retry.Sleep(sup.ctx, logdir.ProbePeriod) == nil {
		session := sup.registeredSession()
		if session == nil {
			continue
		}
		allClosed := sup.closeReplicas(o, session)
		if !allClosed {
			continue
		}
		o.dir.Retire() // closes the directory, so that its disk can be unmounted
		if time.Now().Before(notBefore) {
			continue
		}

		back, err := sup.dirs.Reopen(o.dir, sup.view.ClusterID())
		if err != nil {
			sup.logStillOffline(o, err)
			continue
		}
		if err := sup.admit(o, session, back); err != nil {
			back.Abort()
			failedAdmissions++
			notBefore = time.Now().Add(reopenBackoff.Delay(failedAdmissions))
			sup.logStillOffline(o, err)
			continue
		}
		return back.Dir
	}
	return nil
}

// logStillOffline logs why a directory cannot return, unless the reason is the same as last time.
func (sup *dirSupervisor) logStillOffline(o *outage, err error) {
	if err.Error() != o.lastError && sup.ctx.Err() == nil {
		o.lastError = err.Error()
		sup.log.Warn("an offline data directory cannot be used yet", "dir", o.dir.Label(), "err", err,
			"cure", logdir.OfflineCure)
	}
}

// closeReplicas closes each replica of the directory once its partition's state records the failure and no longer
// relies on the replica. The log may come back without its unsynced tail, so it must neither stay in an ISR that others
// can lead, nor write in its old leader epoch again. closeReplicas reports whether all replicas are closed.
func (sup *dirSupervisor) closeReplicas(o *outage, session *zksession.Session) bool {
	ctx, cancel := context.WithTimeout(session.Context(), zksession.CallTimeout)
	defer cancel()

	img := sup.view.Image()
	var closed []*Replica
	var working bulkio.Group
	for _, p := range sup.replicas.inDir(o.dir) {
		p.failIfDirOffline()
		t, mp := sup.assigned(img, p.key)
		hasState := mp != nil && mp.HasState()
		// Case 1: the state znode does not show the failure yet. The replica stays open until a later call.
		if hasState && sup.offline.neededAmendment(img, t, p.key.Index) != nil {
			sup.offline.updateSoon()
			continue
		}
		// Case 2: the partition still relies on the replica, which stays open too. If it still leads, as when it is
		// alone in sync, endEpoch ends its epoch.
		if hasState && !p.partitionHasMovedOn(mp) {
			working.Go(func() { _, _ = session.AmendState(ctx, t, p.key.Index, p.endEpoch) }) // the next round tries again
			continue
		}

		// Case 3: the replica can be closed. Its end is noted if its log was complete: it had caught up since the
		// broker's start (verified), and needs no repair.
		mayReturnComplete := hasState && o.keepsSyncedRecords(t.ID) && p.verified()
		if mayReturnComplete && !sup.repairs.Pending(p.key) {
			end := p.log.SyncedEnd()
			o.ends[p.key] = logEnd{replicastate.Position{Epoch: p.log.EpochAt(end - 1), End: end}, mp.State.LeaderEpoch}
		}
		closed = append(closed, p)
		working.Go(func() { _ = p.close(withoutCheckpoint) }) // before the lock below, since Host.run must not wait for this disk
	}
	working.Wait()

	unlock := sup.loop.lockApplying()
	defer unlock()
	for _, p := range closed {
		if sup.replicas.byKey(p.key) == p {
			sup.loop.closeForReopening(p) // the host forgets the closed replica, but keeps its high watermark
		}
	}
	if len(sup.replicas.inDir(o.dir)) > 0 {
		return false
	}

	sup.stopFetchers(o.dir)
	sup.repairs.Forget(o.dir)
	return true
}

// keepsSyncedRecords reports whether a topic's logs may come back complete: the directory has only vanished, and the
// topic syncs its records.
func (o *outage) keepsSyncedRecords(topic zklayout.ID) bool {
	return errors.Is(o.dir.Failure(), logdir.ErrVanished) && !o.dir.Relaxes(topic)
}

// admit puts a reopened directory back into use.
func (sup *dirSupervisor) admit(o *outage, session *zksession.Session, back *logdir.Return) error {
	ctx := session.Context()
	// A log that has come back with its noted end is trusted again. The replicas that may have lost records leave their
	// ISRs. Only then is the machine's present boot recorded in the directory: after a crash in between, the next start
	// must still see the signs of the loss.
	if err := sup.trust.acceptComplete(ctx, o.ends, session, back.Dir); err != nil {
		return err
	}
	if err := sup.trust.leaveUntrusted(ctx, session, back.Judge); err != nil { // Judge says what a replica may have lost
		return err
	}
	if err := back.Dir.NoteBoot(); err != nil {
		return err
	}

	// Commit puts the directory in the place of the offline one. The lock keeps that between two passes of Host.run,
	// which must record in the directory which topics do not sync their records before it opens a log there.
	unlock := sup.loop.lockApplying()
	deleted, duplicates := back.Commit()
	sup.repairs.Forget(o.dir)
	// Topics may have been reassigned or deleted during the outage, so the deleter looks for files that are left over.
	for name := range sup.view.Image().Topics.Keys() {
		sup.deleter.queueStrayCheck(name)
	}
	for _, id := range deleted {
		sup.deleter.deletedWhileOffline.Add(id)
	}
	sup.loop.ChangedAll() // Host.run visits all topics again, and so opens the replicas
	unlock()
	sup.moveSoon()

	sup.log.Info("a data directory is online again", "dir", back.Dir.Label())
	if duplicates != nil {
		sup.log.Error("replicas are in two data directories", "err", duplicates,
			"cure", "remove the older copies before the next start")
	}
	return nil
}
