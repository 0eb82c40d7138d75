package mq

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file handles the responses of a share session (queue_session.go), on the connection's reading goroutine.
//
//   - Every response confirms or refuses its request's verdicts: the acknowledgements that accept, release or reject a
//     message, or renew its lock (finishCallLocked).
//   - A fetch also brings leases: messages that the broker has locked for the session (applyFetchLocked).
//   - An error about one partition pauses fetching until the session's timer ticks (partitionFailedLocked).
//   - An error about the session disconnects it, and it starts again without locks.
//
// s.r is the receiver (one call of Receive or Messages), s.r.q its Queue, and s.r.q.c the Client. A receiver has one
// group member for each priority (0 is the lowest), and a member has a session with each broker.

// handleResponse handles the call's response. It decodes the records before it takes the mutex.
func (call *shareCall) handleResponse(body []byte, readErr error) {
	var result fetchResult
	resp, decodeErr := call.decode(&result, body, readErr)

	s := call.s
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.conn != call.conn { // the session has given up that connection
		return
	}
	if decodeErr != nil {
		s.disconnectLocked(decodeErr)
		return
	}

	err := s.applyResponseLocked(call, resp, &result)
	s.applyCancellationsLocked(result.cancelled)
	if err != nil {
		s.disconnectLocked(err)
		return
	}
	s.sendLocked()
}

// decode decodes the call's response, unless reading it has failed. For a fetch it also fills result.
func (call *shareCall) decode(result *fetchResult, body []byte, readErr error) (kmsg.Response, error) {
	if readErr != nil {
		return nil, readErr
	}
	resp, err := call.conn.Decode(call.key, call.version, body)
	if err != nil {
		return nil, err
	}
	fetched, isFetch := resp.(*kmsg.ShareFetchResponse)
	if !isFetch {
		return resp, nil
	}
	result.throttledAtOpen = call.opensSession && fetched.ThrottleMillis > 0
	return resp, call.s.unpackAll(result, fetched)
}

func (s *shareSession) applyResponseLocked(call *shareCall, resp kmsg.Response, result *fetchResult) error {
	fetched, isFetch := resp.(*kmsg.ShareFetchResponse)
	if !isFetch {
		return s.applyAckLocked(call, resp.(*kmsg.ShareAcknowledgeResponse))
	}
	// Such a fetch has asked to get back locks that a session has lost (queue_reclaim.go), and not for new records.
	if call.reclaims != nil {
		return s.applyReclaimLocked(call, result, fetched.AcquisitionLockTimeoutMillis)
	}
	// The client times a lock from sentAt, so that it never overestimates how long the lock lasts. If the fetch has
	// waited 5 s at the broker for a message, the lock began at least 5 s after that.
	if result.waited > 0 {
		call.sentAt = call.sentAt.Add(min(result.waited, s.r.q.c.running().Since(call.sentAt)))
	}
	return s.applyFetchLocked(call, result, fetched.AcquisitionLockTimeoutMillis)
}

// partErrors holds errors by partition. It is usually nil.
type partErrors map[share.Part]error

func (e *partErrors) note(part share.Part, err error) {
	if err == nil {
		return
	}
	if *e == nil {
		*e = partErrors{}
	}
	(*e)[part] = err
}

func (s *shareSession) applyAckLocked(call *shareCall, acked *kmsg.ShareAcknowledgeResponse) error {
	if err := codeErrorWithText(acked.ErrorCode, acked.ErrorMessage); err != nil {
		return err
	}
	var refused partErrors
	for _, t := range acked.Topics {
		for _, p := range t.Partitions {
			refused.note(share.Part{Topic: t.TopicID, Index: p.Partition}, codeErrorWithText(p.ErrorCode, p.ErrorMessage))
		}
	}
	s.pendingAck = nil
	if acked.UnknownTags.Len() > 0 {
		s.applyNoticeLocked(wire.Tagged(&acked.UnknownTags, wire.NoticeTag))
	}
	err := s.finishCallLocked(call, refused, acked.AcquisitionLockTimeoutMillis)
	// The response may list locked messages that somebody has cancelled. The session confirms each by renewing its
	// lock. If the broker refused that renewal and listed the message again, the two would loop. So the list is ignored
	// in a response with a refusal, and a later response repeats it.
	if acked.UnknownTags.Len() > 0 && len(refused) == 0 {
		s.applyCancellationsLocked(wire.Tagged(&acked.UnknownTags, wire.CancelledTag))
	}
	return err
}

// applyNoticeLocked acts on a notice, in which a vivarium broker reports the delivery limit, a missing dead-letter
// topic, and whether a last try is ready. value is empty if the response has no notice.
func (s *shareSession) applyNoticeLocked(value []byte) {
	if len(value) == 0 {
		return
	}
	n := share.ParseNotice(value)
	s.sendsNotices = true
	s.hasLastTry = s.hasLastTry || (n.Suspects && !s.r.q.cfg.IgnoreSuspects)
	s.r.noteDeliveriesMax(int(n.DeliveriesMax))
	if n.NoLetterTopic {
		s.r.declareLettersAgain()
	}
}

// finishCallLocked completes a call's verdicts. On an error, broker and session disagree about locks and must restart.
func (s *shareSession) finishCallLocked(call *shareCall, refused partErrors, lockMillis int32) (err error) {
	if lockMillis > 0 {
		s.lockDuration = time.Duration(lockMillis) * time.Millisecond
	}
	for i := range call.verdicts {
		v := &call.verdicts[i]
		cause := refused[v.Part]
		if cause == nil {
			s.confirmVerdictLocked(v, call.sentAt)
			continue
		}

		firstOfPartition := i == 0 || call.verdicts[i-1].Part != v.Part
		if firstOfPartition {
			s.partitionFailedLocked(v.Part, cause)
		}
		if l := v.renewedLease; l != nil && l.session == s {
			l.renewalPending = false
		}
		if locksInDoubt(cause) {
			s.orphanVerdictLocked(*v, cause) // keeps the verdict for later, if the broker may give its lock back
		} else {
			s.r.loseVerdict(v, cause) // fails it with ErrLockLost
		}
		// One verdict on a lost lock makes the broker refuse all verdicts for that partition, so it still holds the
		// other locks. If the session cannot reclaim those, it frees them by ending.
		if errors.Is(cause, ErrInvalidRecordState) && !v.lock.Reclaimable() {
			err = fmt.Errorf("%w: %s", ErrLockLost, cause.Error())
		}
	}

	clear(call.verdicts)
	if cap(s.verdicts) == 0 { // the next verdicts reuse the array
		s.verdicts = call.verdicts[:0]
	}
	return err
}

// confirmVerdictLocked completes a verdict that the broker has applied.
func (s *shareSession) confirmVerdictLocked(v *verdict, sentAt time.Time) {
	if v.failedLease != nil { // the verdict reports a failed delivery
		v.failedLease.logFailureLocked(v)
	}
	v.finish(nil)
	if l := v.renewedLease; l != nil && s.leases[l.leaseKey] == l {
		l.lockedAt = sentAt
		l.renewalPending = false
	}
}

// partitionFailedLocked pauses fetching and refreshes the metadata. The session gives up the partition's locks if they
// are in doubt.
func (s *shareSession) partitionFailedLocked(part share.Part, cause error) {
	s.pausedUntilTick = true
	s.r.logIfPersistent(&s.partitionFailures, fmt.Errorf("%s: %w", TopicPartition{s.member.topic, part.Index}, cause))
	s.r.q.c.cluster.RefreshSoon(s.member.topic)
	if errors.Is(cause, ErrTopicAuthorizationFailed) || errors.Is(cause, ErrCorruptMessage) {
		s.member.failLocked(fmt.Errorf("%s: %w", TopicPartition{s.member.topic, part.Index}, cause))
	}
	if locksInDoubt(cause) {
		s.orphanUnsentLocked(func(other share.Part, _ share.Lock) bool { return other == part }, cause)
	}
}

// locksInDoubt reports whether an error says that the broker may not have the session's locks in a partition.
func locksInDoubt(cause error) bool {
	switch code, _ := errors.AsType[Error](cause); code {
	case ErrNotLeaderOrFollower, ErrFencedLeaderEpoch, ErrUnknownTopicID, ErrUnknownTopicOrPartition, ErrInvalidRecordState:
		return true
	}
	return false
}

// applyFetchLocked applies the result of a fetch. If that suggests more messages at the broker (a backlog),
// s.backlogExpectedAt becomes now, and lower priorities wait up to backlogWaitMax for the next response. If the fetch
// has drained the broker, it becomes zero, and they go ahead.
func (s *shareSession) applyFetchLocked(call *shareCall, result *fetchResult, lockMillis int32) error {
	// 1. Record what the response tells about the broker.
	expectedBeforeFetch := s.backlogExpectedAt
	hadBacklog := s.expectsBacklog()
	s.pendingFetch = nil
	s.backlogExpectedAt = time.Time{}
	if result.suggestsMore(call) {
		s.backlogExpectedAt = time.Now()
	}
	s.balanceAfterFetchLocked(call, result) // retries and new messages share the handlers' time
	s.applyNoticeLocked(result.notice)
	if result.clock.brokerMillis != 0 {
		s.clock = result.clock // messages expire by the broker's time
	}

	// 2. Complete the verdicts that the fetch carried, and handle the errors of partitions.
	if err := s.finishCallLocked(call, result.verdictErrs, lockMillis); err != nil {
		return err
	}
	// A success resets the timers by which lasting failures are logged.
	s.sessionFailures = retry.Lasting{}
	if len(result.fetchErrs)+len(result.verdictErrs) == 0 && !s.expectsBacklog() { // so the broker has tried every partition
		s.partitionFailures = retry.Lasting{}
	}
	for part, cause := range result.fetchErrs {
		s.partitionFailedLocked(part, cause)
	}

	// 3. Record whether the fetch was empty. skipped has verdicts for locked offsets without a message for this queue.
	if len(result.leases)+len(result.skipped) > 0 {
		call.conn.NoteRecordsFetched()
	} else {
		s.applyEmptyFetchLocked(call, result, expectedBeforeFetch)
	}

	// 4. Make the new leases ready for the handlers.
	s.verdicts = append(s.verdicts, result.skipped...)
	s.limitUnforwardedLocked(result)
	if len(result.leases) > 0 {
		// The broker says for how long the session may collect accepts before it sends them.
		s.acceptDelay = time.Duration(share.ParseNotice(result.notice).AcceptDelay) * time.Millisecond
	}
	if s.fetchesLastTry {
		s.applyLastTryLocked(result)
	}
	s.member.ready = slices.Grow(s.member.ready, len(result.leases))
	for _, l := range result.leases {
		s.addLeaseLocked(l, call)
	}

	// 5. Decide when to fetch again.
	s.paceAfterFetchLocked(call, len(result.leases), hadBacklog)
	return nil
}

// applyEmptyFetchLocked records whether a fetch without records shows that the broker is empty. A loop with
// QueueConfig.WaitMax waits to learn that (its emptyCheck), and with StrictPriorities so do the lower priorities.
// expectedBeforeFetch is s.backlogExpectedAt as it was before this response.
func (s *shareSession) applyEmptyFetchLocked(call *shareCall, result *fetchResult, expectedBeforeFetch time.Time) {
	if s.emptyCheckPendingLocked() && share.ParseNotice(result.notice).Reserved {
		// The leader reserves messages for their earlier holders. They may become free, so the session asks again.
		s.pausedUntilTick = true
		return
	}
	if s.provesEmptyLocked(call, result) {
		s.lastEmptyFetch = s.lastFetch // both are sequence numbers of fetches
		if s.r.emptyCheck.begun() {
			s.r.wakeHandlers.Broadcast()
		}
		return
	}
	if holdsUpLower := s.r.q.cfg.StrictPriorities && s.member.priority != 0; !holdsUpLower {
		return
	}

	// This priority is not known to be empty, so lower priorities go on waiting.
	if call.interrupted { // the session has cut the fetch short, by sending an acknowledgement behind it
		s.backlogExpectedAt = time.Now()
	} else if time.Since(expectedBeforeFetch) < backlogWaitMax {
		s.backlogExpectedAt = expectedBeforeFetch // their wait keeps its former deadline
	}
}

// provesEmptyLocked reports whether a fetch without records shows that the broker has no message for the session. It
// does not if the broker has left out a partition, if a last try is ready, if the fetch asked only for that or only for
// new messages, or if a vivarium broker has cut the fetch short because an acknowledgement came behind it.
func (s *shareSession) provesEmptyLocked(call *shareCall, result *fetchResult) bool {
	searchedAll := len(result.fetchErrs) == 0 && !result.throttledAtOpen && !s.partitionsChangedLocked()
	noLastTry := !share.ParseNotice(result.notice).Suspects && !s.fetchesLastTry
	ranToEnd := !call.interrupted || !s.r.onVivarium
	tookAnyKind := noLastTry && call.prefers != share.NewOnly
	return searchedAll && tookAnyKind && ranToEnd
}

// paceAfterFetchLocked decides when the next fetch is sent. fetched is the number of new leases, and hadBacklog says
// that the broker was expected to have messages, so that the fetch's duration is a plain round trip.
//
//   - If the broker is drained and all handlers have work, a session of the lowest priority pauses.
//   - If the receiver fetches nothing ahead, as with slow handlers, the member's other sessions get their turn.
//   - Otherwise, after a full fetch, the session may wait up to a round trip, to send all verdicts with one fetch.
func (s *shareSession) paceAfterFetchLocked(call *shareCall, fetched int, hadBacklog bool) {
	drained := !s.expectsBacklog()
	handlersBusy := fetched > 0 && s.r.idleHandlers <= len(s.member.ready)
	s.pausedForBusyHandlers = s.member.priority == 0 && drained && handlersBusy
	if len(s.r.members) > 1 && drained { // handlers no longer need to wait for this priority
		s.r.wakeHandlers.Broadcast()
	}

	s.r.updatePaceLocked()
	if s.r.prefetchLimitLocked() == 0 {
		s.passTurnLocked()
	} else if hadBacklog && fetched >= call.recordsMax {
		s.lingerLocked(s.r.q.c.running().Since(call.sentAt))
	}
}

// addLeaseLocked makes a fetched message ready for the handlers.
func (s *shareSession) addLeaseLocked(l *lease, call *shareCall) {
	// The new lock replaces any earlier one on the same message, also an orphan (one that waits to be reclaimed).
	if old := s.leases[l.leaseKey]; old != nil {
		old.loseLocked()
	}
	s.member.loseOrphanLocked(l.leaseKey)

	l.lockedAt = call.sentAt                              // not now: the response may have waited for verdicts to be saved
	l.acceptMayWait = s.acceptDelay > 0 && l.crashes == 0 // a suspect's accept goes at once, before another crash
	l.message.lease = l
	s.leases[l.leaseKey] = l
	l.addToCountsLocked(1)
	s.member.ready = append(s.member.ready, l)
	s.r.wakeHandlers.Signal()
}

const (
	// smallFetchBytes is how much of a fetch passes although Client.unforwardedBytes is full, so that small messages
	// keep moving.
	smallFetchBytes = 8 << 10
	// leaseBytes is roughly the memory of a lease with an empty message.
	leaseBytes = 512
)

// limitUnforwardedLocked bounds the memory of messages that a gateway has fetched and not yet forwarded. If the client
// holds too much already, the session releases the new leases beyond smallFetchBytes, and pauses. Apache Kafka would
// count each release as a delivery, so there the session keeps all leases.
func (s *shareSession) limitUnforwardedLocked(result *fetchResult) {
	if !s.r.q.cfg.onlyForwards() {
		return
	}

	var total, exemptBytes int64
	exempt := 0 // so many leases are kept whatever the limit says
	for _, l := range result.leases {
		l.size = int32(leaseBytes + sizeBound(l.message.Key, l.message.Value, l.message.Headers))
		total += int64(l.size)
		if total <= smallFetchBytes || !s.r.onVivarium {
			exempt++
			exemptBytes = total
		}
	}
	limit := s.r.q.c.unforwardedBytes
	limit.Add(exemptBytes)
	if exempt == len(result.leases) {
		return
	}
	if admitted := limit.Admit(total - exemptBytes); admitted {
		return
	}

	// The remark tells the broker that no handler saw the message, and that this delivery does not count.
	for i := exempt; i < len(result.leases); i++ {
		key := result.leases[i].leaseKey
		if old := s.leases[key]; old != nil {
			old.loseLocked()
		}
		s.verdicts = append(s.verdicts, verdict{leaseKey: key, lastOffset: key.offset, kind: share.Release, Remark: share.Remark{Untouched: true, Surplus: true}})
	}
	result.leases = result.leases[:exempt]
	s.pausedUntilTick = true
	s.backlogExpectedAt = time.Now() // lower priorities must not overtake
}
