package queues

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

type partitionKey struct {
	group string
	share.Part
}

// partition is one group in one partition, in one leader epoch. It ends when the epoch does, when its state is taken from it, or when no session uses it
// and all is saved.
type partition struct {
	partitionKey
	s        *Service
	log      backend.Partition
	epoch    int32
	settings settings
	line     line
	work     *backend.Waiter // wakes run
	ended    atomic.Bool
	// vouchedUnder holds the settings under which a member last vouched for the topic. refused is set if the partition
	// ended because nobody did. See letter_sources.go.
	vouchedUnder atomic.Pointer[share.Settings]
	refused      atomic.Bool
	// These belong to bury: the next ticket, the failures in a row, and what noteSource has confirmed.
	ticket         share.Ticket
	letterFailures int
	closure        closure

	mu struct {
		sync.Mutex
		core  *share.Partition // nil until the state is claimed
		users map[share.Holder]bool
		// confirmed is the change that has to be saved before records are handed out.
		confirmed int64
		change    share.Call        // the last one
		failed    bool              // it is to be sent again
		saving    []*backend.Waiter // requests that wait for the change on its way, or the next
		wakeAt    int64             // when run wakes by itself
		burying   bool
		pages     []*page // the last used comes last
	}
}

// pagesPerLook bounds what a fetch reads of one partition before it turns to the others: a filter may pass over a long log.
const pagesPerLook = 64

func newPartition(s *Service, key partitionKey, log backend.Partition, epoch int32) *partition {
	p := &partition{partitionKey: key, s: s, log: log, epoch: epoch, work: backend.NewWaiter(), ticket: share.FirstTicket(random())}
	p.mu.users = map[share.Holder]bool{}
	return p
}

// logEnd returns the end of a log and its leader epoch, or a code if the broker does not lead it, in epoch unless that is -1.
func logEnd(log backend.Partition, epoch int32) backend.ListedOffset {
	return log.ListOffset(epoch, int64(share.Latest), true, false)
}

// alive says whether the partition goes on, and ends it if its epoch is over.
func (p *partition) alive() bool {
	if !p.ended.Load() && logEnd(p.log, p.epoch).Code != kerr.None {
		p.ended.Store(true)
		p.work.Wake()
	}
	return !p.ended.Load()
}

// lock locks the mutex and returns the group's newest settings, which the core then has.
func (p *partition) lock() *share.Settings {
	set := p.settings.of(p.s.cfg.Cluster, p.group)
	p.mu.Lock()
	if p.mu.core != nil {
		p.mu.core.Configure(set)
	}
	return set
}

// unlock unlocks the mutex, and wakes run if it has something new to do.
func (p *partition) unlock() {
	if c := p.mu.core; c != nil && (c.Unsaved() || p.mu.failed || !p.mu.burying && c.HasLetters() || c.WakeAt() < p.mu.wakeAt || len(p.mu.users) == 0) {
		p.work.Wake()
	}
	p.mu.Unlock()
}

// join adds a session; false if the partition has ended.
func (p *partition) join(h share.Holder) bool {
	p.confirm()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.users[h] = true
	return !p.ended.Load()
}

// confirm has the store asked before more is handed out. An administrator may have changed the offsets while the group had no members, and nothing else
// would tell a partition that has nothing to save.
func (p *partition) confirm() {
	p.mu.Lock()
	defer p.unlock()
	if p.mu.core != nil {
		p.mu.confirmed = p.mu.core.Confirm()
	}
}

func (p *partition) leave(h share.Holder, closed bool) {
	p.lock()
	defer p.unlock()
	if delete(p.mu.users, h); p.mu.core != nil {
		p.mu.core.Leave(h, closed)
	}
}

// acknowledge takes verdicts. If direct is set and the store is on this broker, the caller takes them there itself, which saves four changes of goroutine.
func (p *partition) acknowledge(h share.Holder, acks []share.Ack, direct bool) (change int64, code kerr.Code, why string) {
	var shard *coordinator.Shard[*share.Store]
	if direct {
		shard = p.s.Stores.Shard(p.s.storeOf(p.group))
	}
	if p.lock(); p.mu.core == nil {
		p.unlock()
		return 0, kerr.InvalidRecordState, "the locks have ended with the partition's last leader"
	}
	if change, code, why = p.mu.core.Acknowledge(millis(), h, acks); shard == nil || !p.mu.core.Unsaved() {
		p.unlock()
		return change, code, why
	}
	c := p.changeLocked()
	p.unlock()
	if away := coordinator.AskNow(shard, func(m *share.Store, now int64, token fsm.Token) { m.Serve(now, token, c) }, p.answered); away != kerr.None {
		p.answered(share.Response{Code: away})
	}
	return change, code, why
}

// changeLocked returns the next change, which is the caller's until it calls answered.
func (p *partition) changeLocked() *share.Call {
	c := &p.mu.change
	c.State, c.Number = p.mu.core.Change()
	return c
}

// answered takes the store's answer to a change. After a failure run sends it again.
func (p *partition) answered(a share.Response) {
	p.mu.Lock()
	defer p.unlock()
	if p.mu.failed = a.Code != kerr.None; !p.mu.failed {
		p.mu.core.Saved(millis())
		p.wakeLocked(p.mu.change.Number == p.mu.confirmed)
	}
}

// outcome says what has become of a change. If that is not known yet, w is woken when it may be.
func (p *partition) outcome(change int64, w *backend.Waiter) (code kerr.Code, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.core.Has(change):
		return kerr.None, true
	case p.ended.Load():
		return kerr.NotLeaderOrFollower, true
	case !slices.Contains(p.mu.saving, w):
		p.mu.saving = append(p.mu.saving, w)
	}
	return kerr.RequestTimedOut, false
}

// fetch locks records and packs them. Unless it is sure that it has all there are, w will be woken.
func (p *partition) fetch(f *share.Fetch, out *packer, w *backend.Waiter) (sure bool, code kerr.Code) {
	var read *page
	for range pagesPerLook {
		set := p.lock()
		if c := p.mu.core; c == nil || !c.Has(p.mu.confirmed) || !p.mu.users[f.Holder] || p.ended.Load() {
			p.mu.Unlock()
			if p.ended.Load() {
				w.Wake()
			}
			return false, kerr.None
		}
		offset, wants := p.mu.core.Wants(f)
		if !wants {
			p.mu.Unlock()
			return true, kerr.None
		}
		g := p.pageLocked(offset, set.Committed, read)
		if g != nil {
			p.mu.core.Acquire(millis(), f, &g.Page)
		}
		p.unlock()
		if read = nil; g != nil {
			if out.add(g, f.Got); g.cut && len(f.Got) > 0 { // an answer has no batch twice
				return true, kerr.None
			}
		} else if end := logEnd(p.log, p.epoch); end.Code == kerr.None && end.Offset == offset {
			return true, kerr.None
		} else if read, code = readPage(p.log, p.epoch, offset, pageBytes, set.Committed); read == nil {
			if len(out.acquired) > 0 { // the next fetch meets the error
				code = kerr.None
			}
			return true, code
		}
	}
	w.Wake()
	return false, kerr.None
}

// run claims the state, then saves changes and keeps time until the partition ends.
func (p *partition) run() {
	p.log.Watch(&p.line, false)
	defer p.end()
	ok := p.claim()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for ok && p.alive() {
		c, wakeAt := p.step()
		if c != nil {
			ok = p.save(c)
			continue
		}
		timer.Reset(until(wakeAt))
		select {
		case <-p.work.Woken():
		case <-timer.C:
		case <-p.s.ctx.Done():
			return
		}
	}
}

// claim tries until the store has given the partition its state.
func (p *partition) claim() bool {
	// Clients set share.auto.offset.reset and subscribe at once. A leader that had not heard of it would begin at the end, and skip records for good.
	p.s.catchUp(p.s.ctx, p.group)
	set, start := p.settings.of(p.s.cfg.Cluster, p.group), int64(-1)
	for p.alive() {
		admitted := kerr.None
		if !p.vouched(set) {
			admitted = p.s.admitByState(p.s.ctx, set, p.group, p.Topic)
		}
		if admitted == kerr.TopicAuthorizationFailed {
			p.refused.Store(true)
			break
		}
		if start < 0 {
			start = p.start(set)
		}
		if end := logEnd(p.log, p.epoch); admitted == kerr.None && start >= 0 && end.Code == kerr.None {
			owner := random() | 1
			a := p.s.callOnce(p.s.ctx, &share.Call{
				Op: share.Claim, Group: p.group, Part: p.Part, LeaderEpoch: p.epoch, Owner: owner, End: end.Offset, State: share.State{Next: start, Recall: start},
			})
			if a.Code == kerr.None {
				p.mu.Lock()
				p.mu.core = share.NewPartition(millis(), p.group, set, a.State)
				p.mu.change = share.Call{Op: share.Save, Group: p.group, Part: p.Part, Owner: owner}
				p.mu.Unlock()
				p.line.wakeAll()
				return true
			}
		}
		if retry.Sleep(p.s.ctx, retryPause) != nil {
			break
		}
	}
	return false
}

// start is where a group without a state begins; -1 while the leader cannot tell.
func (p *partition) start(set *share.Settings) int64 {
	latest := p.log.ListOffset(p.epoch, int64(share.Latest), false, set.Committed).Offset
	at := int64(set.Start)
	if at >= 0 {
		at = max(millis()-at, 0)
	}
	if found := p.log.ListOffset(p.epoch, at, false, set.Committed); found.Code != kerr.None || found.Offset >= 0 {
		return found.Offset
	}
	return latest
}

// step moves time on, and returns a change to save, or else when to come again.
func (p *partition) step() (*share.Call, int64) {
	p.lock()
	defer p.mu.Unlock()
	c := p.mu.core
	if now := millis(); now >= c.WakeAt() {
		c.Tick(now)
		p.line.Wake()
	}
	if !p.mu.burying && c.HasLetters() {
		p.mu.burying = true
		p.s.wg.Go(p.bury)
	}
	if p.mu.wakeAt = c.WakeAt(); p.mu.failed {
		p.mu.failed = false
		return &p.mu.change, 0
	} else if c.Unsaved() {
		return p.changeLocked(), 0
	}
	if len(p.mu.users) == 0 && c.Idle() {
		p.ended.Store(true)
		p.work.Wake()
	}
	return nil, p.mu.wakeAt
}

// save sends a change until the store has it; false if the partition is to end.
func (p *partition) save(c *share.Call) bool {
	for code := p.s.callOnce(p.s.ctx, c).Code; code != kerr.None; code = p.s.callOnce(p.s.ctx, c).Code {
		if !passing(code) || !p.alive() || retry.Sleep(p.s.ctx, retryPause) != nil {
			return false
		}
	}
	p.answered(share.Response{})
	return true
}

// wakeLocked wakes the requests that wait for a change, and the first or all of those that wait for records.
func (p *partition) wakeLocked(all bool) {
	for _, w := range p.mu.saving {
		w.Wake()
	}
	if p.mu.saving = p.mu.saving[:0]; all {
		p.line.wakeAll()
	} else {
		p.line.Wake()
	}
}

func (p *partition) end() {
	p.log.Unwatch(&p.line)
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if p.s.mu.partitions[p.partitionKey] == p {
		delete(p.s.mu.partitions, p.partitionKey)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended.Store(true)
	p.keepPagesLocked(0)
	p.wakeLocked(true)
}
