package queuehost

import (
	"context"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
)

// A partition is the object that serves one queue (a share group) from one log. Only its state machine, the "core", can
// change the queue's progress, and it runs only while it has members. So background work and administrators' requests
// join it as a guest: a member that takes no records. This file has the guest's session, its waits, and the two calls
// that move a queue on without a fetch: readAhead and finishRemoved.

// newGuest returns the session of a member that takes no records.
func (s *Service) newGuest(group string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.lastHolder++ // a holder is the number by which a core knows a session
	guest := &session{group: group, holder: s.mu.lastHolder}
	guest.mu.joined = map[share.Part]*partition{}
	return guest
}

// awaitState waits until __share_group_state has given or confirmed the group's progress, and reports whether it has.
func (p *partition) awaitState(ctx context.Context) bool {
	return p.await(ctx, func(*sharepartition.Partition) bool { return p.stateConfirmedLocked() })
}

// awaitSaved waits until the change with this number is saved there, and reports whether it is.
func (p *partition) awaitSaved(ctx context.Context, change int64) bool {
	return p.await(ctx, func(core *sharepartition.Partition) bool { return core.IsSaved(change) })
}

// await polls until the partition has its state and ready returns true. It calls ready under the mutex. It gives up
// after requestTimeout, and when the partition ends.
func (p *partition) await(ctx context.Context, ready func(*sharepartition.Partition) bool) bool {
	backoff := retry.Backoff{First: time.Millisecond, Max: retryPause}
	deadline := time.Now().Add(requestTimeout)
	for attempt := 1; ; attempt++ {
		p.mu.Lock()
		ok := p.mu.core != nil && ready(p.mu.core) // core is nil until the state is loaded
		p.mu.Unlock()
		if ok {
			return true
		}
		if p.ended.Load() || !time.Now().Before(deadline) || retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return false
		}
	}
}

// readAhead has the group read the log below end, without delivering. Each pass asks the core which offset it needs. If
// the page (a range of decoded records) in hand has that offset, the core gets the page. Otherwise the pass reads a
// page for the next pass, without the mutex.
func (p *partition) readAhead(end int64) {
	var pg *page // nil includes no offset
	for p.s.ctx.Err() == nil {
		settings := p.lock() // locks p.mu, and returns the group's newest settings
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
		if pg.belowLogStart { // offset has been deleted: the page is empty, and pg.To is the log start
			p.finishRemoved(pg.To)
		}
	}
	p.waitQueue.Wake() // waiting fetches may find records now
}

// finishRemoved finishes what the group has left unfinished below the start of the log, and reports it.
func (p *partition) finishRemoved(start int64) {
	// Records that the group's filter rejects are no loss, so skip them first. They are noted by the dispatcher, which
	// reads the log for a group while the group waits for a match (dispatch.go).
	p.skip(new(p.dispatcher.skippedSoFar(p))) // the range of the present wait, if any
	p.skip(p.skipped.Swap(nil))               // the range of the last wait, unless it is skipped already
	p.lock()
	lost := p.mu.core.FinishRemoved(start)
	p.unlock()
	if t := p.s.cfg.Cluster.Image().TopicByID(p.Topic); lost > 0 && t != nil {
		p.s.lost.Add(lost)
		p.s.cfg.Logger.Error("retention or DeleteRecords has removed messages that a queue had not handled",
			"queue", p.group, "topic", t.Name, "partition", p.Index, "messages", lost, "below offset", start)
	}
}
