package queuehost

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/timer"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A group's locks live on the leader of the topic partition, but its progress is stored in __share_group_state,
// possibly on another broker. Only the latest claimant may save that progress, with one change in flight at a time.
//
//  1. claim gets the state from the store, which fences the previous owner.
//  2. Fetches and acknowledgements change the core under the mutex.
//  3. serve saves each change, and wakes the requests that wait for it.
//  4. When the leader epoch ends, handOver tries to save that the records in flight are not suspects.
//
// The core is the pure state machine, a share.Partition. A suspect is a record that may have caused a crash.

type partitionKey struct {
	group string
	share.Part
}

// partition is the state of one group in one partition, for one leader epoch. It ends when the epoch ends, when the
// store fences it, or when no session uses it and all changes are saved.
type partition struct {
	partitionKey
	s               *Service
	log             backend.Partition
	epoch           int32
	settings        settingsCache
	waitQueue       waitQueue
	work            *backend.Waiter // wakes run
	ended           atomic.Bool
	sweeperNotified atomic.Bool // the next sweep will look at this partition
	// asleep is set while the dispatcher watches the log for the group, and skipped is the result of the last sleep.
	dispatcher *dispatcher
	asleep     atomic.Bool
	skipped    atomic.Pointer[skippedRange]
	// authorizedUnder holds the settings under which a member last authorized the topic as a source of dead letters.
	// letterSourceDenied is set if the partition ended because nobody did. See letter_sources.go.
	authorizedUnder    atomic.Pointer[share.Settings]
	letterSourceDenied atomic.Bool
	// noLetterTopic is set while dead letters wait for their topic. Responses report it, so that members declare the
	// topic.
	noLetterTopic atomic.Bool
	// hasCancelledLocks follows the core's method of that name, so that a response need not lock every partition.
	hasCancelledLocks atomic.Bool
	// writeLetters owns these: the next batch id, the consecutive failures, and what protectLetters has confirmed.
	batchID          share.BatchID
	letterFailures   int
	confirmedSources sourceList

	mu struct {
		sync.Mutex
		core     *share.Partition // nil until the state is claimed
		sessions map[share.Holder]bool
		// awaitedChange is the change that has to be saved before records are handed out.
		awaitedChange  int64
		change         share.Call        // the latest change
		changeSentAt   time.Time         // when change was made
		saveTook       time.Duration     // of the last change that was saved
		onlyConfirms   bool              // change has nothing to store
		mustResend     bool              // change must be sent again
		saveWaiters    []*backend.Waiter // requests that wait for the change in flight, or the next
		wakeAt         int64             // when run wakes by itself
		forgetAt       int64             // the sweeper leaves the ids alone until then
		clockLevel     int64             // of the clock, as the core knows it
		paused         int64             // the sum of the pauses of the process, likewise
		checkLocksAt   int64             // by the steady clock; see atLimitLocked
		writingLetters bool
		pages          []*page // least recently used first
	}
}

// pagesPerFetch bounds what a fetch reads of one partition before it tries the others: a filter may skip a long log.
const pagesPerFetch = 64

func newPartition(s *Service, key partitionKey, log backend.Partition, epoch int32) *partition {
	p := &partition{partitionKey: key, s: s, log: log, epoch: epoch, work: backend.NewWaiter(), batchID: share.FirstBatchID(random())}
	p.settings.topic = key.Topic
	p.mu.sessions = map[share.Holder]bool{}
	return p
}

// logEnd returns the log end offset and the leader epoch. It fails unless the broker leads in epoch (-1: in any).
func logEnd(log backend.Partition, epoch int32) backend.ListedOffset {
	return log.ListOffset(epoch, int64(share.Latest), true, false)
}

// alive reports whether the partition is still running, and ends it if its epoch is over.
func (p *partition) alive() bool {
	if !p.ended.Load() && logEnd(p.log, p.epoch).Code != kerr.None {
		p.ended.Store(true)
		p.work.Wake()
	}
	return !p.ended.Load()
}

// lock locks the mutex, passes the group's newest settings to the core, and returns them.
func (p *partition) lock() *share.Settings {
	set := p.settings.get(p.s.cfg.Cluster, p.group)
	p.mu.Lock()
	if p.mu.core != nil {
		p.mu.core.Configure(set)
	}
	return set
}

// unlock unlocks the mutex, and wakes run if it has something new to do.
func (p *partition) unlock() {
	c := p.mu.core
	if c == nil {
		p.mu.Unlock()
		return
	}

	p.hasCancelledLocks.Store(c.HasCancelledLocks())
	hasWrites := c.Unsaved() || p.mu.mustResend
	hasWrites = hasWrites || (!p.mu.writingLetters && c.HasLetters())
	if hasWrites || c.WakeAt() < p.mu.wakeAt || len(p.mu.sessions) == 0 {
		p.work.Wake()
	}
	p.mu.Unlock()
}

// join adds a session. It returns false if the partition has ended.
func (p *partition) join(h share.Holder) bool {
	p.reconfirmState()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.sessions[h] = true
	return !p.ended.Load()
}

// reconfirmState holds back records until the store has confirmed the state. An administrator may have changed the
// offsets while the group had no members, and a partition with nothing to save would not notice otherwise.
func (p *partition) reconfirmState() {
	p.mu.Lock()
	defer p.unlock()
	if p.mu.core != nil {
		p.mu.awaitedChange = p.mu.core.ForceChange()
	}
}

// leave removes a session, and returns the number of the change which saves that the session fetches no more, or 0.
func (p *partition) leave(h share.Holder, closed bool, mode share.Mode) (change int64) {
	p.skip(new(p.dispatcher.skippedSoFar(p)))
	p.lock()
	defer p.unlock()
	delete(p.mu.sessions, h)
	if p.mu.core == nil {
		return 0
	}
	p.mu.core.Leave(h, closed)
	if mode == share.Plain { // the deliveries to such a member never make suspects
		return 0
	}
	return p.mu.core.CloseWindow()
}

// acknowledge applies acknowledgements. With direct and a local store, it passes the change to the store on the
// caller's goroutine, which saves four goroutine switches.
func (p *partition) acknowledge(h share.Holder, acks []share.Ack, direct bool) (change int64, code kerr.Code, why string) {
	var shard *coordinator.Shard[*share.Store]
	if direct {
		shard = p.s.Stores.Shard(p.s.storeOf(p.group))
	}
	p.lock()
	if p.mu.core == nil {
		p.unlock()
		return 0, kerr.InvalidRecordState, "the locks have ended with the partition's last leader"
	}

	now := p.nowLocked()
	if now >= p.mu.core.WakeAt() { // Acknowledge ends the backoffs that are due, so step will find none
		p.waitQueue.Wake()
	}
	change, code, why = p.mu.core.Acknowledge(now, h, acks)
	if shard == nil || !p.mu.core.Unsaved() || p.mu.core.OnlyConfirms() {
		p.unlock()
		return change, code, why
	}

	c := p.changeLocked()
	p.unlock()
	if unavailable := coordinator.AskNow(shard, func(m *share.Store, now int64, token fsm.Token) { m.Serve(now, token, c) }, p.storeResponded); unavailable != kerr.None {
		p.storeResponded(share.Response{Code: unavailable})
	}
	return change, code, why
}

// changeLocked returns the next change. The caller owns it until it calls storeResponded.
func (p *partition) changeLocked() *share.Call {
	c := &p.mu.change
	p.mu.onlyConfirms = p.mu.core.OnlyConfirms()
	c.State, _ = p.mu.core.Change()
	c.Number++
	p.mu.changeSentAt = time.Now()
	return c
}

// storeResponded handles the store's response to a change. After a failure, run sends the change again.
func (p *partition) storeResponded(resp share.Response) {
	var givenUp []share.GivenUp
	p.mu.Lock()
	if p.mu.mustResend = resp.Code != kerr.None; !p.mu.mustResend {
		p.mu.saveTook = time.Since(p.mu.changeSentAt)
		heldBack := !p.mu.core.IsSaved(p.mu.awaitedChange)
		givenUp = p.mu.core.Saved(p.nowLocked())
		p.wakeLocked(heldBack && p.mu.core.IsSaved(p.mu.awaitedChange))
	}
	p.unlock()
	p.notifySweeper()
	for _, g := range givenUp {
		p.s.cfg.Logger.Warn("the broker gives up messages", "queue", p.group, "topic", p.topicName(), "partition", p.Index,
			"messages", g.Records, "first offset", g.First, "reason", g.Reason)
	}
}

// saveOutcome returns the result of a change. If that is not known yet, it arranges for w to be woken later.
func (p *partition) saveOutcome(change int64, w *backend.Waiter) (code kerr.Code, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.core.IsSaved(change):
		return kerr.None, true
	case p.ended.Load():
		return kerr.NotLeaderOrFollower, true
	case !slices.Contains(p.mu.saveWaiters, w):
		p.mu.saveWaiters = append(p.mu.saveWaiters, w)
	}
	return kerr.RequestTimedOut, false
}

// fetch acquires records and packs them. If sure is false there may be more, and w will be woken.
func (p *partition) fetch(f *share.Fetch, out *packer, w *backend.Waiter) (sure bool, code kerr.Code) {
	if p.sleepsThrough(f) {
		return true, kerr.None
	}

	var read *page
	p.endSleep()
	for range pagesPerFetch {
		set := p.lock()
		confirmed := p.mu.core != nil && p.mu.core.IsSaved(p.mu.awaitedChange)
		if !confirmed || !p.mu.sessions[f.Holder] || p.ended.Load() {
			p.mu.Unlock()
			if p.ended.Load() {
				w.Wake()
			}
			return false, kerr.None
		}

		offset, wants := p.mu.core.NextReadOffset(f)
		if !wants {
			requeuing := p.mu.core.Requeuing()
			if requeuing && !slices.Contains(p.mu.saveWaiters, w) {
				p.mu.saveWaiters = append(p.mu.saveWaiters, w)
			}
			atLimit := p.atLimitLocked()
			p.mu.Unlock()
			if atLimit {
				p.reportLimits()
			}
			return !requeuing, kerr.None
		}

		retries := p.mu.core.RetriesToRead(f, offset)
		pg := p.pageLocked(offset, set.Committed, read)
		if pg != nil {
			p.mu.core.Acquire(p.nowLocked(), f, &pg.Page)
			f.AcceptDelay = p.mu.core.AcceptDelay(p.mu.saveTook.Microseconds())
			p.waitQueue.setSelective(p.mu.core.Selective())
		}
		p.unlock()

		read = nil
		if pg != nil {
			p.notifySweeper()
			out.add(pg, f.Got)
			if pg.endsMidBatch && len(f.Got) > 0 { // a response must not contain a batch twice
				return true, kerr.None
			}
		} else if end := logEnd(p.log, p.epoch); end.Code == kerr.None && end.Offset == offset {
			if len(out.acquired) == 0 {
				p.dispatcher.sleep(p, f, offset)
			}
			return true, kerr.None
		} else if read, code = p.readForFetch(offset, set.Committed, retries); read == nil {
			if len(out.acquired) > 0 { // the next fetch reports the error
				code = kerr.None
			}
			return true, code
		} else if read.belowLogStart {
			p.finishRemoved(read.To)
		}
	}
	w.Wake()
	return false, kerr.None
}

// run is the partition's goroutine.
func (p *partition) run() {
	if p.serve() {
		p.handOver()
	}
}

// serve claims the state, and then saves changes and runs the timers until the partition ends. It reports whether the
// store may still take its changes.
func (p *partition) serve() (owns bool) {
	p.log.Watch(&p.waitQueue, false)
	defer p.end()
	ok := p.claim()
	alarm := time.NewTimer(time.Hour)
	defer alarm.Stop()

	for ok && p.alive() {
		c, wakeAt := p.step()
		if c != nil {
			ok = p.confirm(c) || p.save(c)
			continue
		}
		select {
		case <-p.work.Woken():
		case <-timer.Reset(alarm, p.s.until(wakeAt)):
		case <-p.s.ctx.Done():
			return false
		}
	}
	return ok
}

// claim retries until the store has given the partition its state. It returns false if the partition is to end.
func (p *partition) claim() bool {
	// Clients set share.auto.offset.reset and subscribe at once. A leader that had not seen the setting would start at
	// the end of the log, and skip records for good.
	p.s.awaitGroupConfig(p.s.ctx, p.group)
	p.awaitHandOver()
	p.s.awaitClock()
	set := p.settings.get(p.s.cfg.Cluster, p.group)
	start := int64(-1)
	var failures retry.Lasting
	for p.alive() {
		admitted := kerr.None
		topic := p.topicName()
		if !p.letterSourceAuthorized(set) {
			admitted = p.s.admitIfGroupHasState(p.s.ctx, set, p.group, p.Topic)
		}
		if admitted == kerr.TopicAuthorizationFailed {
			p.letterSourceDenied.Store(true)
			break
		}

		if start < 0 {
			start = p.s.startOf(p.log, p.epoch, set)
		}
		ready := admitted == kerr.None && topic != "" && start >= 0
		if end := logEnd(p.log, p.epoch); ready && end.Code == kerr.None {
			owner := random() | 1 // 0 would mean no owner
			resp := p.s.callStoreOnce(p.s.ctx, &share.Call{
				Op: share.Claim, Group: p.group, Part: p.Part, LeaderEpoch: p.epoch, Owner: owner, End: end.Offset, State: share.State{Next: start, Recall: start},
			})
			if resp.Code == kerr.None {
				inherited := p.inheritedEnd(end.Offset)
				p.mu.Lock()
				now, paused := p.s.cfg.Clock.ReadPaused()
				p.mu.core = share.NewPartition(now.Now, p.group, set, resp.State.Corrected(dateOf(now)))
				p.mu.clockLevel = now.Level
				p.mu.paused = paused
				p.mu.core.Topic = topic
				p.mu.core.Recover(now.Now, resp.State, inherited)
				if p.s.retired.Load() {
					p.mu.core.Retire()
				}
				p.mu.change = share.Call{Op: share.Save, Group: p.group, Part: p.Part, Owner: owner}
				p.mu.Unlock()
				p.waitQueue.wakeAll()
				return true
			}
			p.storeFailed(&failures, resp.Code)
		} else {
			p.storeFailed(&failures, cmp.Or(admitted, end.Code, kerr.OffsetNotAvailable))
		}
		if retry.Sleep(p.s.ctx, retryPause) != nil {
			break
		}
	}
	return false
}

// topicName returns the name of the partition's topic, or "" if the image does not have it.
func (p *partition) topicName() string {
	if t := p.s.cfg.Cluster.Image().TopicByID(p.Topic); t != nil {
		return t.Name
	}
	return ""
}

// storeFailed logs a store that keeps failing. Members only see fetches without records meanwhile.
func (p *partition) storeFailed(failures *retry.Lasting, code kerr.Code) {
	if code == kerr.PolicyViolation {
		p.s.Refused(p.group, queueadmin.LimitGroups)
	}
	if lasted, report := failures.Failed(time.Now()); report {
		p.s.cfg.Logger.Warn("a queue is held up, because its progress cannot be read or saved",
			"group", p.group, "topic", p.topicName(), "partition", p.Index, "for", lasted, "err", code.String(), "cure", cureUnavailable(topicname.ShareState))
	}
}

// startOf returns the first offset of a group without a state, or -1 while the leader cannot tell.
func (s *Service) startOf(log backend.Partition, epoch int32, set *share.Settings) int64 {
	latest := log.ListOffset(epoch, int64(share.Latest), false, set.Committed).Offset
	at := int64(set.Start)
	if at >= 0 { // an age in milliseconds; negative values stand for the earliest or the latest offset
		at = max(s.now()-at, 0)
	}
	if found := log.ListOffset(epoch, at, false, set.Committed); found.Code != kerr.None || found.Offset >= 0 {
		return found.Offset
	}
	return latest
}

// step advances the core's clock. It returns a change to save, or else when to call it again.
func (p *partition) step() (*share.Call, int64) {
	p.lock()
	defer p.mu.Unlock()
	c := p.mu.core
	if now := p.nowLocked(); now >= c.WakeAt() {
		c.Tick(now)
		p.waitQueue.Wake()
	}
	if !p.mu.writingLetters && c.HasLetters() {
		p.mu.writingLetters = true
		p.s.wg.Go(p.writeLetters)
	}

	p.mu.wakeAt = c.WakeAt()
	if p.mu.mustResend {
		p.mu.mustResend = false
		return &p.mu.change, 0
	} else if c.Unsaved() {
		return p.changeLocked(), 0
	}
	if len(p.mu.sessions) == 0 && c.Idle() {
		p.ended.Store(true)
		p.work.Wake()
	}
	return nil, p.mu.wakeAt
}

// confirmTimeout bounds how long a renewal, and the verdicts behind it, wait for Config.StillLeads.
const confirmTimeout = 200 * time.Millisecond

// confirm completes a change that only renews durable locks, without a write. It reports whether it has.
func (p *partition) confirm(c *share.Call) bool {
	p.mu.Lock()
	onlyConfirms := p.mu.onlyConfirms
	p.mu.Unlock()
	if !onlyConfirms || p.s.cfg.StillLeads == nil {
		return false
	}

	ctx, cancel := context.WithTimeout(p.s.ctx, confirmTimeout)
	defer cancel()
	if !p.s.cfg.StillLeads(ctx, p.topicName(), p.Index, p.epoch) || !p.alive() {
		return false
	}
	c.Number-- // the store never sees this change
	p.storeResponded(share.Response{})
	return true
}

// save sends a change until the store accepts it. It returns false if the partition is to end.
func (p *partition) save(c *share.Call) bool {
	var failures retry.Lasting
	for code := p.s.callStoreOnce(p.s.ctx, c).Code; code != kerr.None; code = p.s.callStoreOnce(p.s.ctx, c).Code {
		p.storeFailed(&failures, code)
		if !retriable(code) || !p.alive() || retry.Sleep(p.s.ctx, retryPause) != nil {
			return false
		}
	}
	p.storeResponded(share.Response{})
	return true
}

// wakeLocked wakes the requests that wait for a change, and the first or all of those that wait for records.
func (p *partition) wakeLocked(all bool) {
	for _, w := range p.mu.saveWaiters {
		w.Wake()
	}
	p.mu.saveWaiters = p.mu.saveWaiters[:0]
	if all {
		p.waitQueue.wakeAll()
	} else {
		p.waitQueue.Wake()
	}
}

func (p *partition) end() {
	p.ended.Store(true)
	p.s.limits.forget(p)
	p.dispatcher.wake(p)
	p.log.Unwatch(&p.waitQueue)
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if p.dispatcher.users.Add(-1) == 0 {
		delete(p.s.mu.dispatchers, p.dispatcher.dispatcherKey)
	}
	if p.s.mu.partitions[p.partitionKey] == p {
		delete(p.s.mu.partitions, p.partitionKey)
	}
	p.notifySweeper()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keepPagesLocked(0)
	p.wakeLocked(true)
}
