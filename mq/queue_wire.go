package mq

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file translates between a receiver's share session (queue_session.go) and Kafka's ShareFetch and
// ShareAcknowledge. Outgoing verdicts become acknowledgement batches. Each acquired record of a response becomes a
// lease: a message with its lock, which waits for a handler.

// takeVerdictsLocked removes and returns the verdicts for one request, in the order that the protocol requires.
func (s *shareSession) takeVerdictsLocked() []verdict {
	n := min(len(s.verdicts), verdictsMax)
	taken := slices.DeleteFunc(s.verdicts[:n:n], func(v verdict) bool { return v.renewedLease != nil && v.renewedLease.state >= leaseSettled })
	s.verdicts = s.verdicts[n:]
	if n > 0 {
		s.delayAcceptsLocked()
	}
	slices.SortFunc(taken, func(a, b verdict) int { return cmp.Or(a.Compare(b.Part), cmp.Compare(a.offset, b.offset)) })
	return taken
}

// verdictKinds holds each kind at its own index, so that a one-element list needs no allocation.
var verdictKinds = [...]int8{share.Gap, share.Accept, share.Release, share.Reject, share.Renew}

// acknowledgements yields verdicts as batches, merging equal neighbours. With remarks it adds each verdict's retry
// delay and reason, which only vivarium's brokers accept.
func acknowledgements(verdicts []verdict, remarks bool, yield func(share.Part, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch)) {
	for len(verdicts) > 0 {
		v := &verdicts[0]
		b := kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{FirstOffset: v.offset, LastOffset: v.lastOffset, AcknowledgeTypes: verdictKinds[v.kind:][:1]}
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

func (s *shareSession) buildAckLocked(epoch int32) *shareCall {
	req := &s.ackRequest
	*req = kmsg.ShareAcknowledgeRequest{GroupID: &s.r.q.cfg.Name, MemberID: &s.member.id, ShareSessionEpoch: epoch, Topics: req.Topics[:0]}
	s.pendingAck = &shareCall{req: req, verdicts: s.takeVerdictsLocked()}
	if s.pendingFetch != nil {
		s.pendingFetch.interrupted = true
	}

	req.IsRenewAck = slices.ContainsFunc(s.pendingAck.verdicts, func(v verdict) bool { return v.renewedLease != nil })
	var t *kmsg.ShareAcknowledgeRequestTopic
	var p *kmsg.ShareAcknowledgeRequestTopicPartition
	acknowledgements(s.pendingAck.verdicts, s.r.onVivarium, func(part share.Part, b kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch) {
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

// fetchWaitLocked returns how long the broker may hold the next fetch. With piggyback, that fetch carries verdicts.
func (s *shareSession) fetchWaitLocked(piggyback bool) time.Duration {
	wait := min(longPollWait, max(s.lockDuration/10, sessionTick))
	takesTurns := s.r.sessionCount > 1 && s.r.prefetchLimitLocked() == 0
	responseAwaited := func() bool { return s.member.priority > 0 || (piggyback && settleWaitsFor(s.verdicts)) || takesTurns }
	mayIdle := len(s.leases) == 0 && (s.backlogExpectedAt.IsZero() || len(s.r.members) == 1)
	switch {
	case s.r.isolation.active || (s.emptyCheckPendingLocked() && s.r.onVivarium):
		wait = 0
	case s.emptyCheckPendingLocked(): // Apache Kafka needs a moment to load a partition's state
		wait = sessionTick
	case s.hasBacklogLocked() && responseAwaited():
		// Lower priorities, Settle or other sessions wait for the response.
		wait = 0
	case !s.backlogExpectedAt.IsZero() && s.epoch > 0 && takesTurns: // likewise on Apache Kafka
		wait = turnWait
	case !s.r.onVivarium && (len(s.leases) > 0 || !s.backlogExpectedAt.IsZero()):
		wait = sessionTick
	case s.conn.Shared() && mayIdle &&
		!slices.ContainsFunc(s.verdicts, func(v verdict) bool { return v.failedLease != nil }): // a failure is logged only after the response
		wait = idleLongPollWait
	}
	return wait
}

// newFetchRequestLocked returns the session's next request, as a fetch for no records.
func (s *shareSession) newFetchRequestLocked() *kmsg.ShareFetchRequest {
	req := &s.fetchRequest
	*req = kmsg.ShareFetchRequest{
		GroupID: &s.r.q.cfg.Name, MemberID: &s.member.id, ShareSessionEpoch: s.nextEpoch(), MinBytes: 1, MaxBytes: shareBytesMax,
		ShareAcquireMode: 1, Topics: req.Topics[:0],
	}
	if req.ShareSessionEpoch != 0 || !s.r.onVivarium {
		return req
	}

	s.r.addReceiverConfig(&req.UnknownTags)
	req.UnknownTags.Set(wire.NoticeTag, []byte{0})
	if s.r.reclaims() {
		req.UnknownTags.Set(wire.ReclaimTag, share.EncodeReclaims(nil))
	}
	return req
}

// buildFetchLocked builds a fetch with a strict record limit. It carries either verdicts or the session's partitions.
func (s *shareSession) buildFetchLocked(records int, piggyback bool) *shareCall {
	prefers, waitMax := s.preferenceLocked()
	wait := min(s.fetchWaitLocked(piggyback), waitMax)
	req := s.newFetchRequestLocked()
	req.MaxWaitMillis = int32(wait.Milliseconds())
	req.MaxRecords = int32(records)
	req.BatchSize = int32(records)

	if mode := s.modeLocked(); mode != s.mode && s.r.onVivarium {
		s.mode = mode
		req.UnknownTags.Set(wire.ModeTag, []byte{byte(mode), s.r.q.cfg.crashesMax()})
	}
	if prefers != share.InTurn {
		req.UnknownTags.Set(wire.PreferenceTag, []byte{byte(prefers)})
	}

	s.r.fetchCount++
	s.lastFetch = s.r.fetchCount
	s.pendingFetch = &shareCall{req: req, recordsMax: records, prefers: prefers, wait: wait, opensSession: req.ShareSessionEpoch == 0}
	if piggyback {
		if !s.holdsAcceptsLocked() {
			s.pendingFetch.verdicts = s.takeVerdictsLocked()
		}
		acknowledgements(s.pendingFetch.verdicts, s.r.onVivarium, func(part share.Part, b kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch) {
			p := partitionEntry(&req.Topics, part)
			p.AcknowledgementBatches = append(p.AcknowledgementBatches, b)
		})
		for i := range s.pendingFetch.verdicts { // naming a partition adds it to the session again
			if part := s.pendingFetch.verdicts[i].Part; !s.isAssigned(part) && !slices.Contains(s.partitionsAtBroker, part) {
				s.partitionsAtBroker = append(slices.Clip(s.partitionsAtBroker), part)
			}
		}
		return s.pendingFetch
	}

	for _, part := range s.assigned {
		partitionEntry(&req.Topics, part)
	}
	for _, part := range s.partitionsAtBroker {
		if !s.isAssigned(part) {
			req.ForgottenTopicsData = append(req.ForgottenTopicsData, kmsg.ShareFetchRequestForgottenTopicsData{TopicID: part.Topic, Partitions: []int32{part.Index}})
		}
	}
	s.partitionsAtBroker = s.assigned
	return s.pendingFetch
}

func (s *shareSession) isAssigned(part share.Part) bool {
	_, ok := slices.BinarySearchFunc(s.assigned, part, share.Part.Compare)
	return ok
}

// fetchResult is a decoded fetch: messages, and verdicts for locked offsets that hold no message for this queue.
type fetchResult struct {
	leases  []lease
	retries int // how many of the leases are retries
	skipped []verdict
	// verdictErrs holds the errors of piggybacked verdicts, and fetchErrs those of the fetch itself.
	verdictErrs, fetchErrs partErrors
	notice                 []byte        // the value of wire.NoticeTag
	outcomes               []byte        // the value of wire.ReclaimTag
	cancelled              []byte        // the value of wire.CancelledTag
	waited                 time.Duration // how long the fetch waited at the broker before it locked anything
	clock                  brokerClock   // from wire.LeaderTimeTag
	// throttledAtOpen reports that the broker may not have looked for messages, since the session began over its quota.
	throttledAtOpen bool
}

// suggestsMore reports whether the broker probably has more messages: the fetch was full, or took only one kind.
func (result *fetchResult) suggestsMore(call *shareCall) bool {
	leftRetries := len(result.leases) > 0 && share.ParseNotice(result.notice).Retries
	return len(result.leases)+len(result.skipped) >= call.recordsMax || result.retries > 0 || leftRetries
}

func (s *shareSession) unpackAll(result *fetchResult, resp *kmsg.ShareFetchResponse) error {
	if err := codeErrorWithText(resp.ErrorCode, resp.ErrorMessage); err != nil {
		return err
	}
	if resp.UnknownTags.Len() > 0 {
		result.notice = wire.Tagged(&resp.UnknownTags, wire.NoticeTag)
		result.outcomes = wire.Tagged(&resp.UnknownTags, wire.ReclaimTag)
		result.cancelled = wire.Tagged(&resp.UnknownTags, wire.CancelledTag)
		if now := wire.Tagged(&resp.UnknownTags, wire.LeaderTimeTag); len(now) == 8 {
			result.clock = brokerClock{brokerMillis: int64(binary.BigEndian.Uint64(now)), local: time.Now()}
		}
		if waited := wire.Tagged(&resp.UnknownTags, wire.WaitedTag); len(waited) == 4 {
			result.waited = time.Duration(binary.BigEndian.Uint32(waited)) * time.Millisecond
		}
	}

	result.leases = make([]lease, 0, countAcquired(resp))
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			part := share.Part{Topic: t.TopicID, Index: t.Partitions[i].Partition}
			result.verdictErrs.note(part, codeErrorWithText(p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage))
			if p.ErrorCode != 0 {
				result.fetchErrs.note(part, codeErrorWithText(p.ErrorCode, p.ErrorMessage))
			} else if err := s.unpack(result, part, p); err != nil {
				result.fetchErrs.note(part, fmt.Errorf("%w: %w", ErrCorruptMessage, err))
			}
		}
	}
	return nil
}

// leasesPresizedMax bounds the leases that are allocated from a response's counts, before its records confirm those
// counts.
const leasesPresizedMax = 4096

// countAcquired returns how many offsets a response has locked, up to leasesPresizedMax.
func countAcquired(resp *kmsg.ShareFetchResponse) (n uint64) {
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			for _, a := range t.Partitions[i].AcquiredRecords {
				n += min(uint64(a.LastOffset-a.FirstOffset), leasesPresizedMax) + 1
			}
		}
	}
	return min(n, leasesPresizedMax)
}

// copiesMessages reports whether the receiver forwards messages to peers, who may hold any of them for long. Each
// message then gets memory of its own, so that it does not keep the whole fetch response alive.
func (cfg *QueueConfig) copiesMessages() bool { return cfg.Credit > 0 && cfg.IgnoreSuspects }

// applyFetchLocked applies the result of a fetch:
//
//  1. It completes the verdicts that the fetch carried, and handles the errors of partitions.
//  2. It records whether the broker is empty, or probably has more messages.
//  3. It makes the new leases ready for the handlers.
//  4. It decides whether the session pauses, lets another session fetch, or collects verdicts before its next fetch.
func (s *shareSession) applyFetchLocked(call *shareCall, result *fetchResult, lockMillis int32) error {
	expectedAt := s.backlogExpectedAt
	hadBacklog := !expectedAt.IsZero() // then the fetch's duration includes no wait for new messages
	s.pendingFetch = nil
	s.backlogExpectedAt = time.Time{}
	if result.suggestsMore(call) {
		s.backlogExpectedAt = time.Now()
	}
	s.balanceAfterFetchLocked(call, result)

	s.applyNoticeLocked(result.notice)
	if result.clock.brokerMillis != 0 {
		s.clock = result.clock
	}
	if err := s.finishCallLocked(call, result.verdictErrs, lockMillis); err != nil {
		return err
	}

	s.failures = retry.Lasting{}
	if len(result.fetchErrs)+len(result.verdictErrs) == 0 && s.backlogExpectedAt.IsZero() { // the broker has tried every partition
		s.partitionFailures = retry.Lasting{}
	}
	for part, cause := range result.fetchErrs {
		s.partitionFailedLocked(part, cause)
	}

	if len(result.leases)+len(result.skipped) > 0 {
		call.conn.NoteRecordsFetched()
	} else if s.emptyCheckPendingLocked() && share.ParseNotice(result.notice).Reserved {
		s.pausedUntilTick = true // the check goes on until those messages are reclaimed or free
	} else if s.provesEmptyLocked(call, result) {
		s.lastEmptyFetch = s.lastFetch
		if s.r.emptyCheck.firstFetch > 0 {
			s.r.wakeHandlers.Broadcast()
		}
	} else if s.r.q.cfg.StrictPriorities && s.member.priority > 0 { // the level is not known to be empty, so lower ones go on waiting
		if call.interrupted {
			s.backlogExpectedAt = time.Now()
		} else if time.Since(expectedAt) < backlogWaitMax {
			s.backlogExpectedAt = expectedAt
		}
	}

	s.verdicts = append(s.verdicts, result.skipped...)
	s.limitUnforwardedLocked(result)
	if len(result.leases) > 0 {
		s.acceptDelay = time.Duration(share.ParseNotice(result.notice).AcceptDelay) * time.Millisecond
	}
	for i := range result.leases {
		s.addLeaseLocked(&result.leases[i], call)
	}
	s.isolateAfterFetchLocked(result)
	brokerHasNoMore := len(result.leases) > 0 && s.backlogExpectedAt.IsZero()
	s.pausedForBusyHandlers = s.member.priority == 0 && brokerHasNoMore && s.r.idleHandlers <= len(s.member.ready)
	if len(s.r.members) > 1 && s.backlogExpectedAt.IsZero() {
		s.r.wakeHandlers.Broadcast()
	}
	s.r.updatePaceLocked()
	if s.r.prefetchLimitLocked() == 0 {
		s.passTurnLocked()
	} else if hadBacklog && len(result.leases) >= call.recordsMax {
		s.lingerLocked(s.r.q.c.running().Since(call.sentAt))
	}
	return nil
}

// addLeaseLocked makes a fetched message ready for the handlers.
func (s *shareSession) addLeaseLocked(l *lease, call *shareCall) {
	if s.r.q.cfg.copiesMessages() {
		l = &lease{message: l.message, leaseKey: l.leaseKey, member: s.member, session: s, deliveries: l.deliveries, size: l.size, retry: l.retry, crashes: l.crashes}
	}
	if old := s.leases[l.leaseKey]; old != nil {
		old.loseLocked()
	}
	s.member.loseOrphanLocked(l.leaseKey)

	l.lockedAt = call.sentAt                              // not now: the response may have waited for verdicts to be saved
	l.acceptMayWait = s.acceptDelay > 0 && l.crashes == 0 // a second crash must not be charged to a finished suspect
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

// limitUnforwardedLocked counts the bytes of fetched leases. If the client holds too much already, it releases those
// beyond smallFetchBytes, and pauses the session. Apache Kafka would count that as a delivery, so there it keeps all.
func (s *shareSession) limitUnforwardedLocked(result *fetchResult) {
	if !s.r.q.cfg.copiesMessages() {
		return
	}

	var total, keptBytes int64
	kept := 0
	for i := range result.leases {
		l := &result.leases[i]
		l.size = int32(leaseBytes + sizeBound(l.message.Key, l.message.Value, l.message.Headers))
		total += int64(l.size)
		if total <= smallFetchBytes || !s.r.onVivarium {
			kept++
			keptBytes = total
		}
	}
	limit := s.r.q.c.unforwardedBytes
	limit.Add(keptBytes)
	if kept == len(result.leases) || limit.Admit(total-keptBytes) {
		return
	}

	for i := kept; i < len(result.leases); i++ {
		key := result.leases[i].leaseKey
		if old := s.leases[key]; old != nil {
			old.loseLocked()
		}
		s.verdicts = append(s.verdicts, verdict{leaseKey: key, lastOffset: key.offset, kind: share.Release, Remark: share.Remark{Untouched: true, Surplus: true}})
	}
	result.leases = result.leases[:kept]
	s.pausedUntilTick = true
	s.backlogExpectedAt = time.Now() // lower priorities must not overtake
}

// provesEmptyLocked reports whether a fetch without records shows that the broker has no message for the session.
func (s *shareSession) provesEmptyLocked(call *shareCall, result *fetchResult) bool {
	searchedAll := len(result.fetchErrs) == 0 && !result.throttledAtOpen && slices.Equal(s.assigned, s.partitionsAtBroker)
	noSuspects := !share.ParseNotice(result.notice).Suspects && s.r.isolation.fetcher != s
	ranToEnd := !call.interrupted || !s.r.onVivarium
	tookAnyKind := noSuspects && call.prefers != share.NewOnly
	return searchedAll && tookAnyKind && ranToEnd
}

// unpack reads the locked records of one partition. Batches may hold other records too. A locked offset without a
// record is acknowledged as a gap, and a record that is addressed to another queue is accepted unhandled.
func (s *shareSession) unpack(result *fetchResult, part share.Part, p *kmsg.ShareFetchResponseTopicPartition) error {
	locked := p.AcquiredRecords
	reclaimable := s.r.onVivarium && p.CurrentLeader.LeaderID == s.broker && p.CurrentLeader.LeaderEpoch >= 0
	skip := func(first, last int64, kind int8) {
		if first <= last {
			result.skipped = append(result.skipped, verdict{leaseKey: leaseKey{part, first}, lastOffset: last, kind: kind})
		}
	}

	_, err := codec.EachBatch(p.Records, 0, func(header *batch.Header, b []byte) (err error) {
		if err := header.VerifyCRC(b); err != nil || header.IsControl() {
			return err
		}
		section := batch.Section(b)
		if header.Codec() != batch.None {
			if section, err = codec.Decompress(nil, section, header.Codec(), 0); err != nil {
				return err
			}
		}
		r := batch.NewReader(*header, section)
		for len(locked) > 0 && r.Next() {
			rec := r.Record()
			if s.r.q.cfg.copiesMessages() {
				rec = rec.Clone()
			}
			for ; len(locked) > 0 && locked[0].LastOffset < rec.Offset; locked = locked[1:] {
				skip(locked[0].FirstOffset, locked[0].LastOffset, share.Gap)
			}
			if len(locked) == 0 || rec.Offset < locked[0].FirstOffset {
				continue
			}
			skip(locked[0].FirstOffset, rec.Offset-1, share.Gap)
			locked[0].FirstOffset = rec.Offset + 1
			m := Message{Topic: s.member.topic, Partition: part.Index, Priority: s.member.priority, Deliveries: int(locked[0].DeliveryCount)}
			crashes := share.Crashes(taggedByte(&locked[0].UnknownTags, wire.SuspectTag))
			m.Suspect = crashes > 0
			if queue := m.read(&rec); queue != nil && string(queue) != s.r.q.cfg.Name {
				skip(rec.Offset, rec.Offset, share.Accept)
			} else {
				retry := taggedByte(&locked[0].UnknownTags, wire.RetryTag) != 0
				result.retries += btoi(retry)
				var lock share.Lock
				if reclaimable {
					lock = share.Lock{LeaderEpoch: p.CurrentLeader.LeaderEpoch, Count: locked[0].DeliveryCount, Crashes: crashes}
				}
				result.leases = append(result.leases, lease{
					message: m, leaseKey: leaseKey{part, rec.Offset}, member: s.member, session: s, deliveries: m.Deliveries, retry: retry, crashes: crashes, lock: lock,
				})
			}
		}
		return r.Err()
	})

	for i := 0; err == nil && i < len(locked); i++ {
		skip(locked[i].FirstOffset, locked[i].LastOffset, share.Gap)
	}
	return err
}

// taggedByte returns the first byte of a tagged field, or 0.
func taggedByte(tags *kmsg.Tags, tag uint32) byte {
	if value := wire.Tagged(tags, tag); len(value) > 0 {
		return value[0]
	}
	return 0
}
