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
//  2. Begin starts a round, which takes the messages that are due by now.
//  3. Wants and Read visit the due spans page by page, and advance Progress.
//  4. The last call of Wants drops the empty spans, and ends the round.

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
	indexed       int64
	wakeAt        int64 // the earliest due of the spans, between rounds
	newest        int64 // the latest timestamp since the last Check
	redate        bool  // see Redate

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
	return &Schedule{Progress: p, limits: limits, indexed: p.Floor, wakeAt: share.Never}
}

// Indexed is the offset that the next page for Index begins at.
func (s *Schedule) Indexed() int64 { return s.indexed }

// Index takes note of new messages, between rounds.
func (s *Schedule) Index(page *share.Page) {
	for i := range page.Records {
		r := &page.Records[i]
		if a, ok := AddressOf(&r.Record); ok && !s.hasLeft(r.Offset, a.Due) && !s.Cancellations.cancelled[r.Offset] {
			if len(s.spans) == s.limits.Spans {
				s.coarsen()
			}
			s.spans = append(s.spans, span{r.Offset, r.Offset + 1, a.Due, 1})
			s.wakeAt = min(s.wakeAt, a.Due)
			s.newest = max(s.newest, r.Timestamp)
		}
	}
	s.indexed = page.To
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

// WakeAt returns the earliest time at which Begin can start a round.
func (s *Schedule) WakeAt(now int64) int64 {
	if s.redate {
		return now
	}
	if now < s.Done.Time-clockSlack {
		return s.wakeAt
	}
	return max(s.wakeAt, s.Done.Time)
}

// Begin starts a round if a message is due, or resumes the one that the last leader has left.
func (s *Schedule) Begin(now int64) bool {
	if now < s.WakeAt(now) {
		return false
	}
	s.spanIndex = 0
	s.cursor = 0
	s.movesAll = false
	switch {
	case s.At > 0: // the previous leader's round continues
	case now < s.Done.Time: // the clock was set back
		s.Round, s.movesAll = s.Done, true
	default:
		waiting := int64(0)
		for _, t := range s.spans {
			waiting += t.count
		}
		s.Round = Cut{s.indexed, now}
		s.movesAll = s.redate || s.indexed-s.spans[0].first > 2*waiting+s.limits.Slack
	}
	s.redate = s.redate && !s.movesAll
	return true
}

// Wants returns the offset that the round's next page has to cover, or ends the round.
func (s *Schedule) Wants() (int64, bool) {
	for ; s.spanIndex < len(s.spans); s.spanIndex++ {
		if t := s.spans[s.spanIndex]; s.movesAll || s.Round.has(t.first, t.due) {
			s.cursor = max(s.cursor, t.first)
			return s.cursor, true
		}
	}
	s.spans = slices.DeleteFunc(s.spans, func(t span) bool { return t.count == 0 })
	s.Progress = Progress{Floor: s.indexed, Done: s.Round}
	s.wakeAt = share.Never
	for _, t := range s.spans {
		s.Floor, s.wakeAt = min(s.Floor, t.first), min(s.wakeAt, t.due)
	}
	s.redate = s.redate && len(s.spans) > 0
	if s.Floor >= s.Done.End {
		s.Done = Cut{}
	}
	return 0, false
}

// Leaving is a message that counts as having left, for the Outbox. It goes to its topic if IsDue is set, else into this
// log again.
type Leaving struct {
	*share.Record
	Address
	IsDue bool
	// Gain is the size of the headers that cancellations add.
	Gain int
}

// Read processes the page that Wants has asked for, and appends the departing messages to out.
func (s *Schedule) Read(out []Leaving, page *share.Page) []Leaving {
	t := &s.spans[s.spanIndex]
	records := page.Since(s.cursor)
	for i := 0; i < len(records) && records[i].Offset < t.end; i++ {
		r := &records[i]
		a, ok := AddressOf(&r.Record)
		switch isDue := s.Round.has(r.Offset, a.Due); {
		case !ok || s.hasLeft(r.Offset, a.Due) || s.Cancellations.cancelled[r.Offset]:
		case isDue || s.movesAll:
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
