package mq

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// takeVerdictsLocked removes and returns the verdicts for one request, in the order that the protocol requires.
func (s *shareSession) takeVerdictsLocked() []verdict {
	n := min(len(s.verdicts), verdictsMax)
	taken := slices.DeleteFunc(s.verdicts[:n:n], func(v verdict) bool { return v.renews != nil && v.renews.state >= leaseJudged })
	s.verdicts = s.verdicts[n:]
	slices.SortFunc(taken, func(a, b verdict) int { return cmp.Or(a.Compare(b.Part), cmp.Compare(a.offset, b.offset)) })
	return taken
}

// verdictKinds holds each kind at its own index, so that a one-element list needs no allocation.
var verdictKinds = [...]int8{share.Gap, share.Accept, share.Release, share.Reject, share.Renew}

// acknowledgements yields verdicts as batches, merging equal neighbours. Only vivarium brokers accept remarks.
func acknowledgements(verdicts []verdict, remarks bool, yield func(share.Part, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch)) {
	for len(verdicts) > 0 {
		v := &verdicts[0]
		b := kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{FirstOffset: v.offset, LastOffset: v.last, AcknowledgeTypes: verdictKinds[v.kind:][:1]}
		for verdicts = verdicts[1:]; len(verdicts) > 0; verdicts = verdicts[1:] {
			next := &verdicts[0]
			apart := next.Part != v.Part || next.offset != b.LastOffset+1
			if apart || next.kind != v.kind || next.Remark != v.Remark {
				break
			}
			b.LastOffset = next.last
		}
		if remarks && v.Remark != (share.Remark{}) {
			b.UnknownTags.Set(share.RemarkTag, v.Encode())
		}
		yield(v.Part, b)
	}
}

// namePartition returns a request's entry for a partition, which it appends unless it is already the last.
func namePartition(topics *[]kmsg.ShareFetchRequestTopic, part share.Part) *kmsg.ShareFetchRequestTopicPartition {
	if n := len(*topics); n == 0 || (*topics)[n-1].TopicID != part.Topic {
		t := wire.Extend(topics)
		t.TopicID, t.Partitions = part.Topic, t.Partitions[:0]
	}
	t := &(*topics)[len(*topics)-1]
	if n := len(t.Partitions); n == 0 || t.Partitions[n-1].Partition != part.Index {
		p := wire.Extend(&t.Partitions)
		p.Partition, p.AcknowledgementBatches = part.Index, p.AcknowledgementBatches[:0]
	}
	return &t.Partitions[len(t.Partitions)-1]
}

func (s *shareSession) acknowledgeLocked(epoch int32) *shareCall {
	req := &s.ackRequest
	*req = kmsg.ShareAcknowledgeRequest{GroupID: &s.r.q.cfg.Name, MemberID: &s.m.id, ShareSessionEpoch: epoch, Topics: req.Topics[:0]}
	s.ack = &shareCall{req: req, verdicts: s.takeVerdictsLocked()}
	if s.fetch != nil {
		s.fetch.cut = true
	}

	req.IsRenewAck = slices.ContainsFunc(s.ack.verdicts, func(v verdict) bool { return v.renews != nil })
	var t *kmsg.ShareAcknowledgeRequestTopic
	var p *kmsg.ShareAcknowledgeRequestTopicPartition
	acknowledgements(s.ack.verdicts, s.r.vivarium, func(part share.Part, b kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch) {
		if t == nil || t.TopicID != part.Topic {
			t, p = wire.Extend(&req.Topics), nil
			t.TopicID, t.Partitions = part.Topic, t.Partitions[:0]
		}
		if p == nil || p.Partition != part.Index {
			p = wire.Extend(&t.Partitions)
			p.Partition, p.AcknowledgementBatches = part.Index, p.AcknowledgementBatches[:0]
		}
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	})
	return s.ack
}

// fetchLocked builds a fetch with a strict record limit. It carries either verdicts or the session's partitions.
func (s *shareSession) fetchLocked(records int, piggyback bool) *shareCall {
	wait := min(pollWait, max(s.lock/10, sessionTick))
	takesTurns := s.r.sessions > 1 && s.r.aheadLocked() == 0
	responseAwaited := func() bool { return s.m.level > 0 || (piggyback && awaited(s.verdicts)) || takesTurns }
	mayIdle := len(s.held) == 0 && (s.expecting.IsZero() || len(s.r.members) == 1)
	switch {
	case s.r.alone.on || (s.polledLocked() && s.r.vivarium):
		wait = 0
	case s.polledLocked(): // Apache Kafka needs a moment to load a partition's state
		wait = sessionTick
	case s.promptLocked() && responseAwaited():
		// Lower priorities, Settle or other sessions wait for the response.
		wait = 0
	case !s.expecting.IsZero() && s.epoch > 0 && takesTurns: // likewise on Apache Kafka
		wait = turnWait
	case !s.r.vivarium && (len(s.held) > 0 || !s.expecting.IsZero()):
		wait = sessionTick
	case s.conn.Shared() && mayIdle &&
		!slices.ContainsFunc(s.verdicts, func(v verdict) bool { return v.failed != nil }): // a failure is logged only after the response
		wait = idleWait
	}

	req := &s.fetchRequest
	*req = kmsg.ShareFetchRequest{
		GroupID: &s.r.q.cfg.Name, MemberID: &s.m.id, ShareSessionEpoch: s.nextEpoch(), MaxWaitMillis: int32(wait.Milliseconds()), MinBytes: 1,
		MaxBytes: shareBytesMax, MaxRecords: int32(records), BatchSize: int32(records), ShareAcquireMode: 1, Topics: req.Topics[:0],
	}
	if req.ShareSessionEpoch == 0 && s.r.vivarium {
		s.r.addReceiverConfig(&req.UnknownTags)
		req.UnknownTags.Set(share.NoticeTag, []byte{0})
	}

	if mode := s.modeLocked(); mode != s.mode && s.r.vivarium {
		s.mode = mode
		req.UnknownTags.Set(share.ModeTag, []byte{byte(mode)})
	}
	s.r.fetches++
	s.turn = s.r.fetches
	s.fetch = (&shareCall{req: req, records: records, wait: wait, opens: req.ShareSessionEpoch == 0})
	if piggyback {
		s.fetch.verdicts = s.takeVerdictsLocked()
		acknowledgements(s.fetch.verdicts, s.r.vivarium, func(part share.Part, b kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch) {
			p := namePartition(&req.Topics, part)
			p.AcknowledgementBatches = append(p.AcknowledgementBatches, b)
		})
		for i := range s.fetch.verdicts { // naming a partition adds it to the session again
			if part := s.fetch.verdicts[i].Part; !s.wants(part) && !slices.Contains(s.known, part) {
				s.known = append(slices.Clip(s.known), part)
			}
		}
		return s.fetch
	}

	for _, part := range s.wanted {
		namePartition(&req.Topics, part)
	}
	for _, part := range s.known {
		if !s.wants(part) {
			req.ForgottenTopicsData = append(req.ForgottenTopicsData, kmsg.ShareFetchRequestForgottenTopicsData{TopicID: part.Topic, Partitions: []int32{part.Index}})
		}
	}
	s.known = s.wanted
	return s.fetch
}

func (s *shareSession) wants(part share.Part) bool {
	_, ok := slices.BinarySearchFunc(s.wanted, part, share.Part.Compare)
	return ok
}

// fetchResult is a decoded fetch: messages, and verdicts for locked offsets that hold no message for this queue.
type fetchResult struct {
	leases []lease
	passed []verdict
	// refused holds the errors of piggybacked verdicts, failed those of the fetch itself.
	refused, failed partErrors
	notice          []byte        // the value of share.NoticeTag
	waited          time.Duration // see wire.WaitedTag
	clock           brokerClock   // from share.TimeTag
	// withheld reports that the broker may not have looked for messages, since the session began over its quota.
	withheld bool
}

func (s *shareSession) unpackAll(h *fetchResult, resp *kmsg.ShareFetchResponse) error {
	if err := codeErrorWithText(resp.ErrorCode, resp.ErrorMessage); err != nil {
		return err
	}
	if resp.UnknownTags.Len() > 0 {
		h.notice = wire.Tagged(&resp.UnknownTags, share.NoticeTag)
		if now := wire.Tagged(&resp.UnknownTags, share.TimeTag); len(now) == 8 {
			h.clock = brokerClock{brokers: int64(binary.BigEndian.Uint64(now)), local: time.Now()}
		}
		if waited := wire.Tagged(&resp.UnknownTags, wire.WaitedTag); len(waited) == 4 {
			h.waited = time.Duration(binary.BigEndian.Uint32(waited)) * time.Millisecond
		}
	}

	h.leases = make([]lease, 0, countAcquired(resp))
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			p, part := &t.Partitions[i], share.Part{Topic: t.TopicID, Index: t.Partitions[i].Partition}
			h.refused.note(part, codeErrorWithText(p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage))
			if p.ErrorCode != 0 {
				h.failed.note(part, codeErrorWithText(p.ErrorCode, p.ErrorMessage))
			} else if err := s.unpack(h, part, p.Records, p.AcquiredRecords); err != nil {
				h.failed.note(part, fmt.Errorf("%w: %w", ErrCorruptMessage, err))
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

// holdsSingly reports whether the receiver forwards messages to peers, who may hold any of them for long. Each message
// then gets memory of its own, so that it does not keep the whole fetch response alive.
func (cfg *QueueConfig) holdsSingly() bool { return cfg.Credit > 0 && cfg.IgnoreSuspects }

// fetchedLocked applies the result of a fetch.
func (s *shareSession) fetchedLocked(call *shareCall, h *fetchResult, lockMillis int32) error {
	expected, backlog := s.expecting, !s.expecting.IsZero() // the fetch has not waited for messages to be sent
	s.fetch, s.expecting = nil, (time.Time{})
	if len(h.leases)+len(h.passed) >= call.records {
		s.expecting = time.Now()
	}

	s.noticeLocked(h.notice)
	if h.clock.brokers != 0 {
		s.clock = h.clock
	}
	if err := s.finishCallLocked(call, h.refused, lockMillis); err != nil {
		return err
	}

	s.trouble = (retry.Lasting{})
	if len(h.failed)+len(h.refused) == 0 && s.expecting.IsZero() { // the broker has tried every partition
		s.partTrouble = retry.Lasting{}
	}
	for part, cause := range h.failed {
		s.partitionFailedLocked(part, cause)
	}

	if len(h.leases)+len(h.passed) > 0 {
		call.conn.Fed()
	} else if s.provesEmptyLocked(call, h) {
		s.emptyIn = s.turn
		if s.r.poll.from > 0 {
			s.r.changed.Broadcast()
		}
	} else if s.r.q.cfg.StrictPriorities && s.m.level > 0 { // the level is not known to be empty, so lower ones go on waiting
		if call.cut {
			s.expecting = time.Now()
		} else if time.Since(expected) < expectMax {
			s.expecting = expected
		}
	}

	s.verdicts = append(s.verdicts, h.passed...)
	for i := range h.leases {
		l := &h.leases[i]
		if s.r.q.cfg.holdsSingly() {
			l = &lease{message: l.message, leaseKey: l.leaseKey, s: s, deliveries: l.deliveries}
		}
		if old := s.held[l.leaseKey]; old != nil {
			old.loseLocked()
		}
		// Count the lock from when the request was sent: the response may have waited for verdicts to be saved.
		l.locked, l.message.lease, s.held[l.leaseKey] = call.sent, l, l
		l.countLocked(1)
		s.m.ready = append(s.m.ready, l)
		s.r.changed.Signal()
	}
	s.fetchedAloneLocked(h)
	drained := len(h.leases) > 0 && s.expecting.IsZero()
	s.lazy = s.m.level == 0 && drained && s.r.idle <= len(s.m.ready)
	if len(s.r.members) > 1 && s.expecting.IsZero() {
		s.r.changed.Broadcast()
	}
	s.r.updatePaceLocked()
	if s.r.aheadLocked() == 0 {
		s.passTurnLocked()
	} else if backlog && len(h.leases) >= call.records {
		s.gatherLocked(time.Since(call.sent))
	}
	return nil
}

// provesEmptyLocked reports whether a fetch without records shows that the broker has no message for the session.
func (s *shareSession) provesEmptyLocked(call *shareCall, h *fetchResult) bool {
	searchedAll := len(h.failed) == 0 && !h.withheld && slices.Equal(s.wanted, s.known)
	noSuspects := !share.ParseNotice(h.notice).Suspects && s.r.alone.asked != s
	ranToEnd := !call.cut || !s.r.vivarium
	return searchedAll && noSuspects && ranToEnd
}

// unpack reads the locked records of one partition. Batches may hold other records too.
func (s *shareSession) unpack(h *fetchResult, part share.Part, records []byte, locked []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) error {
	pass := func(first, last int64, kind int8) {
		if first <= last {
			h.passed = append(h.passed, verdict{leaseKey: leaseKey{part, first}, last: last, kind: kind})
		}
	}

	_, err := codec.EachBatch(records, 0, func(header *batch.Header, b []byte) (err error) {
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
			if s.r.q.cfg.holdsSingly() {
				rec = rec.Clone()
			}
			for ; len(locked) > 0 && locked[0].LastOffset < rec.Offset; locked = locked[1:] {
				pass(locked[0].FirstOffset, locked[0].LastOffset, share.Gap)
			}
			if len(locked) == 0 || rec.Offset < locked[0].FirstOffset {
				continue
			}
			pass(locked[0].FirstOffset, rec.Offset-1, share.Gap)
			locked[0].FirstOffset = rec.Offset + 1
			m := Message{Topic: s.m.topic, Partition: part.Index, Priority: s.m.level, Deliveries: int(locked[0].DeliveryCount)}
			m.Suspect = wire.Tagged(&locked[0].UnknownTags, share.SuspectTag) != nil
			if queue := m.read(&rec); queue != nil && string(queue) != s.r.q.cfg.Name {
				pass(rec.Offset, rec.Offset, share.Accept)
			} else {
				h.leases = append(h.leases, lease{message: m, leaseKey: leaseKey{part, rec.Offset}, s: s, deliveries: m.Deliveries})
			}
		}
		return r.Err()
	})

	for i := 0; err == nil && i < len(locked); i++ {
		pass(locked[i].FirstOffset, locked[i].LastOffset, share.Gap)
	}
	return err
}
