package transfer

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A queue measures a message's time to live (header vivarium.ttl.ms), and the window in which its id (vivarium.id)
// counts as a duplicate, from the time at which a broker appended the message. Suppose that two messages with one id
// were sent on Monday and Wednesday, and both are copied on Friday. The target would append them together, skip the
// second as a duplicate, and start their times to live again. So the copier passes the original times in headers.
//
// The append time is normally the record's timestamp. If a timestamp is more than skewMax off, the broker notes its own
// time in headerAppended instead. Every old copy would get Friday's date that way, unless it already has the header.

// The clock headers. Brokers write them too, so comparisons of records ignore them.
const (
	headerAppended = "vivarium.appended"   // "APPENDED@TIMESTAMP", both in Unix milliseconds
	headerDelayed  = "vivarium.delayed.ms" // how long a delayed message has waited since it was sent
	// skewMax is the age of a timestamp above which a broker adds headerAppended to the record.
	skewMax = 250 * time.Millisecond
)

func isClockHeader(h mq.Header) bool { return h.Key == headerAppended || h.Key == headerDelayed }

func withoutClockHeaders(headers []mq.Header) []mq.Header {
	if !slices.ContainsFunc(headers, isClockHeader) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), isClockHeader)
}

// stampsAppends reports whether the target's brokers record append times in the topic. Only vivarium's brokers do, and
// they are recognized by a topic setting that Apache Kafka lacks.
func (c *copier) stampsAppends(topic string) bool {
	t := c.topics[topic]
	return t != nil && t.targetSettings["queue.delete.finished"].Name != ""
}

func hasHeader(r *mq.Record, key string) bool {
	_, ok := r.Header(key)
	return ok
}

// keepAppendTime adds a header that tells the target to take the record's timestamp as its append time. Only an old
// record with an id or a time to live needs the header.
func (c *copier) keepAppendTime(r *mq.Record) {
	needsAppendTime := hasHeader(r, headerID) || hasHeader(r, "vivarium.ttl.ms")
	if !needsAppendTime || !c.stampsAppends(r.Topic) || time.Since(r.Timestamp) <= skewMax {
		return
	}

	// The header counts only if the part after its @ is this record's timestamp. Such a header from the source's broker
	// has the true append time, and stays. Without one, the source took the timestamp as the append time.
	millis := r.Timestamp.UnixMilli()
	value, _ := r.Header(headerAppended)
	stampedBySource := bytes.HasSuffix(value, fmt.Appendf(nil, "@%d", millis))
	if !stampedBySource {
		r.Headers = append(slices.Clip(r.Headers), mq.Header{Key: headerAppended, Value: fmt.Appendf(nil, "%d@%d", millis, millis)})
	}
}

// withSendTime returns the headers of a delayed message, with the time for which it has waited in the source. Only a
// message with an id needs that time, for deduplication.
func (c *copier) withSendTime(m *mq.DelayedMessage, headers []mq.Header) []mq.Header {
	if !hasHeader(&m.Record, headerID) || !c.stampsAppends(m.Topic) {
		return headers
	}

	value, _ := m.Header(headerDelayed)
	const bits = 50 // few enough that the sum cannot overflow
	waitedEarlier, _ := strconv.ParseInt(string(value), 10, bits)
	waited := waitedEarlier + time.Since(m.Timestamp).Milliseconds()
	return append(withoutClockHeaders(headers), mq.Header{Key: headerDelayed, Value: strconv.AppendInt(nil, waited, 10)})
}
