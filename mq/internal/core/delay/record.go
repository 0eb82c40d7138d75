package delay

import (
	"fmt"
	"math"
	"strconv"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
)

// A client delays a message by writing it to Topic, with headers that name its real destination and its wait. This file
// defines and reads those headers.
//
// When its clock is set back, the leader "moves" the waiting messages: it appends them again, with new timestamps and
// their remaining waits.

// Topic is where delayed messages wait. Its brokers stamp each record with the time of its append.
const Topic = topicname.Delayed

// MessageBytesMax bounds a delayed message. Topic takes batches of twice as much, so that the message can be appended
// again.
const MessageBytesMax = 1 << 20

// LargeMessageBytesMax replaces MessageBytesMax for a single message.
const LargeMessageBytesMax = 8 << 20

// The headers that a record of Topic has besides the message's own, as text.
const (
	HeaderPrefix    = share.HeaderPrefix + "delay."
	HeaderWait      = HeaderPrefix + "ms"
	HeaderTopic     = HeaderPrefix + "topic"
	HeaderPartition = HeaderPrefix + "partition"
	// HeaderAt is optional: the time at which the message is due, in milliseconds since the epoch. See SetWait.
	HeaderAt = HeaderPrefix + "at"
	// HeaderFirst holds the offset at which a moved message was first appended. Clients may not set it.
	HeaderFirst = HeaderPrefix + "first"
	// HeaderDue holds the original due time of a moved message, in case the clock's new time is the wrong one.
	HeaderDue = HeaderPrefix + "due"
)

// millisMax bounds the waits and times in headers, so that their sums cannot overflow.
const millisMax = math.MaxInt64 / 1024

// Address says where a message goes, and when.
type Address struct {
	Topic     []byte
	Partition int32
	Due       int64
}

// AddressOf reads the address from a record's headers. It returns false if a header is missing or malformed.
func AddressOf(r *batch.Record) (a Address, ok bool) { return addressOf(r, HeaderWait) }

// addressOf takes the wait from waitHeader, which is HeaderWait or, in a message of a transaction, HeaderStaged.
func addressOf(r *batch.Record, waitHeader string) (a Address, ok bool) {
	wait, partition := int64(-1), int64(-1)
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch string(k) {
		case waitHeader:
			wait = parseNumber(v, millisMax)
		case HeaderTopic:
			a.Topic = v
		case HeaderPartition:
			partition = parseNumber(v, math.MaxInt32)
		}
	}
	a.Partition = int32(partition)
	a.Due = r.Timestamp + wait + 1 // the timestamp is rounded down
	return a, wait >= 0 && partition >= 0 && len(a.Topic) > 0
}

// WaitDigits is the width of a HeaderWait that SetWait can overwrite in place with any wait.
const WaitDigits = 16

// SetWait overwrites the HeaderWait of a record that has a HeaderAt with the time that is left by the broker's clock,
// and reports whether it did. So the log holds only waits, on which brokers of all releases agree.
func SetWait(now int64, r *batch.Record) bool {
	var wait []byte
	at := int64(-1)
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch string(k) {
		case HeaderWait, HeaderStaged:
			wait = v
		case HeaderAt:
			at = parseNumber(v, millisMax)
		}
	}
	if at < 0 || len(wait) != WaitDigits {
		return false
	}
	copy(wait, WaitText(at-now))
	return true
}

// SetWaits calls SetWait for the records of a valid batch, with the timestamp that the batch is about to get. Otherwise
// a message would be late by the time from its check to its append, and a later one for its date could overtake it.
func SetWaits(now int64, records []byte) {
	h, whole, _, err := batch.Cut(records)
	if err != nil || h.Codec() != batch.None {
		return
	}
	edited := false
	for r := batch.NewReader(h, batch.Section(whole)); r.Next(); {
		record := r.Record()
		waitSet := SetWait(now, &record)
		edited = edited || waitSet
	}
	if edited {
		batch.SetProducer(whole, h.ProducerID, h.ProducerEpoch, h.BaseSequence) // the same values: this only recomputes the checksum
	}
}

// WaitText returns a wait as WaitDigits digits.
func WaitText(millis int64) []byte {
	return fmt.Appendf(nil, "%0*d", WaitDigits, min(max(millis, 0), millisMax))
}

// parseNumber parses a decimal number. The result is negative if the text is malformed or exceeds most.
func parseNumber(text []byte, most int64) int64 {
	n, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || n > most {
		return -1
	}
	return n
}
