package mq

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file handles the responses of a receiver's share session (queue_session.go), on the connection's reading
// goroutine. A response confirms or refuses the verdicts that its request carried. An error about one partition pauses
// fetching until the next tick. An error about the session ends the link, and the session starts again without locks.

// handleResponse handles the call's response. It decodes the records before it takes the mutex.
func (call *shareCall) handleResponse(body []byte, err error) {
	var resp kmsg.Response
	if err == nil {
		resp, err = call.conn.Decode(call.key, call.version, body)
	}
	var result fetchResult
	s := call.s
	fetched, _ := resp.(*kmsg.ShareFetchResponse)
	if fetched != nil {
		result.throttledAtOpen = call.opensSession && fetched.ThrottleMillis > 0
		err = s.unpackAll(&result, fetched)
	}

	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	switch {
	case s.conn != call.conn:
		return
	case err != nil:
	case call.reclaims != nil:
		err = s.applyReclaimLocked(call, &result, fetched.AcquisitionLockTimeoutMillis)
	case fetched != nil:
		// Locks count from this time, and the broker locked nothing while the fetch was waiting.
		call.sentAt = call.sentAt.Add(min(result.waited, call.s.r.q.c.running().Since(call.sentAt)))
		err = s.applyFetchLocked(call, &result, fetched.AcquisitionLockTimeoutMillis)
	default:
		err = s.applyAckLocked(call, resp.(*kmsg.ShareAcknowledgeResponse))
	}
	s.applyCancellationsLocked(result.cancelled)
	if err != nil {
		s.disconnectLocked(err)
	}
	s.sendLocked()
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
	if acked.UnknownTags.Len() > 0 && len(refused) == 0 { // a refused confirmation is not repeated before the next poll
		s.applyCancellationsLocked(wire.Tagged(&acked.UnknownTags, wire.CancelledTag))
	}
	if s.r.isolation.active {
		s.r.advanceIsolationLocked()
	}
	return err
}

// applyNoticeLocked acts on a notice, in which a vivarium broker reports the delivery limit, a missing dead-letter
// topic, and suspects (messages that may have caused a crash). value is empty if the response has no notice.
func (s *shareSession) applyNoticeLocked(value []byte) {
	if len(value) == 0 {
		return
	}
	n := share.ParseNotice(value)
	s.sendsNotices = true
	s.hasSuspects = s.hasSuspects || (n.Suspects && !s.r.q.cfg.IgnoreSuspects)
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
			if v.failedLease != nil {
				v.failedLease.logFailureLocked(v)
			}
			v.finish(nil)
			if l := v.renewedLease; l != nil && s.leases[l.leaseKey] == l {
				l.lockedAt = call.sentAt
				l.company = cmp.Or(v.Company, l.company)
				l.renewing = false
			}
			continue
		}

		if i == 0 || call.verdicts[i-1].Part != v.Part {
			s.partitionFailedLocked(v.Part, cause)
		}
		if l := v.renewedLease; l != nil && l.session == s {
			l.renewing = false
		}
		if locksInDoubt(cause) {
			s.orphanVerdictLocked(*v, cause)
		} else {
			s.r.loseVerdict(v, cause)
		}
		// The verdicts sent with the bad one were refused too. Unless they are reclaimed, their locks would stay.
		if errors.Is(cause, ErrInvalidRecordState) && !v.lock.Reclaimable() {
			err = fmt.Errorf("%w: %s", ErrLockLost, cause.Error())
		}
	}

	clear(call.verdicts)
	if cap(s.verdicts) == 0 {
		s.verdicts = call.verdicts[:0]
	}
	return err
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
		s.orphanLocked(func(other share.Part, _ share.Lock) bool { return other == part }, cause)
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
