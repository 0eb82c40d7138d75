package delay

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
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

// Limits bound the memory of a Schedule, and the size of its log.
type Limits struct {
	// Spans is the maximum number of spans, which take 32 bytes each. It must be at least 4.
	Spans int
	// Slack is how many records the log may have beyond twice those that wait.
	Slack int64
}

// clockSlack is how long a Schedule waits for a clock that is behind the last cut, in milliseconds. If the clock is
// further behind, a round moves all messages beyond the cut instead.
const clockSlack = 10_000

// span summarizes the waiting messages in the offsets [first, end): their earliest due time, and their number.
type span struct{ first, end, due, count int64 }

func (s *span) add(t span) {
	if s.count == 0 {
		*s = t
		return
	}
	s.end, s.due, s.count = t.end, min(s.due, t.due), s.count+t.count
}

// Schedule is one partition of Topic. Times are in milliseconds. It is not safe for concurrent use.
type Schedule struct {
	Progress
	// Cancellations holds the log's cancellations. The caller adds the existing ones before it calls Index.
	Cancellations Cancellations
	limits        Limits
	spans         []span // ascending
	indexedTo     int64
	wakeAt        int64          // the earliest due of the spans, between rounds
	timestamps    timestampRange // of the messages that were indexed since CheckDates last found fault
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
		if a, ok := AddressOf(&r.Record); ok && !s.wasTaken(r.Offset, a.Due) && !s.Cancellations.cancelled[r.Offset] {
			if len(s.spans) == s.limits.Spans {
				s.coarsen()
			}
			s.spans = append(s.spans, span{r.Offset, r.Offset + 1, a.Due, 1})
			s.wakeAt = min(s.wakeAt, a.Due)
			s.timestamps.add(r.Timestamp)
		}
	}
	s.indexedTo = page.To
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

// WakeAt returns the earliest time at which BeginRound can start a round.
func (s *Schedule) WakeAt(now int64) int64 {
	if s.mustRedate {
		return now
	}
	if now < s.Done.Time-clockSlack {
		return s.wakeAt
	}
	return max(s.wakeAt, s.Done.Time)
}

// BeginRound starts a round if a message is due, or resumes the one that the last leader has left.
func (s *Schedule) BeginRound(now int64) bool {
	if now < s.WakeAt(now) {
		return false
	}
	s.spanIndex = 0
	s.cursor = 0
	s.movesAll = false
	switch {
	case s.At > 0: // the previous leader's round continues
	case now < s.Done.Time || s.mustRedate: // the due times mean nothing by this clock
		s.Round, s.movesAll = s.Done, true
	default:
		waiting := int64(0)
		for _, t := range s.spans {
			waiting += t.count
		}
		// If most of the log is delivered, appending the waiting messages again lets its start be deleted.
		s.Round = Cut{s.indexedTo, now}
		s.movesAll = s.indexedTo-s.spans[0].first > 2*waiting+s.limits.Slack
	}
	s.mustRedate = s.mustRedate && !s.movesAll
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
	s.spans = slices.DeleteFunc(s.spans, func(t span) bool { return t.count == 0 })
	s.Progress = Progress{Floor: s.indexedTo, Done: s.Round}
	s.wakeAt = share.Never
	for _, t := range s.spans {
		s.Floor, s.wakeAt = min(s.Floor, t.first), min(s.wakeAt, t.due)
	}
	s.mustRedate = s.mustRedate && len(s.spans) > 0
	if s.Floor >= s.Done.End {
		s.Done = Cut{}
	}
	return 0, false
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

// Read processes the page that NextReadOffset has asked for, and appends the departing messages to out.
func (s *Schedule) Read(out []Leaving, page *share.Page) []Leaving {
	t := &s.spans[s.spanIndex]
	records := page.Since(s.cursor)
	for i := 0; i < len(records) && records[i].Offset < t.end; i++ {
		r := &records[i]
		a, ok := AddressOf(&r.Record)
		switch isDue := s.Round.includes(r.Offset, a.Due); {
		case !ok || s.wasTaken(r.Offset, a.Due) || s.Cancellations.cancelled[r.Offset]:
		case isDue || s.movesAll:
			isDue = isDue && !clockSkippedSpan(&r.Record, a.Due, s.Round.Time)
			out = append(out, Leaving{r, a, isDue, batch.SizeOf(nil, nil, s.Cancellations.Headers(r.Offset, a.Topic)) - batch.SizeOf(nil, nil, nil)})
		default:
			s.remainder.add(span{r.Offset, r.Offset + 1, a.Due, 1})
		}
	}

	s.cursor = min(page.To, t.end)
	s.At = max(s.At, s.cursor)
	if s.movesAll {
		s.Floor = s.cursor
	}
	if s.cursor == t.end {
		*t, s.remainder = s.remainder, span{}
		s.spanIndex++
	}
	return out
}
