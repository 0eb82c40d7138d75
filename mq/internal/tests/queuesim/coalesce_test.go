package queuesim

import (
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// This file checks the rule of share.HeaderCoalesce, in random steps with a clock of their own:
//
//   - A record is skipped only if an equal one has succeeded in a run that began after the record became readable.
//     The last attempt of a record that has used up its deliveries counts too, if the record becomes a dead letter.
//   - Under one leader, with enough memory and no lost lock, all such records are skipped.
//   - Once a member has got a record, no leader delivers an earlier one of its key.

const coalescingSteps = 4000

// coalescer is one partition, whose members run copies of a few jobs.
type coalescer struct {
	*world
	settings  share.Settings
	mode      share.Mode
	clock     int64
	log       topic
	stableEnd int64
	copies    []*jobCopy // by offset
	unchecked []*jobCopy // not yet seen as finished
	runs      []*copyRun
	store     *sharepartition.Store
	// servedBelow has the stable end at the start of each job's latest run that counts.
	servedBelow map[copiedJob]int64
	lastStarted map[string]int64 // by key, an offset

	// These belong to the present leader.
	epoch         int32
	core          *sharepartition.Partition
	saving        bool
	mustSkipBelow map[copiedJob]int64
	refusedCover  bool
}

type copiedJob struct{ key, subject, value string }

type jobCopy struct {
	copiedJob
	offset     int64
	coalesces  bool
	settled    bool  // accepted, rejected, cancelled or out of deliveries
	lastEnd    int64 // the stable end at its latest delivery
	unanswered int   // deliveries without a verdict
}

type copyRun struct {
	*jobCopy
	member     int
	lock       share.Lock
	fetchEpoch int32
	stableEnd  int64 // when it was fetched
	change     int64 // the member gets the record when this is saved
	started    bool
}

func runCoalescing(e *sim.Engine, turns share.KeyTurns) error {
	rng := e.Rand("coalescing")
	c := &coalescer{
		world: &world{engine: e, rng: rng}, store: sharepartition.NewStore(), clock: 1e9,
		servedBelow: map[copiedJob]int64{}, lastStarted: map[string]int64{},
		mode: []share.Mode{share.Plain, share.StopAtSuspect}[rng.IntN(2)],
	}
	c.settings = share.Settings{
		DeliveriesMax: share.Unlimited, LockDuration: lockMillis, LocksMax: 100, Renew: true,
		Ordered: sim.Chance(rng, 0.3), EntriesMax: 12 + rng.IntN(100), KeyTurns: turns,
	}
	if sim.Chance(rng, 0.6) {
		c.settings.DeliveriesMax = int16(1 + rng.IntN(3))
		c.settings.DeadLetters = "dead"
		c.settings.LetterCopies = true
	}
	c.elect()
	for range coalescingSteps {
		c.step()
	}

	c.faultsEnded = true
	c.mode = share.Plain // suspects do not wait
	for i := 0; i < 50*coalescingSteps && len(c.unchecked) > 0 && c.err == nil; i++ {
		c.step()
	}
	c.assert(len(c.unchecked) == 0, "%d copies stay unfinished", len(c.unchecked))
	c.core.PruneCovers()
	left := c.core.TakeCovers()
	c.assert(left.Len() == 0, "an empty queue keeps %d covers", left.Len())
	return c.err
}

func (c *coalescer) step() {
	c.clock += c.rng.Int64N(6)
	c.core.Tick(c.clock)
	switch n := c.rng.IntN(100); {
	case n < 15:
		c.send()
	case n < 25: // transactions commit
		c.stableEnd += c.rng.Int64N(int64(len(c.log)) - c.stableEnd + 1)
	case n < 50:
		share.InTurn.Passes(c.fetch)
	case n < 60:
		c.finishRun()
	case n < 95:
		c.save()
	case n < 98:
		c.core.PruneCovers()
	case c.drawFault(0.2):
		c.elect()
	case c.drawFault(0.3):
		c.cancel()
	default:
		c.core.RetryNow(c.clock, func(int64) bool { return true })
	}
}

func (c *coalescer) StableEnd() int64 { return c.stableEnd }

func (c *coalescer) ReserveCover() bool {
	refused := c.drawFault(0.05)
	c.refusedCover = c.refusedCover || refused
	return !refused
}

func (c *coalescer) send() {
	if c.faultsEnded {
		return
	}
	// Subjects and values are alike, so that only their boundary tells some jobs apart.
	texts := []string{"", "", "", "x"}
	job := copiedJob{fmt.Sprint(c.rng.IntN(3)), texts[c.rng.IntN(4)], texts[c.rng.IntN(4)]}
	sent := &jobCopy{copiedJob: job, offset: int64(len(c.log)), coalesces: sim.Chance(c.rng, 0.9)}
	headers := []string{share.HeaderSubject, job.subject}
	if sent.coalesces {
		headers = append(headers, share.HeaderCoalesce, "")
	}
	c.log.add(c.clock, []byte(job.key), []byte(job.value), headers...)
	c.copies = append(c.copies, sent)
	c.unchecked = append(c.unchecked, sent)
}

func (c *coalescer) elect() {
	c.epoch++
	state := callStore(c.store, c.clock, c.epoch, share.Call{Op: share.Claim, End: int64(len(c.log))})
	c.core = sharepartition.NewPartition(c.clock, group, &c.settings, state)
	c.core.Host = c
	c.core.Recover(c.clock, state, c.stableEnd)

	c.saving = false
	c.mustSkipBelow = map[copiedJob]int64{}
	c.unchecked = slices.Clone(c.copies[state.Start():])
	c.runs = slices.DeleteFunc(c.runs, func(r *copyRun) bool { return !r.started })
}

// save takes one half of a save.
func (c *coalescer) save() {
	if c.saving {
		c.core.Saved(c.clock)
		c.saving = false
		c.startRuns()
		c.writeLetters()
	} else if c.core.Unsaved() {
		change, number := c.core.Change()
		callStore(c.store, c.clock, c.epoch, share.Call{Op: share.Save, Number: number, State: change})
		c.noteExhausted(change)
		c.saving = true
	}
	if !c.core.Unsaved() { // the store has every skip, and so must have the dead letter that allows it
		c.unchecked = slices.DeleteFunc(c.unchecked, c.checkIfFinished)
	}
}

// writeLetters takes the next step for the dead letters.
func (c *coalescer) writeLetters() {
	letters, id := c.core.Letters(len(c.log))
	if id != 0 {
		redrivable := c.drawRedrivable(letters)
		c.refusedCover = false
		c.core.LettersWritten(redrivable)
		for _, l := range letters {
			if c.refusedCover || !slices.Contains(redrivable, l.Offset) { // the next copy has to run after all
				delete(c.mustSkipBelow, c.copies[l.Offset].copiedJob)
			}
		}
	} else if len(letters) > 0 {
		c.core.AssignBatchID(len(letters), 1)
	}
}

// drawRedrivable chooses the dead letters that get their payload, and lets their last attempts count.
func (c *coalescer) drawRedrivable(letters []share.Letter) (offsets []int64) {
	for _, l := range letters {
		if c.drawFault(0.2) {
			continue
		}
		offsets = append(offsets, l.Offset)
		if j := c.copies[l.Offset]; j.coalesces && l.Fate == share.Exhausted {
			c.servedBelow[j.copiedJob] = max(c.servedBelow[j.copiedJob], j.lastEnd)
			c.engine.Mark("copy exhausted")
		}
	}
	return offsets
}

// noteExhausted settles the copies whose dead letters a saved change promises.
func (c *coalescer) noteExhausted(change share.State) {
	for _, run := range change.Runs {
		if run.Fate != share.Exhausted {
			continue
		}
		for _, j := range c.copies[run.First : run.Last+1] {
			j.settled = true
		}
	}
}

func (c *coalescer) target(offset int64) sharepartition.Target {
	return sharepartition.TargetOf(&c.settings, group, "", &c.log[offset])
}

func (c *coalescer) checkIfFinished(j *jobCopy) (finished bool) {
	status, _ := c.core.StatusOf(c.clock, c.target(j.offset))
	finished = status == share.StatusFinished
	if finished && !j.settled {
		c.assert(j.coalesces && j.offset < c.servedBelow[j.copiedJob], "%+v is skipped, and no later run counts for it", *j)
		c.engine.Mark("coalesced")
	}
	return finished
}

// holder returns a member's session with the present leader.
func (c *coalescer) holder(member int) sharepartition.Holder {
	return sharepartition.Holder(10*int(c.epoch) + member)
}

func (c *coalescer) page(from int64) *share.Page { return c.log[:c.stableEnd].page(c.rng, from) }

func (c *coalescer) fetch(prefers share.Preference) (got, retriesLeft bool) {
	member := c.rng.IntN(3)
	f := sharepartition.Fetch{
		Holder: c.holder(member), Claimant: share.ClaimantOf(fmt.Sprint(member)), Mode: c.mode, Now: c.clock,
		Records: 1 + c.rng.IntN(3), Bytes: 1 << 20, Strict: true, Prefers: prefers,
	}
	last := int64(-1)
	for from, ok := c.core.NextReadOffset(&f); ok && from < c.stableEnd; from, ok = c.core.NextReadOffset(&f) {
		c.core.Acquire(c.clock, &f, c.page(from))
		for _, d := range f.Got {
			j := c.copies[d.Offset]
			c.assert(d.Offset > last, "a fetch gets %d after %d", d.Offset, last)
			mayRunAgain := !j.coalesces || c.settings.Ordered // in order, a copy runs after each other job of its key
			c.assert(mayRunAgain || j.offset >= c.mustSkipBelow[j.copiedJob], "%+v runs needlessly", *j)
			c.assert(!j.coalesces || j.offset >= c.lastStarted[j.key], "%+v runs after a later record of its key", *j)
			last = d.Offset
			j.unanswered++
			j.lastEnd = c.stableEnd
			lock := share.Lock{LeaderEpoch: c.epoch, Count: d.Count, Crashes: d.Crashes}
			c.runs = append(c.runs, &copyRun{jobCopy: j, member: member, lock: lock, fetchEpoch: c.epoch, stableEnd: c.stableEnd, change: f.Change})
		}
	}
	c.startRuns()
	return last >= 0, f.RetriesLeft
}

func (c *coalescer) startRuns() {
	for _, r := range c.runs {
		r.started = r.started || c.core.IsSaved(r.change)
		if r.started && r.coalesces {
			c.lastStarted[r.key] = max(c.lastStarted[r.key], r.offset)
		}
	}
}

// finishRun has a member give a verdict, even if its lock has expired meanwhile.
func (c *coalescer) finishRun() {
	if len(c.runs) == 0 {
		return
	}
	i := c.rng.IntN(len(c.runs))
	r := c.runs[i]
	if !r.started {
		return
	}
	c.runs = slices.Delete(c.runs, i, i+1)
	if r.fetchEpoch != c.epoch && !c.reclaim(r) {
		return
	}

	verdict := share.Accept
	if c.drawFault(0.3) {
		verdict = []int8{share.Release, share.Release, share.Reject}[c.rng.IntN(3)]
	}
	status, _ := c.core.StatusOf(c.clock, c.target(r.offset))
	c.refusedCover = false
	ack := share.Ack{First: r.offset, Last: r.offset, Verdicts: []int8{verdict}, Wait: c.rng.Int64N(2) * 100}
	if _, code, _ := c.core.Acknowledge(c.clock, c.holder(r.member), []share.Ack{ack}); code != kerr.None {
		return
	}
	r.settled = r.settled || verdict != share.Release
	undisturbed := r.unanswered == 1 && r.fetchEpoch == c.epoch && status != share.StatusCancelled
	if undisturbed {
		r.unanswered = 0
	}
	if !r.coalesces {
		return
	}

	if verdict == share.Accept {
		c.servedBelow[r.copiedJob] = max(c.servedBelow[r.copiedJob], r.stableEnd)
	}
	exhausted := verdict == share.Release && r.lock.Count >= c.settings.DeliveriesMax
	covers := verdict == share.Accept || exhausted
	if covers && undisturbed && !c.refusedCover {
		c.mustSkipBelow[r.copiedJob] = r.stableEnd
	}
}

func (c *coalescer) reclaim(r *copyRun) (granted bool) {
	for from, needed := c.core.ReclaimReadOffset(r.offset); needed; from, needed = c.core.ReclaimReadOffset(r.offset) {
		c.core.ReadForReclaim(c.clock, r.offset, c.page(from))
	}
	_, granted = c.core.Reclaim(c.clock, c.holder(r.member), share.ClaimantOf(fmt.Sprint(r.member)), share.Reclaim{Offset: r.offset, Lock: r.lock})
	if granted {
		c.engine.Mark("copy reclaimed")
	}
	return granted
}

// cancel reads ahead, and cancels a recent record.
func (c *coalescer) cancel() {
	for from, needed := c.core.ReadAheadOffset(c.stableEnd); needed; from, needed = c.core.ReadAheadOffset(c.stableEnd) {
		c.core.ReadAhead(c.clock, c.page(from), c.stableEnd)
	}
	offset := c.stableEnd - 1 - c.rng.Int64N(10)
	if offset < 0 {
		return
	}
	if cancelled, _, _ := c.core.Cancel(c.clock, []sharepartition.Target{c.target(offset)}); cancelled > 0 {
		c.copies[offset].settled = true
	}
}
