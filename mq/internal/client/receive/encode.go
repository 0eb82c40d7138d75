package receive

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// acquireRecordLimit makes the broker lock no more than MaxRecords, even if that splits a batch.
const acquireRecordLimit = 1

// Encoder turns a session's requests into messages of Kafka's protocol.
type Encoder struct {
	Group, Member string
	// OnVivarium allows the tagged fields that Apache Kafka does not know.
	OnVivarium bool
	// ReceiverConfig is the value of wire.ReceiverConfigTag.
	ReceiverConfig []byte
	// WantsReclaims asks for locks that can be reclaimed.
	WantsReclaims bool

	fetch kmsg.ShareFetchRequest
	ack   kmsg.ShareAcknowledgeRequest
}

// Encode returns the message for a request. It is valid until the next call.
func (e *Encoder) Encode(req *Request) kmsg.Request {
	if req.Fetch {
		return e.encodeFetch(req)
	}
	return e.encodeAck(req)
}

func (e *Encoder) encodeFetch(req *Request) kmsg.Request {
	msg := &e.fetch
	*msg = kmsg.ShareFetchRequest{
		GroupID: &e.Group, MemberID: &e.Member, ShareSessionEpoch: req.Epoch, MinBytes: 1, MaxBytes: int32(req.Bytes),
		MaxWaitMillis: int32(req.Wait / millisecond), MaxRecords: int32(req.Records), BatchSize: int32(req.Records),
		ShareAcquireMode: acquireRecordLimit, Topics: msg.Topics[:0],
	}
	e.addFetchTags(&msg.UnknownTags, req)

	e.eachBatch(req.Verdicts, func(part share.Part, b ackBatch) {
		p := partitionEntry(&msg.Topics, part)
		p.AcknowledgementBatches = append(p.AcknowledgementBatches, b)
	})
	for _, part := range req.Partitions {
		partitionEntry(&msg.Topics, part)
	}
	for _, part := range req.Forgotten {
		forgotten := kmsg.ShareFetchRequestForgottenTopicsData{TopicID: part.Topic, Partitions: []int32{part.Index}}
		msg.ForgottenTopicsData = append(msg.ForgottenTopicsData, forgotten)
	}
	return msg
}

func (e *Encoder) addFetchTags(tags *kmsg.Tags, req *Request) {
	opens := req.Epoch == OpeningEpoch && e.OnVivarium
	if opens { // it tells the broker which extensions the session uses
		tags.Set(wire.ReceiverConfigTag, e.ReceiverConfig)
		tags.Set(wire.NoticeTag, []byte{0}) // asks for a share.Notice in the response
	}
	if req.Reclaims != nil || (opens && e.WantsReclaims) {
		tags.Set(wire.ReclaimTag, share.EncodeReclaims(req.Reclaims))
	}
	if req.Mode != share.Plain {
		tags.Set(wire.ModeTag, share.EncodeMode(req.Mode, req.Worker))
	}
	if req.Prefers != share.InTurn {
		tags.Set(wire.PreferenceTag, []byte{byte(req.Prefers)})
	}
}

// partitionEntry returns a fetch's entry for a partition, which it appends unless it is already the last. wire.Extend
// reuses an element of an earlier request, so the lists in a new entry must be emptied.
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

func (e *Encoder) encodeAck(req *Request) kmsg.Request {
	msg := &e.ack
	*msg = kmsg.ShareAcknowledgeRequest{GroupID: &e.Group, MemberID: &e.Member, ShareSessionEpoch: req.Epoch, Topics: msg.Topics[:0]}
	msg.IsRenewAck = slices.ContainsFunc(req.Verdicts, isRenewal)

	var t *kmsg.ShareAcknowledgeRequestTopic
	var p *kmsg.ShareAcknowledgeRequestTopicPartition
	e.eachBatch(req.Verdicts, func(part share.Part, b ackBatch) {
		if t == nil || t.TopicID != part.Topic {
			t = wire.Extend(&msg.Topics)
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
	return msg
}

type ackBatch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

// verdictKinds holds each kind at its own index, so that a one-element list needs no allocation.
var verdictKinds = [...]int8{share.Gap, share.Accept, share.Release, share.Reject, share.Renew}

// eachBatch yields verdicts as batches, merging equal neighbours.
func (e *Encoder) eachBatch(verdicts []Verdict, yield func(share.Part, ackBatch)) {
	for len(verdicts) > 0 {
		v := &verdicts[0]
		b := ackBatch{FirstOffset: v.Offset, LastOffset: v.LastOffset, AcknowledgeTypes: verdictKinds[v.Kind:][:1]}
		for verdicts = verdicts[1:]; len(verdicts) > 0; verdicts = verdicts[1:] {
			next := &verdicts[0]
			apart := next.Part != v.Part || next.Offset != b.LastOffset+1
			if apart || next.Kind != v.Kind || next.Remark != v.Remark {
				break
			}
			b.LastOffset = next.LastOffset
		}
		if e.OnVivarium && v.Remark != (share.Remark{}) {
			b.UnknownTags.Set(wire.RemarkTag, v.Encode())
		}
		yield(v.Part, b)
	}
}
