package retrytopics

import (
	"bytes"
	"fmt"
	"math"
	"strconv"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// Each header is a list of decimal numbers, with one space between two. A later release may append fields, which the
// parsers here skip.
const (
	// HeaderWait holds a Wait. Only the waiting topic has it.
	HeaderWait = share.HeaderPrefix + "waits"
	// HeaderRetry holds an Origin. Any sender can set a header, so receivers trust this one only in a retry topic.
	HeaderRetry = share.HeaderPrefix + "retry"
	// HeaderReturns counts how often a job was sent back after Kafka had given it up.
	HeaderReturns = share.HeaderPrefix + "returns"
)

// ParseReturns reads the value of HeaderReturns. A missing or malformed one counts as 0.
func ParseReturns(value string) int32 {
	f := fields{rest: []byte(value)}
	returns := f.next(0, ReturnsMax)
	if f.malformed {
		return 0
	}
	return int32(returns)
}

// Wait says when a job leaves the waiting topic.
type Wait struct {
	Due      int64
	Priority int
}

// Encode returns the value of HeaderWait.
func (w Wait) Encode() []byte { return fmt.Append(nil, w.Due, w.Priority) }

// ParseWait reads the value of HeaderWait. For a malformed value it returns the zero Wait, which is due.
func ParseWait(value []byte) (_ Wait, ok bool) {
	f := fields{rest: value}
	w := Wait{Due: f.next(0, math.MaxInt64), Priority: int(f.next(0, share.PrioritiesMax-1))}
	if f.malformed {
		return Wait{}, false
	}
	return w, true
}

// NoPartition is the Origin.Partition of a delayed job that the queue's topic has refused. Its offset is one of the
// retry topic, and must not be taken for another job's.
const NoPartition = -1

// Origin is what a retry keeps of the record in which its job was first delivered.
type Origin struct {
	// Deliveries counts those of the job's earlier records.
	Deliveries        int32
	Partition         int32
	Offset, Timestamp int64
	Priority          int
	// Crashes is 0 unless the job is a suspect. The header may lack it.
	Crashes int32
}

// Encode returns the value of HeaderRetry.
func (o Origin) Encode() []byte {
	return fmt.Append(nil, o.Deliveries, o.Partition, o.Offset, o.Timestamp, o.Priority, o.Crashes)
}

// ParseOrigin reads the value of HeaderRetry.
func ParseOrigin(value []byte) (_ Origin, ok bool) {
	f := fields{rest: value}
	o := Origin{
		Deliveries: int32(f.next(0, share.Unlimited)),
		Partition:  int32(f.next(NoPartition, math.MaxInt32)),
		Offset:     f.next(0, math.MaxInt64),
		Timestamp:  f.next(math.MinInt64, math.MaxInt64),
		Priority:   int(f.next(0, share.PrioritiesMax-1)),
	}
	if len(f.rest) > 0 {
		o.Crashes = int32(f.next(0, crashesMax))
	}
	if f.malformed {
		return Origin{}, false
	}
	return o, true
}

// Total returns the job's delivery count, given that of its present record.
func (o Origin) Total(recordDeliveries int32) int32 {
	return min(o.Deliveries+recordDeliveries, share.Unlimited-1)
}

// After returns the Origin for the copy that replaces a failed record.
func (o Origin) After(f Failure) Origin {
	if !f.Untouched {
		o.Deliveries = o.Total(1)
	}
	if !f.Interrupted() {
		o.Crashes = 0
	}
	return o
}

// fields reads the numbers of a header, and remembers whether one was malformed.
type fields struct {
	rest      []byte
	malformed bool
}

func (f *fields) next(least, most int64) int64 {
	field, rest, _ := bytes.Cut(f.rest, []byte{' '})
	f.rest = rest
	if len(field) > len("-9223372036854775808") {
		f.malformed = true
		return 0
	}

	n, err := strconv.ParseInt(string(field), 10, 64)
	if err != nil || n < least || n > most {
		f.malformed = true
	}
	return n
}
