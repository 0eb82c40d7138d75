package receive

import (
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// With Config.WaitMax, the loop of Messages must learn that the queue is empty, although each broker knows only its own
// partitions. The receiver numbers the fetches of all its sessions.
//
//  1. The loop finds no message, and waits for WaitMax.
//  2. The receiver notes the number of the next fetch, and wakes the sessions. An earlier fetch could miss a message
//     that was sent during the wait.
//  3. When each session has had an empty response to that fetch or a later one, Next returns QueueEmpty.

type emptyCheck struct {
	waitEnd    int64 // of step 1; 0 before it
	firstFetch int   // the number of the first fetch that counts; 0 until step 2
}

// advanceEmptyCheck starts or continues the check for a loop that finds no message.
func (r *Receiver) advanceEmptyCheck() (queueEmpty bool) {
	c := &r.emptyCheck
	if r.cfg.WaitMax == 0 { // the loop waits without limit
		return false
	}
	if c.firstFetch > 0 {
		return !slices.ContainsFunc(r.members, func(m *member) bool { return !m.foundEmpty() })
	}

	if c.waitEnd == 0 {
		c.waitEnd = r.now + min(max(r.cfg.WaitMax, 0), math.MaxInt64-r.now)
	}
	if r.now < c.waitEnd {
		r.emit(Event{Kind: EventWakeHandlersLater, After: c.waitEnd - r.now})
		return false
	}
	c.firstFetch = r.fetchCount + 1
	r.wakeSessions()
	return false
}

// EndEmptyCheck ends the check, when the loop has got a message or an error.
func (r *Receiver) EndEmptyCheck() { r.emptyCheck = emptyCheck{} }

// foundEmpty reports whether all leaders of the member's topic have responded to the check without a message.
func (m *member) foundEmpty() bool {
	for _, s := range m.sessions {
		if len(s.assigned) > 0 && s.emptyCheckPending() {
			return false
		}
	}
	return m.topic.Refused || (len(m.ready) == 0 && m.topic.fullyRouted())
}

// emptyCheckPending reports whether the check waits for this session.
func (s *Session) emptyCheckPending() bool { return s.lastEmptyFetch < s.r.emptyCheck.firstFetch }

// applyEmptyFetch records whether a fetch without records shows that the broker is empty. The check waits to learn
// that, and with StrictPriorities so do the lower priorities. backlogUntilBefore is as of before the response.
func (s *Session) applyEmptyFetch(req *Request, resp *Response, backlogUntilBefore int64) {
	r := s.r
	if s.emptyCheckPending() && resp.Notice.Reserved {
		// The leader reserves messages for their earlier holders. They may become free, so the session asks again.
		s.pausedUntilTick = true
		return
	}
	if s.provesEmpty(req, resp) {
		s.lastEmptyFetch = s.lastFetch
		if r.emptyCheck.firstFetch > 0 {
			r.wakeHandlers()
		}
		return
	}
	holdsUpLower := r.cfg.StrictPriorities && s.Priority != 0
	if !holdsUpLower {
		return
	}

	// This priority is not known to be empty, so lower priorities go on waiting.
	if req.interrupted {
		s.expectBacklog()
	} else if r.now < backlogUntilBefore {
		s.backlogUntil = backlogUntilBefore // their wait keeps its former deadline
	}
}

// provesEmpty reports whether a fetch without records shows that the broker has no message for the session. It does not
// if the broker has left out a partition, if a last try is ready, if the fetch asked only for that or only for new
// messages, or if a vivarium broker has cut the fetch short because an acknowledgement came behind it.
func (s *Session) provesEmpty(req *Request, resp *Response) bool {
	beganOverQuota := req.Epoch == OpeningEpoch && resp.Throttled // the broker may not have looked for messages
	searchedAll := len(resp.FetchErrs) == 0 && !beganOverQuota && !s.partitionsChanged()
	tookAnyKind := !resp.Notice.Suspects && !req.lastTry && req.Prefers != share.NewOnly
	ranToEnd := !req.interrupted || !s.r.cfg.OnVivarium
	return searchedAll && tookAnyKind && ranToEnd
}
