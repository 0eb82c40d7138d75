package delay

import (
	"maps"
	"math/bits"

	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// SendTimes knows for each topic when the oldest waiting message with an id was sent. Queues remember their ids from
// that time on, since the message may repeat one of them.
//
// It rounds due times up by at most half of the delay, so a topic takes a few entries for each doubling of delays. The
// zero value is not usable.
type SendTimes map[string]map[int64]int64 // by topic and rounded due time

// Index takes note of the messages in a page of Topic.
func (s SendTimes) Index(page *share.Page) {
	for i := range page.Records {
		r := &page.Records[i]
		sent, hasID := share.SentAt(r)
		if !hasID {
			continue
		}
		a, ok := AddressOf(&r.Record)
		if !ok {
			continue
		}
		byDue := s[string(a.Topic)]
		if byDue == nil {
			byDue = map[int64]int64{}
			s[string(a.Topic)] = byDue
		}

		roundedBits := max(bits.Len64(uint64(a.Due-r.Timestamp))-2, 10) // about a second at least
		due := a.Due | (1<<roundedBits - 1)
		if before, ok := byDue[due]; !ok || sent < before {
			byDue[due] = sent
		}
	}
}

// Delivered drops the messages that were due before a time.
func (s SendTimes) Delivered(before int64) {
	for topic, byDue := range s {
		maps.DeleteFunc(byDue, func(due, _ int64) bool { return due < before })
		if len(byDue) == 0 {
			delete(s, topic)
		}
	}
}

// Oldest returns when the oldest message for a topic was sent, or now if that is earlier.
func (s SendTimes) Oldest(topic string, now int64) int64 {
	for _, sent := range s[topic] {
		now = min(now, sent)
	}
	return now
}

// DeliveredBefore returns a time such that all messages that were due before it have been delivered.
func DeliveredBefore(s *Schedule, o *Outbox) int64 {
	if len(o.pending) > 0 {
		return 0
	}
	return s.wakeAt
}
