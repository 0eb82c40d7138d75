package mq

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/codec"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

// takeVerdictsLocked returns the verdicts for one request, in the order that it wants them in.
func (s *shareSession) takeVerdictsLocked() []verdict {
	n := min(len(s.verdicts), verdictsMax)
	taken := slices.DeleteFunc(s.verdicts[:n:n], func(v verdict) bool { return v.renews != nil && v.renews.state >= leaseJudged })
	s.verdicts = s.verdicts[n:]
	slices.SortFunc(taken, func(a, b verdict) int { return cmp.Or(a.Compare(b.Part), cmp.Compare(a.offset, b.offset)) })
	return taken
}

// shareTopics lists verdicts as ShareFetch does, neighbours of the same kind as one. Remarks are for our brokers.
func shareTopics(verdicts []verdict, remarks bool) (topics []kmsg.ShareFetchRequestTopic) {
	for i := range verdicts {
		v := &verdicts[i]
		batches := &namePartition(&topics, v.Part).AcknowledgementBatches
		if n := len(*batches); n > 0 && verdicts[i-1].last+1 == v.offset && verdicts[i-1].kind == v.kind && verdicts[i-1].Remark == v.Remark {
			(*batches)[n-1].LastOffset = v.last
			continue
		}
		b := kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{FirstOffset: v.offset, LastOffset: v.last, AcknowledgeTypes: []int8{v.kind}}
		if remarks && v.Remark != (share.Remark{}) {
			b.UnknownTags.Set(share.RemarkTag, v.Encode())
		}
		*batches = append(*batches, b)
	}
	return topics
}

// namePartition appends a partition to a request's, unless it is the last one.
func namePartition(topics *[]kmsg.ShareFetchRequestTopic, part share.Part) *kmsg.ShareFetchRequestTopicPartition {
	if n := len(*topics); n == 0 || (*topics)[n-1].TopicID != part.Topic {
		*topics = append(*topics, kmsg.ShareFetchRequestTopic{TopicID: part.Topic})
	}
	t := &(*topics)[len(*topics)-1]
	if n := len(t.Partitions); n == 0 || t.Partitions[n-1].Partition != part.Index {
		t.Partitions = append(t.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: part.Index})
	}
	return &t.Partitions[len(t.Partitions)-1]
}

func (s *shareSession) acknowledgeLocked(epoch int32) *shareCall {
	req := &kmsg.ShareAcknowledgeRequest{GroupID: &s.r.q.cfg.Name, MemberID: &s.m.id, ShareSessionEpoch: epoch}
	s.ack = &shareCall{req: req, verdicts: s.takeVerdictsLocked()}
	req.IsRenewAck = slices.ContainsFunc(s.ack.verdicts, func(v verdict) bool { return v.renews != nil })
	for _, ft := range shareTopics(s.ack.verdicts, s.r.ours) {
		t := kmsg.ShareAcknowledgeRequestTopic{TopicID: ft.TopicID}
		for _, fp := range ft.Partitions {
			p := kmsg.ShareAcknowledgeRequestTopicPartition{Partition: fp.Partition}
			for _, b := range fp.AcknowledgementBatches {
				p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
			}
			t.Partitions = append(t.Partitions, p)
		}
		req.Topics = append(req.Topics, t)
	}
	return s.ack
}

// fetchLocked asks for exactly so many records at most. The request carries either verdicts or the session's partitions.
func (s *shareSession) fetchLocked(records int, ride bool) *shareCall {
	wait := min(pollWait, max(s.lock/10, sessionTick))
	switch {
	case s.m.level > 0 && !s.expecting.IsZero() && s.r.ours: // lower priorities wait for the answer
		wait = 0
	case !s.r.ours && (len(s.held) > 0 || !s.expecting.IsZero()):
		wait = sessionTick
	}
	req := &kmsg.ShareFetchRequest{
		GroupID: &s.r.q.cfg.Name, MemberID: &s.m.id, ShareSessionEpoch: s.nextEpoch(), MaxWaitMillis: int32(wait.Milliseconds()), MinBytes: 1,
		MaxBytes: shareBytesMax, MaxRecords: int32(records), BatchSize: int32(records), ShareAcquireMode: 1,
	}
	if s.fetch = (&shareCall{req: req, records: records}); ride {
		s.fetch.verdicts = s.takeVerdictsLocked()
		req.Topics = shareTopics(s.fetch.verdicts, s.r.ours)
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

// haul is what a fetch has brought: messages, and verdicts on the locked offsets that have none for this queue.
type haul struct {
	leases []lease
	passed []verdict
}

// fetched takes the answer to a fetch.
func (s *shareSession) fetched(call *shareCall, resp *kmsg.ShareFetchResponse) error {
	if err := explained(resp.ErrorCode, resp.ErrorMessage); err != nil {
		return err
	}
	var h haul
	refused, failed := map[share.Part]error{}, map[share.Part]error{}
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			p, part := &t.Partitions[i], share.Part{Topic: t.TopicID, Index: t.Partitions[i].Partition}
			if refused[part] = explained(p.AcknowledgeErrorCode, p.AcknowledgeErrorMessage); p.ErrorCode != 0 {
				failed[part] = explained(p.ErrorCode, p.ErrorMessage)
			} else if err := s.unpack(&h, part, p.Records, p.AcquiredRecords); err != nil {
				failed[part] = fmt.Errorf("%w: %w", ErrCorruptMessage, err)
			}
		}
	}
	now := time.Now()
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.fetch, s.expecting = nil, (time.Time{}); len(h.leases)+len(h.passed) >= call.records {
		s.expecting = now
	}
	if err := s.answeredLocked(call, refused, resp.AcquisitionLockTimeoutMillis); err != nil {
		return err
	}
	for part, cause := range failed {
		s.partitionFailedLocked(part, cause)
	}
	s.verdicts = append(s.verdicts, h.passed...)
	for i := range h.leases {
		l := &h.leases[i]
		if old := s.held[l.leaseKey]; old != nil {
			old.loseLocked()
		}
		// The lock began at some time after the request left: the answer may have waited for verdicts to be saved.
		l.locked, l.message.lease, s.held[l.leaseKey] = call.sent, l, l
		s.m.ready = append(s.m.ready, l)
		s.r.changed.Signal()
	}
	s.lazy = s.m.level == 0 && len(h.leases) > 0 && s.expecting.IsZero() && s.r.idle <= len(s.m.ready)
	if s.m.level > 0 && s.expecting.IsZero() {
		s.r.changed.Broadcast()
	}
	return nil
}

// unpack reads the locked records of one partition. Batches may hold others too.
func (s *shareSession) unpack(h *haul, part share.Part, records []byte, locked []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) error {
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
			for ; len(locked) > 0 && locked[0].LastOffset < rec.Offset; locked = locked[1:] {
				pass(locked[0].FirstOffset, locked[0].LastOffset, share.Gap)
			}
			if len(locked) == 0 || rec.Offset < locked[0].FirstOffset {
				continue
			}
			pass(locked[0].FirstOffset, rec.Offset-1, share.Gap)
			h.leases = slices.Grow(h.leases, int(min(uint64(locked[0].LastOffset-rec.Offset), uint64(header.LastOffset()-rec.Offset), verdictsMax))+1)
			locked[0].FirstOffset = rec.Offset + 1
			m := Message{Topic: s.m.topic, Partition: part.Index, Priority: s.m.level, Deliveries: int(locked[0].DeliveryCount)}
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
