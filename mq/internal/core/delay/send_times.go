package delay

import (
	"maps"
	"math/bits"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A queue drops a message whose id repeats that of another message sent at about the same time. A delayed message
// reaches its queue long after it was sent, so the queue must remember the ids from that time until the message
// arrives.

// SendTimes holds, for each destination topic, the times at which its waiting messages with an id were sent.
//
// It rounds due times up by at most half of the delay, so a topic takes a few entries for each doubling of delays. The
// zero value is not usable.
type SendTimes map[string]map[int64]intervals.Set // by topic and rounded due time

const (
	// sendIntervalMillis widens a send time to an interval, so that the times of a steady stream merge into one.
	sendIntervalMillis = 1000
	// sendIntervalsMax bounds the intervals of one rounded due time. Beyond it, the closest ones are joined.
	sendIntervalsMax = 256
)

// Index adds the send times of a page: some consecutive records of Topic, where delayed messages wait.
func (s SendTimes) Index(page *share.Page) {
	for i := range page.Records {
		r := &page.Records[i]
		sent, hasID := share.DelayedSince(r)
		if !hasID {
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

		// Round up by setting the low bits: two fewer than the delay has, which adds at most half of the delay.
		roundedBits := max(bits.Len64(uint64(a.Due-r.Timestamp))-2, 10) // about a second at least
		due := a.Due | (1<<roundedBits - 1)
		byDue[due] = withSendTime(byDue[due], max(sent, 0))
	}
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

// Delivered drops the messages that were due before a time.
func (s SendTimes) Delivered(before int64) {
	for topic, byDue := range s {
		maps.DeleteFunc(byDue, func(due int64, _ intervals.Set) bool { return due < before })
		if len(byDue) == 0 {
			delete(s, topic)
		}
	}
}

// Of returns the times at which the messages for a topic were sent, and all times from now on.
func (s SendTimes) Of(topic string, now int64) intervals.Set {
	all := intervals.From(now)
	for _, times := range s[topic] {
		all = all.Union(times)
	}
	return all
}

// DeliveredBefore returns a time such that all messages that were due before it have been delivered.
func DeliveredBefore(s *Schedule, o *Outbox) int64 {
	if len(o.pending) > 0 { // some messages are not known to have arrived
		return 0
	}
	return s.wakeAt // the earliest due time of the waiting messages
}
