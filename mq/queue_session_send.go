package mq

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file chooses and builds the requests of a receiver's share session (queue_session.go). One request of each kind
// may be in flight:
//
//   - ShareFetch asks for messages, and may wait at the broker as a long poll. Verdicts (accept, release or reject)
//     piggyback on it where they can, which saves a request.
//   - ShareAcknowledge carries the other verdicts, and renewals of locks. The session also sends an empty one to end a
//     long poll, or to learn of cancelled messages.
//
// The receiver (s.r) has a group member for each priority, and each member has a session with each of its brokers.
// A session "expects a backlog" if its broker probably has more messages, as after a full fetch.

const (
	// longPollWait is how long a broker normally holds a fetch.
	longPollWait = time.Second
	// idleLongPollWait replaces longPollWait while the session holds no lock, on a connection that many sessions share.
	idleLongPollWait = 2 * time.Minute
	// shareBytesMax bounds the records of one response, and verdictsMax the acknowledgements of one request.
	shareBytesMax = 8 << 20
	verdictsMax   = 1000
)

// Values that the protocol defines.
const (
	openingEpoch       = 0
	closingEpoch       = -1
	acquireRecordLimit = 1 // the broker locks no more than MaxRecords, even if that splits a batch
)

// sessionRequests is what a session has sent to its broker.
type sessionRequests struct {
	epoch                    int32      // of the next request
	pendingFetch, pendingAck *shareCall // the requests in flight, or nil
	lastSentAt               time.Time
	partitionsAtBroker       []share.Part // the partitions in the broker's copy of the session
	mode                     share.Mode   // what addModeLocked has last told the broker
	reclaimedInTick          bool         // limits nextReclaimLocked to one request per sessionTick

	// These are reused, since a request is encoded as soon as it is built.
	fetchRequest kmsg.ShareFetchRequest
	ackRequest   kmsg.ShareAcknowledgeRequest
}

// shareCall is a request in flight.
type shareCall struct {
	s            *shareSession
	conn         *transport.Link
	req          kmsg.Request // valid until it is encoded
	key, version int16
	sentAt       time.Time
	verdicts     []verdict

	// Only a fetch has these:
	reclaims     []share.Reclaim // the locks of an earlier session that the fetch asks for, instead of records
	recordsMax   int
	prefers      share.Preference // new messages or retries
	wait         time.Duration    // how long the broker may hold the fetch
	opensSession bool
	interrupted  bool // an acknowledgement was sent behind the fetch, to end its wait
}

// sendLocked sends the requests that are due. It does not block, so any goroutine may call it.
func (s *shareSession) sendLocked() {
	for s.conn != nil {
		call := s.nextRequestLocked()
		if call == nil {
			s.resumeTickerLocked() // the ticker stops while the session is idle
			return
		}
		if err := s.startCallLocked(call); err != nil {
			s.disconnectLocked(err)
		}
	}
}

func (s *shareSession) startCallLocked(call *shareCall) error {
	if err := s.conn.SetVersion(call.req); err != nil {
		return err
	}
	call.key = call.req.Key()
	call.version = call.req.GetVersion()
	call.s = s
	call.conn = s.conn
	call.sentAt = s.r.q.c.running().Now()
	s.lastSentAt = call.sentAt
	return s.conn.SendNow(call.req, max(call.wait, longPollWait), call.handleResponse)
}

// nextRequestLocked builds the request to send now, or returns nil.
func (s *shareSession) nextRequestLocked() *shareCall {
	if s.closing {
		s.releaseAllLocked()
		return s.advanceCloseLocked()
	}
	if s.lingerTimer != nil { // the session is collecting verdicts for one request
		return nil
	}
	if call := s.nextReclaimLocked(); call != nil { // asks for an earlier session's locks again
		return call
	}

	records := s.fetchSizeLocked() // 0 if no fetch is due
	piggyback := records > 0 && s.fetchMayCarryVerdictsLocked()
	verdictsNeedAck := len(s.verdicts) > 0 && !piggyback
	ackDue := verdictsNeedAck && !s.holdsAcceptsLocked() // accepts may wait a moment, to share a sync at the broker
	if s.pendingAck == nil && (ackDue || s.mustInterruptFetchLocked()) {
		return s.buildAckLocked(s.nextEpoch())
	}

	// The option Credit promises that a released message comes again before later ones. So no fetch may overtake a
	// verdict.
	wouldOvertake := verdictsNeedAck && s.r.q.cfg.Credit > 0
	if records > 0 && !wouldOvertake {
		return s.buildFetchLocked(records, piggyback)
	}
	if s.cancelPollDueLocked() { // the response lists the messages that were cancelled
		return s.buildAckLocked(s.nextEpoch())
	}
	return nil
}

// fetchMayCarryVerdictsLocked reports whether the unsent verdicts may piggyback on the next fetch. A fetch that lists
// the session's partitions carries none, and the protocol forbids renewals in a fetch for records.
func (s *shareSession) fetchMayCarryVerdictsLocked() bool {
	if s.partitionsChangedLocked() || hasRenewal(s.verdicts) {
		return false
	}
	if settleWaitsFor(s.verdicts) {
		// A caller of Settle waits for the response, and only in this case does fetchWaitLocked avoid a long poll.
		return s.r.onVivarium && s.expectsBacklog()
	}
	return true
}

// mustInterruptFetchLocked reports whether a fetch may be waiting at the broker although it is outdated: its
// partitions have changed, or the receiver no longer wants it to wait, as when it stops or its handlers are all busy.
func (s *shareSession) mustInterruptFetchLocked() bool {
	mayBeWaiting := s.pendingFetch != nil && s.pendingFetch.reclaims == nil
	return mayBeWaiting && (s.partitionsChangedLocked() || s.unwantedFetchLocked())
}

func (s *shareSession) partitionsChangedLocked() bool {
	return !slices.Equal(s.assigned, s.partitionsAtBroker)
}

// releaseAllLocked queues a release for each lease (a locked message) that a stopping session still holds.
func (s *shareSession) releaseAllLocked() {
	for _, l := range s.leases {
		neverStarted := l.state == leaseFetched
		cutShort := l.state == leaseHandedOut && s.r.endedByCancel
		stillRuns := l.state == leaseHandedOut && s.r.handlersAbandoned

		// An Untouched release does not count towards the delivery limit, and a Surplus retry keeps its turn.
		usesNoDelivery := neverStarted || cutShort || l.releaseUncounted
		remark := share.Remark{Untouched: usesNoDelivery, Surplus: neverStarted}
		if stillRuns {
			l.logInterrupted()
		}
		if stillRuns && s.r.q.cfg.DurableLocks { // no other receiver may start the message within the lock's time
			remark.Wait = millisUp(s.lockDuration)
		}
		l.queueVerdictLocked(verdict{kind: share.Release, Remark: remark})
		l.state = leaseLost // a late Settle gets ErrLockLost
	}
}

// advanceCloseLocked takes the next step in closing the session, and returns the request for that step, if any. It ends
// the fetch in flight, sends the remaining verdicts and the closing request, and at last disconnects.
func (s *shareSession) advanceCloseLocked() *shareCall {
	switch {
	case s.pendingAck != nil:
		return nil
	case s.epoch == openingEpoch: // the session was never opened, or its closing request is done
		s.disconnectLocked(nil)
		return nil
	case s.pendingFetch != nil || len(s.verdicts) > verdictsMax:
		return s.buildAckLocked(s.nextEpoch())
	}
	s.epoch = openingEpoch // after the response, the next call disconnects
	return s.buildAckLocked(closingEpoch)
}

// nextEpoch returns the epoch for a request, and advances it. After math.MaxInt32 comes 1.
func (s *shareSession) nextEpoch() int32 {
	epoch := s.epoch
	s.epoch = epoch%math.MaxInt32 + 1
	return epoch
}

// buildAckLocked builds a ShareAcknowledge with the unsent verdicts, which may be none.
// wire.Extend reuses an element of an earlier request, so the lists in a new entry must be emptied.
func (s *shareSession) buildAckLocked(epoch int32) *shareCall {
	req := &s.ackRequest
	*req = kmsg.ShareAcknowledgeRequest{GroupID: &s.r.q.cfg.Name, MemberID: &s.member.id, ShareSessionEpoch: epoch, Topics: req.Topics[:0]}
	s.pendingAck = &shareCall{req: req, verdicts: s.takeVerdictsLocked()}
	if s.pendingFetch != nil {
		s.pendingFetch.interrupted = true
	}

	req.IsRenewAck = hasRenewal(s.pendingAck.verdicts)
	var t *kmsg.ShareAcknowledgeRequestTopic
	var p *kmsg.ShareAcknowledgeRequestTopicPartition
	acknowledgements(s.pendingAck.verdicts, s.r.onVivarium, func(part share.Part, b ackBatch) {
		if t == nil || t.TopicID != part.Topic {
			t = wire.Extend(&req.Topics)
			p = nil
			t.TopicID = part.Topic
			t.Partitions = t.Partitions[:0]
		}
		if p == nil || p.Partition != part.Index {
			p = wire.Extend(&t.Partitions)
			p.Partition = part.Index
			p.AcknowledgementBatches = p.AcknowledgementBatches[:0]
		}
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	})
	return s.pendingAck
}

// takeVerdictsLocked removes and returns the verdicts for one request, in the order that the protocol requires.
// It drops the renewals of leases that have since been settled or lost.
func (s *shareSession) takeVerdictsLocked() []verdict {
	n := min(len(s.verdicts), verdictsMax)
	obsoleteRenewal := func(v verdict) bool { return v.renewedLease != nil && v.renewedLease.state >= leaseSettled }
	taken := slices.DeleteFunc(s.verdicts[:n:n], obsoleteRenewal)
	s.verdicts = s.verdicts[n:]
	if n > 0 {
		s.beginAcceptDelayLocked()
	}
	slices.SortFunc(taken, func(a, b verdict) int { return cmp.Or(a.Compare(b.Part), cmp.Compare(a.offset, b.offset)) })
	return taken
}

type ackBatch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

// verdictKinds holds each kind at its own index, so that a one-element list needs no allocation.
var verdictKinds = [...]int8{share.Gap, share.Accept, share.Release, share.Reject, share.Renew}

// acknowledgements yields verdicts as batches, merging equal neighbours. With remarks it adds each verdict's retry
// delay and reason, which only vivarium's brokers accept.
func acknowledgements(verdicts []verdict, remarks bool, yield func(share.Part, ackBatch)) {
	for len(verdicts) > 0 {
		v := &verdicts[0]
		b := ackBatch{FirstOffset: v.offset, LastOffset: v.lastOffset, AcknowledgeTypes: verdictKinds[v.kind:][:1]}
		for verdicts = verdicts[1:]; len(verdicts) > 0; verdicts = verdicts[1:] {
			next := &verdicts[0]
			apart := next.Part != v.Part || next.offset != b.LastOffset+1
			if apart || next.kind != v.kind || next.Remark != v.Remark {
				break
			}
			b.LastOffset = next.lastOffset
		}
		if remarks && v.Remark != (share.Remark{}) {
			b.UnknownTags.Set(wire.RemarkTag, v.Encode())
		}
		yield(v.Part, b)
	}
}

// buildFetchLocked builds a fetch with a strict record limit. It carries either verdicts or the session's partitions.
func (s *shareSession) buildFetchLocked(records int, piggyback bool) *shareCall {
	prefers, waitMax := s.preferenceLocked() // new messages, retries, or by default both InTurn
	wait := min(s.fetchWaitLocked(piggyback), waitMax)
	mode := s.chooseModeLocked()
	if mode == share.Alone { // the broker has the message now, or not at all
		records = 1
		prefers = share.InTurn
		wait = 0
	}

	req := s.newFetchRequestLocked()
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MaxRecords = int32(records)
	req.BatchSize = int32(records)

	s.addModeLocked(req, mode)
	if prefers != share.InTurn {
		req.UnknownTags.Set(wire.PreferenceTag, []byte{byte(prefers)})
	}

	s.r.fetchCount++
	s.lastFetch = s.r.fetchCount // tells which session has waited longest for its turn
	s.pendingFetch = &shareCall{req: req, recordsMax: records, prefers: prefers, wait: wait, opensSession: req.ShareSessionEpoch == openingEpoch}
	if piggyback {
		s.piggybackVerdictsLocked(req)
	} else {
		s.listPartitionsLocked(req)
	}
	return s.pendingFetch
}

// newFetchRequestLocked returns the session's next request, as a fetch for no records.
func (s *shareSession) newFetchRequestLocked() *kmsg.ShareFetchRequest {
	req := &s.fetchRequest
	*req = kmsg.ShareFetchRequest{
		GroupID: &s.r.q.cfg.Name, MemberID: &s.member.id, ShareSessionEpoch: s.nextEpoch(), MinBytes: 1, MaxBytes: shareBytesMax,
		ShareAcquireMode: acquireRecordLimit, Topics: req.Topics[:0],
	}
	if req.ShareSessionEpoch != openingEpoch || !s.r.onVivarium {
		return req
	}

	// The opening fetch tells a vivarium broker which extensions the session uses.
	s.r.addReceiverConfig(&req.UnknownTags)
	req.UnknownTags.Set(wire.NoticeTag, []byte{0}) // asks for a share.Notice in the response
	if s.r.wantsReclaimableLocks() {
		req.UnknownTags.Set(wire.ReclaimTag, share.EncodeReclaims(nil)) // asks for locks that it can reclaim later
	}
	return req
}

// addModeLocked tells the broker how to treat suspects, if that has changed.
func (s *shareSession) addModeLocked(req *kmsg.ShareFetchRequest, mode share.Mode) {
	if mode != s.mode && s.r.onVivarium {
		s.mode = mode
		worker := share.Worker{JobQueue: s.r.q.cfg.jobQueue, Uptime: s.r.q.c.uptime().Milliseconds()}
		req.UnknownTags.Set(wire.ModeTag, share.EncodeMode(mode, worker))
	}
}

// piggybackVerdictsLocked adds the verdicts that are due to the fetch that is being built.
func (s *shareSession) piggybackVerdictsLocked(req *kmsg.ShareFetchRequest) {
	if s.holdsAcceptsLocked() {
		return
	}
	verdicts := s.takeVerdictsLocked()
	s.pendingFetch.verdicts = verdicts
	acknowledgements(verdicts, s.r.onVivarium, func(part share.Part, b ackBatch) {
		p := partitionEntry(&req.Topics, part)
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, b)
	})
	for i := range verdicts { // naming a partition adds it to the broker's session again
		if part := verdicts[i].Part; !s.isAssigned(part) && !slices.Contains(s.partitionsAtBroker, part) {
			s.partitionsAtBroker = append(slices.Clip(s.partitionsAtBroker), part)
		}
	}
}

// listPartitionsLocked makes a fetch bring the partitions of the broker's session up to date.
func (s *shareSession) listPartitionsLocked(req *kmsg.ShareFetchRequest) {
	for _, part := range s.assigned {
		partitionEntry(&req.Topics, part)
	}
	for _, part := range s.partitionsAtBroker {
		if !s.isAssigned(part) {
			req.ForgottenTopicsData = append(req.ForgottenTopicsData, kmsg.ShareFetchRequestForgottenTopicsData{TopicID: part.Topic, Partitions: []int32{part.Index}})
		}
	}
	s.partitionsAtBroker = s.assigned
}

func (s *shareSession) isAssigned(part share.Part) bool {
	_, ok := slices.BinarySearchFunc(s.assigned, part, share.Part.Compare)
	return ok
}

// partitionEntry returns a request's entry for a partition, which it appends unless it is already the last.
func partitionEntry(topics *[]kmsg.ShareFetchRequestTopic, part share.Part) *kmsg.ShareFetchRequestTopicPartition {
	if n := len(*topics); n == 0 || (*topics)[n-1].TopicID != part.Topic {
		t := wire.Extend(topics)
		t.TopicID = part.Topic
		t.Partitions = t.Partitions[:0]
	}
	t := &(*topics)[len(*topics)-1]
	if n := len(t.Partitions); n == 0 || t.Partitions[n-1].Partition != part.Index {
		p := wire.Extend(&t.Partitions)
		p.Partition = part.Index
		p.AcknowledgementBatches = p.AcknowledgementBatches[:0]
	}
	return &t.Partitions[len(t.Partitions)-1]
}

// fetchWaitLocked returns how long the broker may hold the next fetch. With piggyback, that fetch carries verdicts.
// A fetch is a long poll unless something waits for its response, such as a check whether the queue is empty.
func (s *shareSession) fetchWaitLocked(piggyback bool) time.Duration {
	// A receiver with slow handlers prefetches nothing, and its sessions fetch in turns.
	otherSessionsWait := s.r.sessionCount > 1 && s.r.prefetchLimitLocked() == 0
	if !s.r.onVivarium {
		return s.apacheFetchWaitLocked(otherSessionsWait)
	}

	// While a backlog is expected, these three wait for this fetch. If there is none, a long poll would stall them.
	lowerPrioritiesWait := s.member.priority > 0
	settleWaits := piggyback && settleWaitsFor(s.verdicts)
	responseAwaited := lowerPrioritiesWait || settleWaits || otherSessionsWait
	if s.emptyCheckPendingLocked() || (s.expectsBacklog() && responseAwaited) {
		return 0
	}
	return s.longPollWaitLocked()
}

// apacheFetchWaitLocked is fetchWaitLocked for Apache Kafka, which differs in two ways. It needs a moment to load a
// partition's state, so the wait is never 0. And an acknowledgement does not end a long poll, but waits behind it.
func (s *shareSession) apacheFetchWaitLocked(otherSessionsWait bool) time.Duration {
	switch {
	case s.emptyCheckPendingLocked():
		return sessionTick
	case s.expectsBacklog() && s.epoch != openingEpoch && otherSessionsWait:
		return turnWait // much shorter than sessionTick
	case s.expectsBacklog() || len(s.leases) > 0: // an acknowledgement may follow
		return sessionTick
	}
	return s.longPollWaitLocked()
}

// longPollWaitLocked returns how long the broker may hold a fetch whose response holds nothing up.
func (s *shareSession) longPollWaitLocked() time.Duration {
	// An expected backlog holds up lower priorities until a response disproves it, so that must not take minutes.
	backlogMatters := s.expectsBacklog() && len(s.r.members) != 1
	mayIdle := len(s.leases) == 0 && !backlogMatters
	isFailure := func(v verdict) bool { return v.failedLease != nil } // a failure is logged only after the response
	if s.conn.Shared() && mayIdle && !slices.ContainsFunc(s.verdicts, isFailure) {
		return idleLongPollWait
	}
	return min(longPollWait, max(s.lockDuration/10, sessionTick)) // a poll takes only a small part of a lock's time
}
