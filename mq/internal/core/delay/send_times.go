package delay

import (
	"maps"
	"math/bits"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A queue drops a message whose id repeats that of another message sent at about the same time. Suppose that a message
// is sent at 9:00 with a delay of eight hours. When it reaches its queue at 17:00, the queue must still know the ids
// that were sent around 9:00, but not those from noon. This file tells a queue which send times still matter. All times
// are in milliseconds.

// SendTimes holds, for each destination topic, the times at which its waiting messages with an id were sent.
//
// An entry for each message would take too much memory. So messages with similar due times share a bucket, whose key is
// their due time rounded up, and which is dropped when deliveries have passed that time. The longer the delay, the
// wider the bucket: 16 seconds for a delay of a minute, and 17 minutes for a delay of an hour. The rounding only makes
// a queue remember ids for longer. The zero value is not usable.
type SendTimes map[string]map[int64]intervals.Set // by topic and rounded due time

const (
	// sendIntervalMillis widens a send time to an interval, so that the times of a steady stream merge into one.
	sendIntervalMillis = 1000
	// sendIntervalsMax bounds the intervals of one rounded due time. Beyond it, the closest ones are joined.
	sendIntervalsMax = 256
)

// Index adds the send times of a page: some consecutive records of Topic, where delayed messages wait. It leaves out
// the messages that are cancelled, and the named ones, which no queue takes for duplicates.
func (s SendTimes) Index(page *share.Page, cancellations *Cancellations) {
	for i := range page.Records {
		r := &page.Records[i]
		sent, hasID := share.DelayedSince(r)
		if !hasID || share.ReplacingID(&r.Record) != nil || cancellations.cancelled[r.Offset] {
			continue
		}
		a, ok := AddressOf(&r.Record)
		if !ok {
			continue
		}
		byDue := s[string(a.Topic)]
		if byDue == nil {
			byDue = map[int64]intervals.Set{}
			s[string(a.Topic)] = byDue
		}
		bucket := roundUpDue(a.Due, a.Due-r.Timestamp)
		byDue[bucket] = withSendTime(byDue[bucket], max(sent, 0))
	}
}

// roundUpDue returns the last millisecond of a due time's bucket. The bucket's width is the largest power of two within
// half of the delay, but about a second at least.
func roundUpDue(due, delay int64) int64 {
	log2Delay := bits.Len64(uint64(delay)) - 1
	width := int64(1) << max(log2Delay-1, 10)
	return due | (width - 1)
}

func withSendTime(times intervals.Set, sent int64) intervals.Set {
	if times.Contains(sent) {
		return times
	}
	times = times.Union(intervals.Of(sent, sent+sendIntervalMillis))
	if len(times) > sendIntervalsMax {
		return times.Coarsen(sendIntervalsMax / 2)
	}
	return times
}

// Delivered drops the buckets whose messages were all due before a time, which the caller gets from DeliveredBefore.
func (s SendTimes) Delivered(before int64) {
	for topic, byDue := range s {
		maps.DeleteFunc(byDue, func(due int64, _ intervals.Set) bool { return due < before })
		if len(byDue) == 0 {
			delete(s, topic)
		}
	}
}

// Of returns the send times that a delayed message may have when it reaches a topic: those of the waiting messages, and
// all times from now on, for the messages that are yet to be sent.
func (s SendTimes) Of(topic string, now int64) intervals.Set {
	all := intervals.From(now)
	for _, times := range s[topic] {
		all = all.Union(times)
	}
	return all
}

// DeliveredBefore returns a time such that all messages that were due before it have been delivered. A message waits in
// the Schedule until it is due, and then in the Outbox until its topic has acknowledged it. While the Outbox has any,
// the result is 0, which promises nothing.
func DeliveredBefore(s *Schedule, o *Outbox) int64 {
	if len(o.pending) > 0 { // some messages are not known to have arrived
		return 0
	}
	return s.wakeAt // the earliest due time of the waiting messages
}
