package queuehost

import (
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// A queue needs some work even while no receiver fetches. For example, a message with a time to live of a minute must
// be given up after that minute. The sweeper, a background goroutine of the broker (sweep.go), does this work. It keeps
// a watch for each queue in each log that the broker leads, and checks the watch when workAt says so.
//
// A queue is a share group. Its progress in one log is a share.State, which a coordinator keeps ("the store"). Only the
// group's "partition" can change that state: the object on this broker that serves the group's fetches from the log,
// and runs only while it has members. Starting it costs a write, so check looks before it acts:
//
//  1. readProgress gets the state, from the partition if that runs, and otherwise from the store.
//  2. scan reads the unfinished records, a page (a range of the log) at a time, and notes when they expire.
//  3. Only if there is work, visit joins the partition as a guest: a member that takes no records. That starts the
//     partition, in which expireAndReport then updates the state.
//
// A queue that drops duplicates remembers the message ids from the state's Recall up to its Next, the first unread
// offset. The ids are stored only in the records themselves, so the log is kept from Recall on. To raise Recall, the
// partition must run and read those ids again.

const (
	// busyOffsets is the progress since the last sweep at which a group counts as busy. The sweeper does not search a
	// busy group's backlog, because its fetches soon reach the expired messages.
	busyOffsets = 1000
	// A check copies the group's unfinished records. Unless one expires, the next check waits a millisecond for each
	// checkedPerMilli of them.
	checkedPerMilli = 25
	// The ids of a queue without receivers are read again, to forget the old ones. While that fails, the pauses double
	// from rereadIDsMillis to rereadIDsMillisMax, because each attempt writes to the store.
	rereadIDsMillis, rereadIDsMillisMax = 60_000, 6 * 3_600_000
	// backoffMillisMax is the longest time between two reads of the stored progress of a queue that nobody uses. Only
	// an administrator can change that progress.
	backoffMillisMax = 5 * 60_000
)

// watch is what the sweeper knows of one declared queue in one log. None of it is saved.
type watch struct {
	*sweptLog // the log, with its start and end offsets; all its watches share it
	s         *Service
	group     string
	settings  settingsCache // for the time in which the group's partition does not run
	// state is the group's progress when the sweeper last looked. Its zero value needs the whole log.
	state    share.State
	hasState bool
	retryAt  int64 // after a failure
	// idleChecks counts the consecutive checks that have found no change. The next one is due at backoffUntil.
	idleChecks   int
	backoffUntil int64
	// expiring lists the unfinished messages with a time to live below the offset scannedTo. nextExpiryAt is the
	// earliest expiry that the sweeper has not acted on.
	expiring                []expiry
	scannedTo, nextExpiryAt int64
	checkedStart            int64 // the log start offset at the last look for lost messages
	rereadIDsAt             int64 // when to read the ids of the duplicate window again
	rereadIDsPause          int64 // the last pause before ids were reread; 0 after any progress
	// horizon is an earlier end of the log, which a queue that lags has to reach. publishIDNeeds runs again at
	// idNeedsAt, by the steady clock.
	horizon   share.Horizon
	idNeedsAt int64
	// heldAt is the first offset of the last open transaction that the scan has met.
	heldAt                  int64
	heldSince, heldLoggedAt time.Time
	// guest keeps the group's partition running until the end of a sweep after a visit, so that it can forget ids.
	guest *session
}

// workAt returns when the sweeper has to check the watch, or share.Never.
func (w *watch) workAt() int64 {
	at := int64(share.Never)
	if w.end == 0 { // the log has never had a record
		return at
	}
	logMoved := w.scannedTo < w.end || w.start > w.checkedStart
	blocksDeletion := w.deletesFinished && w.state.FirstNeeded() < w.end
	if !w.hasState || logMoved || blocksDeletion {
		at = w.backoffUntil
	}
	if w.hasState && w.nextExpiryAt < at {
		at = w.nextExpiryAt + 1
	}
	if w.remembersIDs() {
		at = min(at, w.rereadIDsAt)
	}
	return max(at, w.retryAt)
}

// resetBackoff ends the backoff, because the log, the group's progress or its settings may have changed.
func (w *watch) resetBackoff() {
	w.idleChecks = 0
	w.backoffUntil = 0
}

// checkAndBackOff checks the watch, and doubles its backoff if nothing has changed.
func (w *watch) checkAndBackOff() {
	needs := w.state.FirstNeeded()
	scanned := w.scannedTo
	w.check()
	// Backlogged records wait only in the log, so a check does not copy them.
	if pause := (w.state.Pending() - w.state.Backlogged) / checkedPerMilli; pause > sweepPeriod.Milliseconds() {
		w.retryAt = max(w.retryAt, min(w.s.now()+pause, w.nextExpiryAt))
	}

	if w.state.FirstNeeded() != needs || w.scannedTo != scanned {
		w.resetBackoff()
		return
	}
	w.idleChecks++
	pause := retry.Backoff{First: sweepPeriod, Max: backoffMillisMax * time.Millisecond}.Delay(w.idleChecks)
	w.backoffUntil = w.s.now() + pause.Milliseconds()
}

// skipUnwanted spares the sweeper from reading records that a group's filter rejects.
//
// It applies to a sleeping partition. Such a partition does not read new records itself: the log's dispatcher reads
// them once for all sleepers (dispatch.go), and knows the range that this group does not want.
func (w *watch) skipUnwanted(now int64) (needsCheck bool) {
	p := w.runningPartition()
	if p == nil || !p.asleep.Load() {
		return true
	}
	unwanted := p.dispatcher.skippedSoFar(p)
	if w.deletesFinished || w.start > w.checkedStart {
		p.skip(&unwanted) // the group itself moves on, since deletions and reports of losses go by its progress
		return true
	}

	scanReachedRange := w.hasState && max(w.scannedTo, w.state.NextUnfinished(w.scannedTo)) >= unwanted.from
	if !scanReachedRange {
		return true
	}
	w.scannedTo = max(w.scannedTo, unwanted.to)
	return w.nextExpiryAt <= now || w.remembersIDs()
}

// runningPartition returns the group's partition, or nil.
func (w *watch) runningPartition() *partition {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	return w.s.mu.partitions[partitionKey{w.group, w.Part}]
}

// check looks at the group's progress, and visits its partition if there is something to do in it.
func (w *watch) check() {
	before := w.state
	set := w.currentSettings()
	isRunning, code := w.readProgress()
	// This code means that the group has no state in this log. A visit stores one.
	if code == kerr.UnknownTopicOrPartition && w.mayCreateState(set) { // only a stored state reveals later losses
		w.visit(func(*partition) {})
		isRunning, code = w.readProgress()
	}

	w.hasState = code == kerr.None
	if !w.hasState {
		w.state = share.State{}
		w.retryAt = w.s.now() + retryMillis
		if code != kerr.UnknownTopicOrPartition {
			w.resetBackoff() // the store may be back soon
		}
		return
	}
	if w.state.Start() < before.Start() || w.state.Next < before.Next { // an administrator has reset the group
		w.expiring = nil
		w.scannedTo = 0
	}

	// A busy group is not scanned. Without an earlier state, its pace is unknown.
	if before.Next == 0 || w.state.Next-before.Next < busyOffsets {
		w.scan(set)
	}
	if w.state.Recall != before.Recall || w.state.Next != before.Next {
		w.rereadIDsPause = 0
	}
	w.visitIfNeeded(isRunning)
}

// visitIfNeeded is step 3. isRunning says whether the group's partition runs already.
func (w *watch) visitIfNeeded(isRunning bool) {
	reading := w.s.cfg.Clock.Read()
	now := reading.Now
	due, newlyExpired := w.expired(reading)
	lost := w.start > w.checkedStart && w.state.Start() < w.start // the log start has passed unfinished messages
	rereadsIDs := !isRunning && w.remembersIDs() && now >= w.rereadIDsAt
	// The wait for a former leader's renewed lock counts from the partition's start, which must not need a receiver.
	inheritsLock := !isRunning && slices.ContainsFunc(w.state.Runs, func(r share.Run) bool { return r.Renewal != 0 })
	if isRunning {
		w.rereadIDsAt = now + retryMillis
	}

	needsVisit := newlyExpired || lost || rereadsIDs || inheritsLock
	if !needsVisit {
		w.checkedStart = w.start
		return
	}
	if !w.visit(func(p *partition) { w.expireAndReport(p, due) }) {
		w.retryAt = now + retryMillis
		w.nextExpiryAt = 0 // the next check takes all expired messages for newly expired
	}
}

// currentSettings returns the group's settings, from the cache of its partition if that is running.
func (w *watch) currentSettings() *share.Settings {
	if p := w.runningPartition(); p != nil {
		return p.settings.get(w.s.cfg.Cluster, w.group)
	}
	return w.settings.get(w.s.cfg.Cluster, w.group)
}

// mayCreateState reports whether the sweeper may store the first state of a group that has none in this log. The group
// must begin at the earliest offset, and must still be declared, that is, have KeyTopics.
func (w *watch) mayCreateState(set *share.Settings) bool {
	// A group may list the topics from which it writes dead letters (LettersFrom). Only a receiver can add this topic
	// to that list, so a guest would be refused at every attempt.
	unlisted := set.DeadLetters != "" && set.LettersFrom != "" && !w.s.isListedLetterSource(set, w.Topic)
	if set.Start != share.Earliest || unlisted {
		return false
	}

	w.s.awaitGroupConfig(w.s.ctx, w.group) // the group may lack a state because it has just been deleted
	return w.s.cfg.Cluster.Image().GroupConfig(w.group)[share.KeyTopics] != ""
}

// remembersIDs reports whether the group still remembers message ids to detect duplicates.
func (w *watch) remembersIDs() bool { return w.state.Recall < w.state.Next }

// readProgress reads the group's progress, from memory if its partition is running.
func (w *watch) readProgress() (isRunning bool, _ kerr.Code) {
	if p := w.runningPartition(); p != nil {
		p.mu.Lock()
		isRunning = p.mu.core != nil && !p.ended.Load()
		if isRunning {
			w.state = p.mu.core.State()
		}
		p.mu.Unlock()
	}
	if isRunning {
		return true, kerr.None
	}
	resp := w.s.callStoreOnce(w.s.ctx, &share.Call{Op: share.Read, Group: w.group, Part: w.Part})
	w.state = resp.State
	return false, resp.Code
}

// scan searches the unfinished records for times to live, a bounded number at a time.
func (w *watch) scan(set *share.Settings) {
	var unwanted skippedRange
	if p := w.runningPartition(); p != nil {
		unwanted = p.dispatcher.skippedSoFar(p)
	}
	for range pagesPerFetch {
		w.scannedTo = w.state.NextUnfinished(max(w.scannedTo, w.start))
		if w.scannedTo >= unwanted.from {
			w.scannedTo = max(w.scannedTo, unwanted.to)
		}
		if w.scannedTo >= w.end || len(w.expiring) >= share.PendingMax {
			return
		}
		pg, _ := readPage(w.log, w.epoch, w.scannedTo, pageBytes, set.Committed)
		if pg == nil && set.Committed {
			w.noteEndOfScan() // logs an open transaction that has long held up the queue
		}
		if pg == nil {
			return
		}
		for i := range pg.Records {
			if at := set.ExpiresAt(w.group, w.topic.Name, &pg.Records[i]); at != share.Never {
				w.expiring = append(w.expiring, w.s.newExpiry(&pg.Records[i], at))
				w.nextExpiryAt = min(w.nextExpiryAt, at)
			}
		}
		w.scannedTo = pg.To
	}
}

// expired returns the unfinished messages that have expired, ascending, and whether any of them has expired since the
// last call.
func (w *watch) expired(now clock.Reading) (offsets []int64, newlyExpired bool) {
	w.expiring = slices.DeleteFunc(w.expiring, func(e expiry) bool { return w.state.NextUnfinished(e.offset) != e.offset })
	handledUntil := w.nextExpiryAt
	w.nextExpiryAt = share.Never
	for _, e := range w.expiring {
		if at := e.deadline(now); now.Now <= at {
			w.nextExpiryAt = min(w.nextExpiryAt, at)
		} else {
			offsets = append(offsets, e.offset)
			newlyExpired = newlyExpired || at >= handledUntil
		}
	}
	return offsets, newlyExpired
}

// expireAndReport reports lost messages, and gives up the expired ones. It reads no further than to the last of those,
// because a receiver that starts later may have a wider filter.
func (w *watch) expireAndReport(p *partition, due []int64) {
	p.finishRemoved(w.start)
	nextBefore := w.state.Next
	end := int64(0)
	if len(due) > 0 {
		end = due[len(due)-1] + 1
	}

	p.readAhead(end)
	p.lock()
	defer p.unlock()
	c := p.mu.core
	for _, e := range w.expiring {
		if e.quiet && e.offset < end { // the message is meant to expire, so that is not reported
			c.NoteQuiet(e.offset)
		}
	}

	c.Expire(due)
	now := w.s.now()
	w.state = c.State()
	w.checkedStart = w.start
	if w.state.Next < end { // the group tracks no more records until some are finished
		w.nextExpiryAt = 0 // the next check takes all expired messages for newly expired
		if w.state.Next == nextBefore {
			w.retryAt = now + retryMillis
		}
	}
	w.scheduleRereadOfIDs(now, c.ForgetIDsAt())
}

// scheduleRereadOfIDs sets the time of the next visit that is to forget message ids. forgetAt is when the oldest id
// leaves the duplicate window, or share.Never. The visit comes transitMillis later, since a duplicate may take that
// long to become readable. If the id is overdue even by that measure, the visits back off.
func (w *watch) scheduleRereadOfIDs(now, forgetAt int64) {
	switch {
	case forgetAt == share.Never:
		w.rereadIDsAt = 0
	case forgetAt <= now-transitMillis: // if this sweep cannot forget the ids, a delayed message may still repeat them
		w.rereadIDsPause = min(max(2*w.rereadIDsPause, rereadIDsMillis), rereadIDsMillisMax)
		w.rereadIDsAt = now + w.rereadIDsPause
	default:
		w.rereadIDsAt = max(forgetAt, now) + transitMillis
	}
}

// visit runs fn as a member that takes no records, once the group's partition has its state.
func (w *watch) visit(fn func(*partition)) (ok bool) {
	if w.guest == nil {
		w.guest = w.s.newGuest(w.group)
	}
	p, code := w.s.joinPartition(w.guest, w.Part)
	if code != kerr.None || !p.awaitState(w.s.ctx) {
		return false
	}
	fn(p)
	return true
}

// endVisit makes the guest leave the group's partition, which then stops unless members use it.
func (w *watch) endVisit() {
	if w.guest != nil {
		w.guest.end(closedByMember)
		w.guest = nil
	}
}
