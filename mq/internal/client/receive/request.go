package receive

import (
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A session has at most one request of each kind in flight:
//
//   - A fetch asks for messages, and may wait at the broker as a long poll. Verdicts piggyback on it where they can,
//     which saves a request.
//   - An acknowledgement carries the other verdicts, and renewals of locks. The session also sends an empty one to end
//     a long poll, or to learn of cancelled messages.

const (
	// LongPollWait is how long a broker normally holds a fetch.
	LongPollWait = second
	// idleLongPollWait replaces LongPollWait while the session holds no lock, on a connection that many sessions share.
	idleLongPollWait = 120 * second
	// turnWait is the maximum wait of a fetch from Apache Kafka while other sessions wait for their turns.
	turnWait = 10 * millisecond
	// cancelPollPeriod is how long a session that holds messages goes without a request.
	cancelPollPeriod = second
	// verdictsMax bounds the verdicts of one request.
	verdictsMax = 1000
)

// The epochs of a session's first and last request.
const (
	OpeningEpoch = 0
	ClosingEpoch = -1
)

// Request is a ShareFetch or a ShareAcknowledge. The caller reads it at once, and passes it to Apply with the response.
// After Apply it is valid until the next call of NextRequest.
type Request struct {
	Fetch    bool
	Epoch    int32
	Verdicts []Verdict // in the order that the protocol requires

	// Only a fetch has the other fields.

	Records int
	Bytes   int   // bounds the response, but for its first record
	Wait    int64 // how long the broker may hold it
	Prefers share.Preference
	// Mode is share.Plain unless it has changed. Worker goes with it.
	Mode   share.Mode
	Worker share.Worker
	// Partitions join the broker's session, and Forgotten leave it.
	Partitions, Forgotten []share.Part
	// Reclaims are locks that the fetch asks for, instead of records.
	Reclaims []share.Reclaim

	sentAt      int64
	lastTry     bool // it holds Config.LastTry
	interrupted bool // an acknowledgement was sent behind it, to end its wait
}

// WasParked reports whether an idle session's poll, which ends now, has already waited for longer than an ordinary one.
// It returns false after the poll's own time, when the broker should have responded.
func (req *Request) WasParked(now int64) bool {
	waited := now - req.sentAt
	return LongPollWait < waited && waited < req.Wait
}

// NextRequest returns the request to send now, or nil.
func (s *Session) NextRequest(now int64) *Request {
	s.r.advance(now)
	if !s.connected {
		return nil
	}
	req := s.chooseRequest()
	if req != nil {
		req.sentAt = s.r.now
		s.lastSentAt = s.r.now
		s.cancelPollWanted = false
	}
	return req
}

func (s *Session) chooseRequest() *Request {
	if s.r.stage == closing {
		s.releaseAll()
		return s.advanceClose()
	}
	if s.lingers() {
		return nil
	}
	if req := s.nextReclaim(); req != nil {
		return req
	}

	records := s.fetchSize() // 0 if no fetch is due
	piggyback := records > 0 && s.fetchMayCarryVerdicts()
	verdictsNeedAck := len(s.verdicts) > 0 && !piggyback
	ackDue := verdictsNeedAck && !s.holdsAccepts()
	if s.pendingAck == nil && (ackDue || s.mustInterruptFetch()) {
		return s.buildAck(s.nextEpoch())
	}

	// Config.Credit promises that a released message comes again before later ones. So no fetch may overtake a verdict.
	wouldOvertake := verdictsNeedAck && s.r.cfg.Credit > 0
	if records > 0 && !wouldOvertake {
		return s.buildFetch(records, piggyback)
	}
	if s.cancelPollDue() {
		return s.buildAck(s.nextEpoch())
	}
	return nil
}

// fetchMayCarryVerdicts reports whether the unsent verdicts may piggyback on the next fetch. A fetch that lists the
// session's partitions carries none, and the protocol forbids renewals in a fetch for records.
func (s *Session) fetchMayCarryVerdicts() bool {
	if s.partitionsChanged() || slices.ContainsFunc(s.verdicts, isRenewal) {
		return false
	}
	if slices.ContainsFunc(s.verdicts, isAwaited) { // only in this case does fetchWait avoid a long poll
		return s.r.cfg.OnVivarium && s.ExpectsBacklog()
	}
	return true
}

// mustInterruptFetch reports whether a fetch may be waiting at the broker although it is outdated.
func (s *Session) mustInterruptFetch() bool {
	mayBeWaiting := s.pendingFetch != nil && s.pendingFetch.Reclaims == nil
	return mayBeWaiting && (s.partitionsChanged() || s.unwantedFetch())
}

// unwantedFetch reports whether the fetch in flight should be ended, so that idle receivers get the next message, the
// check for an empty queue can begin, or a last try can be fetched.
func (s *Session) unwantedFetch() bool {
	r := s.r
	// The fetch stays if it is being ended already, goes to Apache Kafka, or does not wait anyway.
	if s.pendingFetch.interrupted || !r.cfg.OnVivarium || s.pendingFetch.lastTry {
		return false
	}
	predatesEmptyCheck := s.lastFetch < r.emptyCheck.firstFetch
	if r.stopped() || s.lastTryDue() || predatesEmptyCheck || s.cancelPollWanted {
		return true
	}
	return r.prefetchLimit() == 0 && s.member.demand() <= 0
}

// cancelPollDue reports whether the session must ask for cancelled messages. A broker lists them in each response, but
// while all handlers are busy, the next request may be a renewal, a third of a lock's duration away. Two kinds of
// session never poll: one whose broker lists none, and one of a gateway, which has no handler to stop.
func (s *Session) cancelPollDue() bool {
	if len(s.leases) == 0 || s.pendingFetch != nil || s.pendingAck != nil {
		return false
	}
	polls := s.r.cfg.OnVivarium && !s.r.cfg.OnlyForwards
	return polls && (s.cancelPollWanted || s.r.now-s.lastSentAt >= cancelPollPeriod)
}

// PollCancellations makes the sessions that hold messages ask for cancelled ones now.
func (r *Receiver) PollCancellations(now int64) {
	r.advance(now)
	for s := range r.Sessions() {
		s.cancelPollWanted = len(s.leases) > 0
	}
	r.wakeSessions()
}

// advanceClose takes the next step in closing the session, and returns the request for that step, if any. It ends the
// fetch in flight, and sends the remaining verdicts and the closing request.
func (s *Session) advanceClose() *Request {
	switch {
	case s.pendingAck != nil:
		return nil
	case s.epoch == OpeningEpoch: // the session was never opened, or its closing request is done
		s.closed = true
		return nil
	case s.pendingFetch != nil || len(s.verdicts) > verdictsMax:
		return s.buildAck(s.nextEpoch())
	}
	s.epoch = OpeningEpoch
	return s.buildAck(ClosingEpoch)
}

// nextEpoch returns the epoch for a request, and advances it. After math.MaxInt32 comes 1.
func (s *Session) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = epoch%math.MaxInt32 + 1
	return epoch
}

// buildAck builds an acknowledgement with the unsent verdicts, which may be none.
func (s *Session) buildAck(epoch int32) *Request {
	s.pendingAck = &Request{Epoch: epoch, Verdicts: s.takeVerdicts()}
	if s.pendingFetch != nil {
		s.pendingFetch.interrupted = true
	}
	return s.pendingAck
}

// takeVerdicts removes and returns the verdicts for one request. It drops the renewals of leases that have ended.
func (s *Session) takeVerdicts() []Verdict {
	n := min(len(s.verdicts), verdictsMax)
	taken := slices.DeleteFunc(s.verdicts[:n:n], func(v Verdict) bool { return isRenewal(v) && v.lease.ended() })
	s.verdicts = s.verdicts[n:]
	if n > 0 {
		s.beginAcceptDelay()
	}
	slices.SortFunc(taken, func(a, b Verdict) int { return a.compare(b.Key) })
	return taken
}

// buildFetch builds a fetch, which carries either verdicts or the session's partitions.
func (s *Session) buildFetch(records int, piggyback bool) *Request {
	r := s.r
	prefers, waitMax := s.preference()
	req := s.spareFetch
	s.spareFetch = nil
	if req == nil {
		req = new(Request)
	}
	*req = Request{Fetch: true, Records: records, Bytes: s.responseLimit(), Prefers: prefers, Wait: min(s.fetchWait(piggyback), waitMax)}
	req.Epoch = s.nextEpoch()
	s.chooseMode(req)

	r.fetchCount++
	s.lastFetch = r.fetchCount
	s.pendingFetch = req
	if piggyback {
		s.piggybackVerdicts(req)
	} else {
		s.listPartitions(req)
	}
	return req
}

func (s *Session) piggybackVerdicts(req *Request) {
	if s.holdsAccepts() {
		return
	}
	req.Verdicts = s.takeVerdicts()
	for i := range req.Verdicts { // naming a partition adds it to the broker's session again
		if part := req.Verdicts[i].Part; !s.isAssigned(part) && !slices.Contains(s.partitionsAtBroker, part) {
			s.partitionsAtBroker = append(slices.Clip(s.partitionsAtBroker), part)
		}
	}
}

// listPartitions makes a fetch bring the partitions of the broker's session up to date.
func (s *Session) listPartitions(req *Request) {
	req.Partitions = s.assigned
	for _, part := range s.partitionsAtBroker {
		if !s.isAssigned(part) {
			req.Forgotten = append(req.Forgotten, part)
		}
	}
	s.partitionsAtBroker = s.assigned
}

// fetchWait returns how long the broker may hold the next fetch. With piggyback, that fetch carries verdicts. A fetch
// is a long poll unless something waits for its response, such as a check whether the queue is empty.
func (s *Session) fetchWait(piggyback bool) int64 {
	// A receiver with slow handlers prefetches nothing, and its sessions fetch in turns.
	otherSessionsWait := s.r.sessionCount > 1 && s.r.prefetchLimit() == 0
	if !s.r.cfg.OnVivarium {
		return s.apacheFetchWait(otherSessionsWait)
	}

	// While a backlog is expected, these three wait for this fetch. If there is none, a long poll would stall them.
	lowerPrioritiesWait := s.Priority > 0
	settleWaits := piggyback && slices.ContainsFunc(s.verdicts, isAwaited)
	responseAwaited := lowerPrioritiesWait || settleWaits || otherSessionsWait
	if s.emptyCheckPending() || (s.ExpectsBacklog() && responseAwaited) {
		return 0
	}
	return s.longPollWait()
}

// apacheFetchWait is fetchWait for Apache Kafka, which differs in two ways. It needs a moment to load a partition's
// state, so the wait is never 0. And an acknowledgement does not end a long poll, but waits behind it.
func (s *Session) apacheFetchWait(otherSessionsWait bool) int64 {
	switch {
	case s.emptyCheckPending():
		return TickPeriod
	case s.ExpectsBacklog() && s.epoch != OpeningEpoch && otherSessionsWait:
		return turnWait
	case s.ExpectsBacklog() || len(s.leases) > 0: // an acknowledgement may follow
		return TickPeriod
	}
	return s.longPollWait()
}

// longPollWait returns how long the broker may hold a fetch whose response holds nothing up.
func (s *Session) longPollWait() int64 {
	// An expected backlog holds up lower priorities until a response disproves it, so that must not take minutes.
	backlogMatters := s.ExpectsBacklog() && len(s.r.members) != 1
	mayIdle := len(s.leases) == 0 && !backlogMatters
	if s.shared && mayIdle && !slices.ContainsFunc(s.verdicts, isFailure) { // a failure is logged only after the response
		return idleLongPollWait
	}
	return min(LongPollWait, max(s.lockDuration/10, TickPeriod)) // a poll takes only a small part of a lock's time
}
