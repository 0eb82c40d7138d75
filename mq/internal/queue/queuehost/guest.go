package queuehost

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A queue's state can only be changed through its running partition, and a partition runs only while sessions use it.
// So the sweeper and administrators' requests join it as a guest: a member that takes no records. This file has the
// guest's session, and the calls that move a queue on without a fetch.
//
// A partition runs one group's share.Partition, its "core", which is nil until the state has been loaded from the
// store, __share_group_state. A change is a numbered write of that state. A page is a range of decoded records.

// newGuest returns the session of a member that takes no records.
func (s *Service) newGuest(group string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.lastHolder++
	guest := &session{sessionKey: sessionKey{group: group}, holder: s.mu.lastHolder}
	guest.mu.joined = map[share.Part]*partition{}
	return guest
}

// awaitState waits until the store has given or confirmed the partition's state, and reports whether it has.
func (p *partition) awaitState(ctx context.Context) bool {
	return p.await(ctx, func(*share.Partition) bool { return p.stateConfirmedLocked() })
}

// awaitSaved waits until a change is saved, and reports whether it is.
func (p *partition) awaitSaved(ctx context.Context, change int64) bool {
	return p.await(ctx, func(core *share.Partition) bool { return core.IsSaved(change) })
}

// await polls until the partition has its state and ready returns true. It calls ready under the mutex. It gives up
// after requestTimeout, and when the partition ends.
func (p *partition) await(ctx context.Context, ready func(*share.Partition) bool) bool {
	backoff := retry.Backoff{First: time.Millisecond, Max: retryPause}
	deadline := time.Now().Add(requestTimeout)
	for attempt := 1; ; attempt++ {
		p.mu.Lock()
		ok := p.mu.core != nil && ready(p.mu.core)
		p.mu.Unlock()
		if ok {
			return true
		}
		if p.ended.Load() || !time.Now().Before(deadline) || retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return false
		}
	}
}

// readAhead has the group read the log below an offset, without delivering. It reads each page without the mutex, so it
// asks the core again which offset it needs before it passes the page on.
func (p *partition) readAhead(end int64) {
	var pg *page
	for p.s.ctx.Err() == nil {
		settings := p.lock()
		offset, behind := p.mu.core.ReadAheadOffset(end)
		if behind && pg.includes(offset) {
			p.mu.core.ReadAhead(p.nowLocked(), &pg.Page, end)
			p.unlock()
			continue
		}
		p.unlock()
		if !behind {
			break
		}
		pg, _ = readPage(p.log, p.epoch, offset, pageBytes, settings.Committed)
		if pg == nil {
			break
		}
		if pg.belowLogStart {
			p.finishRemoved(pg.To)
		}
	}
	p.waitQueue.Wake()
}

// finishRemoved finishes what the group has left unfinished below the start of the log, and reports it.
func (p *partition) finishRemoved(start int64) {
	// While a group with a filter sleeps, the dispatcher reads the log for it and notes the records that it does not
	// want. Those are no loss, so the group first skips them: the ones of the present sleep, and of the last.
	p.skip(new(p.dispatcher.skippedSoFar(p)))
	p.skip(p.skipped.Swap(nil))
	p.lock()
	lost := p.mu.core.FinishRemoved(start)
	p.unlock()
	if t := p.s.cfg.Cluster.Image().TopicByID(p.Topic); lost > 0 && t != nil {
		p.s.lost.Add(lost)
		p.s.cfg.Logger.Error("retention or DeleteRecords has removed messages that a queue had not handled",
			"queue", p.group, "topic", t.Name, "partition", p.Index, "messages", lost, "below offset", start)
	}
}
