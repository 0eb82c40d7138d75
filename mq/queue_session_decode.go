package mq

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// This file decodes the ShareFetch responses of a receiver's share session (queue_session.go), without the receiver's
// mutex. Each acquired record becomes a lease: a message with its lock, which waits for a handler. Any other acquired
// offset gets its verdict (its acknowledgement) at once.

// fetchResult is a decoded fetch: messages, and verdicts for locked offsets that hold no message for this queue.
type fetchResult struct {
	leases  []*lease
	retries int // how many of the leases are retries: messages that come again after a failure and a wait
	skipped []verdict
	// verdictErrs holds the errors of piggybacked verdicts, and fetchErrs those of the fetch itself.
	verdictErrs, fetchErrs partErrors
	notice                 []byte        // the queue's state, for share.ParseNotice
	outcomes               []byte        // which of a former leader's locks are granted again, for share.ParseOutcomes
	cancelled              []byte        // which of the session's messages are cancelled
	waited                 time.Duration // how long the fetch waited at the broker before it locked anything
	clock                  brokerClock   // the leader's time
	// throttledAtOpen reports that the broker may not have looked for messages, since the session began over its quota.
	throttledAtOpen bool
}

// suggestsMore reports whether the broker probably has more messages. A fetch takes either retries or new messages, so
// even one that is not full may have left the other kind behind.
func (result *fetchResult) suggestsMore(call *shareCall) bool {
	leftRetries := len(result.leases) > 0 && share.ParseNotice(result.notice).Retries
	mayHaveLeftNew := result.retries > 0
	full := len(result.leases)+len(result.skipped) >= call.recordsMax
	return full || mayHaveLeftNew || leftRetries
}

// unpackAll decodes a response into result. It returns only an error about the whole session.
func (s *shareSession) unpackAll(result *fetchResult, resp *kmsg.ShareFetchResponse) error {
	if err := codeErrorWithText(resp.ErrorCode, resp.ErrorMessage); err != nil {
		return err
	}
	resp.UnknownTags.Each(result.readTag)

	result.leases = make([]*lease, 0, countAcquired(resp))
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			part := share.Part{Topic: t.TopicID, Index: p.Partition}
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

// readTag reads one of the fields that vivarium's brokers add to a response.
func (result *fetchResult) readTag(tag uint32, value []byte) {
	switch {
	case tag == wire.NoticeTag:
		result.notice = value
	case tag == wire.ReclaimTag:
		result.outcomes = value
	case tag == wire.CancelledTag:
		result.cancelled = value
	case tag == wire.LeaderTimeTag && len(value) == 8:
		result.clock = brokerClock{brokerMillis: int64(binary.BigEndian.Uint64(value)), local: time.Now()}
	case tag == wire.WaitedTag && len(value) == 4:
		result.waited = time.Duration(binary.BigEndian.Uint32(value)) * time.Millisecond
	}
}

// leasesPresizedMax bounds the list of leases that is allocated from a response's counts, before its records confirm those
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

// unpack reads the locked records of one partition into result.
func (s *shareSession) unpack(result *fetchResult, part share.Part, p *kmsg.ShareFetchResponseTopicPartition) error {
	d := partitionDecoder{s: s, result: *result, part: part, locked: p.AcquiredRecords, leaderEpoch: p.CurrentLeader.LeaderEpoch}
	// Our brokers mark locks as reclaimable by naming themselves and their epoch in CurrentLeader.
	d.reclaimable = s.r.onVivarium && p.CurrentLeader.LeaderID == s.broker && d.leaderEpoch >= 0
	defer func() { *result = d.result }()
	if _, err := codec.EachBatch(p.Records, 0, d.readBatch); err != nil {
		return err
	}
	for _, rest := range d.locked {
		d.skip(rest.FirstOffset, rest.LastOffset, share.Gap)
	}
	return nil
}

// partitionDecoder walks through a partition's records and its locked ranges of offsets, which both ascend. Batches may
// hold records that are not locked, and a locked offset may have no record, as after compaction.
type partitionDecoder struct {
	s           *shareSession
	result      fetchResult // a copy, since a pointer would move each result to the heap
	part        share.Part
	locked      []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord // the offsets that are still to come
	reclaimable bool                                                  // a later leader can grant these locks again (queue_reclaim.go)
	leaderEpoch int32

	// What is unused of the current block; see newLease.
	blockLeases []lease
	blockData   []byte
}

func (d *partitionDecoder) readBatch(header *batch.Header, b []byte) (err error) {
	if err := header.VerifyCRC(b); err != nil || header.IsControl() {
		return err
	}
	section := batch.Section(b)
	if header.Codec() != batch.None {
		if section, err = codec.Decompress(nil, section, header.Codec(), 0); err != nil { // 0: the default size limit
			return err
		}
	}

	reader := batch.NewReader(*header, section)
	for len(d.locked) > 0 && reader.Next() {
		record := reader.Record()
		if !d.advanceTo(record.Offset) {
			continue
		}
		d.addLease(&record)
	}
	return reader.Err()
}

// advanceTo consumes the locked offsets up to a record's, and skips those below it as gaps. It reports whether the
// record is locked. If so, d.locked[0] is what remains of its range, which may be empty.
func (d *partitionDecoder) advanceTo(offset int64) bool {
	for len(d.locked) > 0 && d.locked[0].LastOffset < offset {
		d.skip(d.locked[0].FirstOffset, d.locked[0].LastOffset, share.Gap)
		d.locked = d.locked[1:]
	}
	if len(d.locked) == 0 || offset < d.locked[0].FirstOffset {
		return false
	}
	d.skip(d.locked[0].FirstOffset, offset-1, share.Gap)
	d.locked[0].FirstOffset = offset + 1
	return true
}

// addLease makes a lease for a locked record. A record that is addressed to another queue is accepted unhandled.
func (d *partitionDecoder) addLease(record *batch.Record) {
	l := d.newLease(record)
	l.message.Topic = d.s.member.topic
	addressee := l.message.read(record)
	if addressee != nil && string(addressee) != d.s.r.q.cfg.Name {
		d.skip(record.Offset, record.Offset, share.Accept)
		return
	}

	d.result.leases = append(d.result.leases, l)
	acquired := &d.locked[0]
	l.leaseKey = leaseKey{d.part, record.Offset}
	l.member = d.s.member
	l.session = d.s
	l.deliveries = int(acquired.DeliveryCount)
	if acquired.UnknownTags.Len() > 0 {
		l.crashes = share.Crashes(taggedByte(&acquired.UnknownTags, wire.SuspectTag))
		l.retry = taggedByte(&acquired.UnknownTags, wire.RetryTag) != 0
		d.result.retries += btoi(l.retry)
	}
	if d.reclaimable {
		l.lock = share.Lock{LeaderEpoch: d.leaderEpoch, Count: acquired.DeliveryCount, Crashes: l.crashes}
	}

	l.message.Partition = d.part.Index
	l.message.Priority = l.member.priority
	l.message.Deliveries = l.deliveries
	l.message.Suspect = l.crashes > 0
}

// blockBytes is about how much memory the leases of one block and their records take.
const blockBytes = 32 << 10

// newLease returns an empty lease, and copies its record out of the response. A message keeps in memory whatever it
// shares an allocation with, and a job may run for hours. So only a small block of neighbours shares one. A gateway
// accounts for each message's memory, and its messages share nothing.
func (d *partitionDecoder) newLease(record *batch.Record) *lease {
	size := record.DataBytes()
	if len(d.blockLeases) == 0 || size > cap(d.blockData)-len(d.blockData) {
		expected := cap(d.result.leases) - len(d.result.leases)
		n := max(min(blockBytes/(leaseBytes+size), expected), 1)
		if d.s.r.q.cfg.onlyForwards() {
			n = 1
		}
		d.blockLeases = make([]lease, n)
		d.blockData = make([]byte, 0, size+(n-1)*(size+size/4)) // later records may be a little larger
	}

	d.blockData = record.MoveTo(d.blockData)
	l := &d.blockLeases[0]
	d.blockLeases = d.blockLeases[1:]
	return l
}

// skip adds a verdict on offsets that no handler gets, unless their range is empty.
func (d *partitionDecoder) skip(first, last int64, kind int8) {
	if first <= last {
		d.result.skipped = append(d.result.skipped, verdict{leaseKey: leaseKey{d.part, first}, lastOffset: last, kind: kind})
	}
}

// taggedByte returns the first byte of a tagged field, or 0.
func taggedByte(tags *kmsg.Tags, tag uint32) byte {
	if value := wire.Tagged(tags, tag); len(value) > 0 {
		return value[0]
	}
	return 0
}
