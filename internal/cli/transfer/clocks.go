package transfer

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// Queues go by the time at which a message reached a broker. These headers carry that time into the target, where the
// copy would otherwise pass for a new message: its time to live would begin anew, and ids that were sent days apart
// would be duplicates. Brokers write them too, so they are no part of a message when two are compared.
const (
	headerAppended = "vivarium.appended"
	headerDelayed  = "vivarium.delayed.ms"
	// skewMax is how old a timestamp may be before a broker notes the time of the append.
	skewMax = 250 * time.Millisecond
)

func isClockHeader(h mq.Header) bool { return h.Key == headerAppended || h.Key == headerDelayed }

func withoutClockHeaders(headers []mq.Header) []mq.Header {
	if !slices.ContainsFunc(headers, isClockHeader) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), isClockHeader)
}

// stampsAppends reports whether the target notes the time of the append in a topic's records.
func (c *copier) stampsAppends(topic string) bool {
	t := c.topics[topic]
	return t != nil && t.has["queue.delete.finished"].Name != ""
}

func hasHeader(r *mq.Record, key string) bool {
	_, ok := r.Header(key)
	return ok
}

// keepAppendTime tells the target that a record's timestamp is the time of its append. The target removes that header.
func (c *copier) keepAppendTime(r *mq.Record) {
	timed := hasHeader(r, "vivarium.id") || hasHeader(r, "vivarium.ttl.ms")
	if !timed || !c.stampsAppends(r.Topic) || time.Since(r.Timestamp) <= skewMax {
		return
	}
	at := r.Timestamp.UnixMilli()
	if value, _ := r.Header(headerAppended); !bytes.HasSuffix(value, fmt.Appendf(nil, "@%d", at)) {
		r.Headers = append(slices.Clip(r.Headers), mq.Header{Key: headerAppended, Value: fmt.Appendf(nil, "%d@%d", at, at)})
	}
}

// withSendTime returns the headers of a delayed message, with the time for which it has waited in the source.
func (c *copier) withSendTime(m *mq.DelayedMessage, headers []mq.Header) []mq.Header {
	if !hasHeader(&m.Record, "vivarium.id") || !c.stampsAppends(m.Topic) {
		return headers
	}
	value, _ := m.Header(headerDelayed)
	before, _ := strconv.ParseInt(string(value), 10, 50)
	waited := before + time.Since(m.Timestamp).Milliseconds()
	return append(withoutClockHeaders(headers), mq.Header{Key: headerDelayed, Value: strconv.AppendInt(nil, waited, 10)})
}
