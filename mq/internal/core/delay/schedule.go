package delay

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A log may hold more delayed messages than fit into memory, due in any order. A Schedule therefore keeps only spans of
// offsets. Every indexed message that still waits lies in a span that is due no later than the message.
//
//  1. Index adds new messages to the spans.
//  2. BeginRound starts a round, which takes the messages that are due by now.
//  3. NextReadOffset and Read visit the due spans page by page, and advance Progress.
//  4. The last call of NextReadOffset drops the empty spans, and ends the round.
//
// A round is one pass of delivery. Its Cut, an offset and a time, selects the messages below that offset that are due
// by that time. Progress has the Cuts of the current round (Round) and of the last finished one (Done), the offset that
// the round has reached (At), and the offset below which no message waits (Floor).
//
// A round may also "move" the messages that go on waiting, which means appending them again at the log's end.
// BeginRound chooses among three kinds of round:
//
//	when                                   due messages  the others
//	normally                               delivered     stay
//	most of the log is delivered           delivered     moved, so that the log's start can be trimmed
//	the clock was set back, or corrected   moved         moved, so that all get timestamps by the new clock
//
// A page is a range of the log that the caller has read, up to the offset page.To. AddressOf returns a message's target
// and due time, or false for another kind of record, such as the saved Progress.

// Limits bound the memory of a Schedule, and the size of its log.
type Limits struct {
	// Spans is the maximum number of spans, which take 40 bytes each. It must be at least 4.
	Spans int
	// SlackBytes is how much the log may have beyond twice the size of the waiting messages.
	SlackBytes int64
}

// clockSlack is how long a Schedule waits for a clock that is behind the last cut, in milliseconds. If the clock is
// further behind, a round moves all messages beyond the cut instead.
const clockSlack = 10_000

// span summarizes the waiting messages in the offsets [first, end).
type span struct {
	first, end  int64
	due         int64 // the earliest due time
	bytes       int64 // their size; 0 if none is left
	bytesBefore int64 // the size of all records that were indexed before first, or less
}

// recordOverhead stands for a record's share of its batch's header and frame.
const recordOverhead = 64

func sizeOf(r *share.Record) int64 { return int64(len(r.Raw)) + recordOverhead }

func spanOf(r *share.Record, due, bytesBefore int64) span {
	return span{first: r.Offset, end: r.Offset + 1, due: due, bytes: sizeOf(r), bytesBefore: bytesBefore}
}

func (s *span) add(t span) {
	if s.bytes == 0 {
		*s = t
		return
	}
	s.end = t.end
	s.due = min(s.due, t.due)
	s.bytes += t.bytes
}

// Schedule is one partition of Topic. Times are in milliseconds. It is not safe for concurrent use.
type Schedule struct {
	Progress
	// Cancellations holds the log's cancellations. The caller adds the existing ones before it calls Index.
	Cancellations Cancellations
	limits        Limits
	spans         []span // ascending
	indexedTo     int64
	indexedBytes  int64          // the size of all records that were indexed
	waitingBytes  int64          // the sum over the spans, between rounds
	wakeAt        int64          // the earliest due of the spans, between rounds
	timestamps    timestampRange // of the messages that were indexed since CheckDates last called Redate
	mustRedate    bool           // the clock was set back or corrected, so the next round gives all messages new timestamps

	// The state of the current round. It is at offset cursor in spans[spanIndex], and remainder collects the messages
	// of that span that go on waiting. With movesAll it also takes the messages that are not due, to append them again.
	movesAll  bool
	spanIndex int
	cursor    int64
	remainder span
}

// New continues from the last Progress of a log. The caller indexes the log up to that record, or further, before the
// first round.
func New(limits Limits, p Progress) *Schedule {
	return &Schedule{Progress: p, limits: limits, indexedTo: p.Floor, wakeAt: share.Never}
}

// Indexed is the offset that the next page for Index begins at.
func (s *Schedule) Indexed() int64 { return s.indexedTo }

// Index takes note of new messages, between rounds.
func (s *Schedule) Index(page *share.Page) {
	for i := range page.Records {
		r := &page.Records[i]
		if a, ok := AddressOf(&r.Record); ok && s.stillWaits(r.Offset, a.Due) {
			if len(s.spans) == s.limits.Spans {
				s.coarsen()
			}
			s.spans = append(s.spans, spanOf(r, a.Due, s.indexedBytes))
			s.waitingBytes += sizeOf(r)
			s.wakeAt = min(s.wakeAt, a.Due)
			s.timestamps.add(r.Timestamp)
		}
		s.indexedBytes += sizeOf(r)
	}
	s.indexedTo = page.To
}

// stillWaits reports whether a message was neither taken by a round nor cancelled.
func (s *Schedule) stillWaits(offset, due int64) bool {
	return !s.wasTaken(offset, due) && !s.Cancellations.cancelled[offset]
}

// coarsen joins neighbours until half of the spans are left, keeping them about equally wide, because a round reads a
// whole span even for one due message.
func (s *Schedule) coarsen() {
	for width := int64(2); len(s.spans) > s.limits.Spans/2; width *= 2 {
		out := s.spans[:1]
		for _, t := range s.spans[1:] {
			if last := &out[len(out)-1]; t.end-last.first <= width {
				last.add(t)
			} else {
				out = append(out, t)
			}
		}
		s.spans = out
	}
}

// mostlyDelivered reports whether appending the waiting messages again would free most of the log. It compares their
// size with the bytes that they keep from being trimmed: all from the first span to the log's end.
func (s *Schedule) mostlyDelivered() bool {
	if len(s.spans) == 0 {
		return false
	}
	pinnedBytes := s.indexedBytes - s.spans[0].bytesBefore
	return pinnedBytes > 2*s.waitingBytes+s.limits.SlackBytes
}

// WakeAt returns the earliest time at which BeginRound can start a round.
func (s *Schedule) WakeAt(now int64) int64 {
	if s.mustRedate || s.mostlyDelivered() {
		return now
	}
	// Each Cut must include the last one, or delivered messages would seem to wait again. So if the clock is a little
	// behind Done.Time, the next round waits for it. If it is far behind, the round does not wait, and only moves
	// messages.
	if now < s.Done.Time-clockSlack {
		return s.wakeAt
	}
	return max(s.wakeAt, s.Done.Time)
}

// BeginRound starts a round if a message is due or all are to be moved, or resumes the round of the last leader.
func (s *Schedule) BeginRound(now int64) bool {
	if now < s.WakeAt(now) {
		return false
	}
	s.spanIndex = 0
	s.cursor = 0
	s.movesAll = false
	if s.At > 0 { // the previous leader's round continues
		return true
	}

	if now < s.Done.Time || s.mustRedate { // the due times mean nothing by this clock, so the round delivers nothing
		s.Round = s.Done // includes no message that still waits
		s.movesAll = true
		s.mustRedate = false
		return true
	}
	s.Round = Cut{End: s.indexedTo, Time: now}
	s.movesAll = s.mostlyDelivered()
	return true
}

// NextReadOffset returns the offset that the round's next page must include. If no due span is left, it ends the round
// and returns false.
func (s *Schedule) NextReadOffset() (int64, bool) {
	for ; s.spanIndex < len(s.spans); s.spanIndex++ {
		if t := s.spans[s.spanIndex]; s.movesAll || s.Round.includes(t.first, t.due) {
			s.cursor = max(s.cursor, t.first)
			return s.cursor, true
		}
	}
	s.endRound()
	return 0, false
}

// endRound drops the empty spans, and computes the Progress and the totals from the remaining ones.
func (s *Schedule) endRound() {
	s.spans = slices.DeleteFunc(s.spans, func(t span) bool { return t.bytes == 0 })
	s.Progress = Progress{Floor: s.indexedTo, Done: s.Round}
	s.wakeAt = share.Never
	s.waitingBytes = 0
	for _, t := range s.spans {
		s.Floor = min(s.Floor, t.first)
		s.wakeAt = min(s.wakeAt, t.due)
		s.waitingBytes += t.bytes
	}
	s.mustRedate = s.mustRedate && len(s.spans) > 0
	if s.Floor >= s.Done.End { // no waiting message lies below the cut, so the cut is obsolete
		s.Done = Cut{}
	}
}

// Leaving is a message that a round has taken from the log, and that the Outbox is to send. It goes to its topic if
// IsDue is set, else into this log again.
type Leaving struct {
	*share.Record
	Address
	IsDue bool
	// AddedBytes is the size of the headers that cancellations add.
	AddedBytes int
}

// Read processes the page that NextReadOffset has asked for, and appends to out the messages to deliver or move. Once
// it has read a whole span, it shrinks the span to the messages that stay.
func (s *Schedule) Read(out []Leaving, page *share.Page) []Leaving {
	t := &s.spans[s.spanIndex]
	records := page.Since(s.cursor)
	for i := 0; i < len(records) && records[i].Offset < t.end; i++ {
		r := &records[i]
		a, ok := AddressOf(&r.Record)
		if !ok || !s.stillWaits(r.Offset, a.Due) {
			continue
		}
		isDue := s.Round.includes(r.Offset, a.Due)
		if !isDue && !s.movesAll {
			s.remainder.add(spanOf(r, a.Due, t.bytesBefore))
			continue
		}

		// A message that only looks overdue, because a slow clock was corrected, goes on waiting.
		deliver := isDue && !clockSkippedWait(&r.Record, a.Due, s.Round.Time)
		addedHeaders := s.Cancellations.Headers(r.Offset, a.Topic)
		addedBytes := batch.SizeOf(nil, nil, addedHeaders) - batch.SizeOf(nil, nil, nil)
		out = append(out, Leaving{Record: r, Address: a, IsDue: deliver, AddedBytes: addedBytes})
	}

	s.cursor = min(page.To, t.end)
	s.At = max(s.At, s.cursor)
	if s.movesAll { // the round leaves no message behind
		s.Floor = s.cursor
	}
	if s.cursor == t.end {
		*t = s.remainder
		s.remainder = span{}
		s.spanIndex++
	}
	return out
}
