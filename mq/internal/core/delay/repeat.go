package delay

import (
	"encoding/hex"
	"fmt"
	"hash/crc32"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A stored schedule is a named message with HeaderRepeat, and HeaderAt is its next tick. It never reaches its topic.
// When it is due, the leader appends two records to this log, in one batch:
//
//   - the "tick": a message without a name, which is due at once, and is delivered like any other;
//   - a copy of the schedule, which waits for the following tick.
//
// Both keep Entry.First, so one Cancellation by that offset finds the schedule wherever it is. Three rules give each
// tick to one version of a name:
//
//   - A version can be replaced until its tick's millisecond begins. The next version's ticks follow its timestamp.
//   - A version that is replaced later still sends its tick, even if it is moved first. The copy that waits for the
//     following tick lands behind the replacement, and loses. The log keeps the replacement until then.
//   - A replacement may be unreplicated while the leader sends the old version's tick. So Names remembers each name's
//     last tick, and no version sends that one again.
//
// The leader decides whether a schedule ticks before it saves the Plan. A repeated batch must have as many records as
// the first attempt, whatever the next leader's clock and time zones say.

// The headers of a schedule, besides those of a named message.
const (
	// HeaderRepeat has the text of a calendar.Spec.
	HeaderRepeat = HeaderPrefix + "repeat"
	// HeaderRepeatWait takes the place of HeaderWait while a schedule is sent. A broker that would deliver the schedule
	// once refuses such a record, since it finds no wait. Both names have the same length.
	HeaderRepeatWait = HeaderPrefix + "ev"
	// HeaderTopicID has the id of the topic with which a schedule ends, as TopicIDDigits hexadecimal digits.
	HeaderTopicID = HeaderTopic + ".id"
	// HeaderLast has Position.Last. Clients may not set it.
	HeaderLast = HeaderPrefix + "last"
	// HeaderTicked marks a tick that the leader has made. Unlike a client's delayed copy of it, no ending ends it.
	HeaderTicked = HeaderPrefix + "ticked"
)

// TopicIDDigits is the width of HeaderTopicID.
const TopicIDDigits = 32

// RepeatBytesMax bounds a schedule, so that a batch can hold it together with its tick.
const RepeatBytesMax = MessageBytesMax - 2*tickGrowthMax

const (
	// ticking is the NotBefore of a batch of schedules that tick.
	ticking = 1
	// tickGrowthMax is the most bytes that a tick or a copy has more than its schedule.
	tickGrowthMax = 256
	// setBackMax is how far the clock may be set back, in milliseconds, and a schedule still waits for its tick. After
	// a longer step, the former date counts as a mistake.
	setBackMax = 3 * 3_600_000
	// zoneShiftMax is by how much two machines' rules for a time zone are taken to differ, in milliseconds.
	zoneShiftMax = 2 * 3_600_000
	// computeAgainWait is how long a schedule waits whose next tick cannot be computed, in milliseconds.
	computeAgainWait = 60_000
)

// Calendar computes the ticks of a schedule, in milliseconds since the epoch.
type Calendar interface {
	// After returns the first tick after a time, or 0 if that cannot be computed.
	After(time int64) int64
	// Latest returns the last tick up to a time, given an earlier tick.
	Latest(tick, time int64) int64
}

// RepeatOf returns the HeaderRepeat of a schedule, and nil for any other record.
func RepeatOf(r *batch.Record) []byte {
	text := r.Headers.Last(HeaderRepeat)
	if text == nil || share.ReplacingID(r) == nil {
		return nil
	}
	return text
}

// NextTick returns the next tick of a schedule, or 0 if it has yet to be computed.
func NextTick(r *batch.Record) int64 { return max(parseNumber(r.Headers.Last(HeaderAt), millisMax), 0) }

// TopicIDOf returns the HeaderTopicID of a schedule.
func TopicIDOf(r *batch.Record) []byte { return r.Headers.Last(HeaderTopicID) }

// BelongsTo reports whether a schedule was sent to the topic with an id, and not to an earlier one of the same name.
func BelongsTo(r *batch.Record, topicID [16]byte) bool {
	return string(TopicIDOf(r)) == hex.EncodeToString(topicID[:])
}

// ClaimsRepeat reports whether a client's record is meant as a schedule. It must then pass AcceptRepeat.
func ClaimsRepeat(r *batch.Record) bool {
	return r.Headers.Last(HeaderRepeat) != nil || r.Headers.Last(HeaderRepeatWait) != nil
}

// AcceptRepeat gives a client's schedule its HeaderWait and its first tick, in place. SetWait and SetTopicID complete
// it.
func AcceptRepeat(r *batch.Record, firstTick int64) error {
	renameHeader(r, HeaderRepeatWait, HeaderWait)
	for _, reserved := range []string{HeaderLast, HeaderDue} {
		if r.Headers.Last(reserved) != nil {
			return fmt.Errorf("a schedule cannot have the header %s", reserved)
		}
	}
	at := r.Headers.Last(HeaderAt)
	if len(at) != WaitDigits || len(r.Headers.Last(HeaderWait)) != WaitDigits || len(r.Headers.Last(HeaderTopicID)) != TopicIDDigits {
		return fmt.Errorf("a schedule needs the headers %s and %s with %d digits, and %s with %d",
			HeaderRepeatWait, HeaderAt, WaitDigits, HeaderTopicID, TopicIDDigits)
	}
	copy(at, WaitText(firstTick))
	return nil
}

// SetTopicID overwrites the HeaderTopicID of a record that has passed AcceptRepeat.
func SetTopicID(r *batch.Record, topicID [16]byte) {
	hex.Encode(r.Headers.Last(HeaderTopicID), topicID[:])
}

// Ticks reports whether a batch has a tick and a copy for each of its offsets.
func (p *PendingBatch) Ticks() bool { return p.NotBefore == ticking }

// Position says how far a schedule has come in its calendar.
type Position struct {
	// Last is the time up to which the name's ticks are sent or skipped, or 0.
	Last int64
	// Next is the tick to send, or 0 if the calendar has failed.
	Next int64
}

// PositionOf returns the position of a schedule at the time now.
func (n *Names) PositionOf(r *batch.Record, calendar Calendar, now int64) Position {
	_, a, _ := EntryOf(r)
	key, _ := nameOf(r, a)
	last := n.lastTicks[key]
	p := Position{Last: last.at, Next: NextTick(r)}

	switch _, moved := FirstOf(r); {
	case r.Timestamp-now > setBackMax:
		p.resumeAfter(now, calendar)
	case !moved && p.Next <= r.Timestamp: // the tick has come between its computation and the append
		p.resumeAfter(r.Timestamp, calendar)
	}
	wasSent := p.Next <= p.Last && p.Last-now <= setBackMax
	if p.Next == 0 || wasSent {
		p.resumeAfter(p.Last, calendar)
	}

	// An unchanged schedule that is sent again under other rules for its zone may find its last tick ahead once more.
	followsLast := p.Last < p.Next && p.Next <= p.Last+zoneShiftMax && p.Next < last.next
	if followsLast && last.text == crc32.ChecksumIEEE(RepeatOf(r)) && calendar.After(last.next-1) != last.next {
		p.Next = last.next
	}
	if last.isSkippedBy(r) {
		p.Next = last.next
	}
	p.followOwnRules(calendar)
	return p
}

// followOwnRules postpones a tick that other rules for the zone have put shortly before this calendar's, which would
// otherwise follow it. If the calendar also has a tick shortly before, Next may stand for that one, and so stays: a
// repeat is better than a loss.
func (p *Position) followOwnRules(calendar Calendar) {
	if p.Next == 0 {
		return
	}
	if own := calendar.After(p.Next - zoneShiftMax - 1); own <= p.Next+zoneShiftMax {
		p.Next = max(p.Next, own)
	}
}

func (p *Position) resumeAfter(time int64, calendar Calendar) {
	p.Next = calendar.After(time)
	if p.Next == 0 { // the next attempt starts from here
		p.Last = time
	}
}

// Tick returns the position after a tick, which is its Last. Of several ticks that are due, that is the latest.
func (p Position) Tick(calendar Calendar, now int64) Position {
	if p.Next == 0 { // an earlier leader could compute the tick, and has planned it
		return Position{Last: max(p.Last+1, now-1)}
	}
	tick := calendar.Latest(p.Next, now-1)
	return Position{Last: tick, Next: calendar.After(tick)}
}

// Wait returns the HeaderWait of a schedule's copy.
func (p Position) Wait(now int64) int64 {
	if p.Next == 0 {
		return computeAgainWait
	}
	return max(p.Next-now, 0)
}

// Decide settles whether a schedule that a round has found due ticks, or is only moved. One version of a name may
// tick in a round, so the caller passes the newest first.
func (n *Names) Decide(l *Leaving, calendar Calendar, now int64) {
	if !l.IsDue || l.Undecided {
		return
	}
	l.IsDue = false
	key, _ := nameOf(&l.Record.Record, l.Address)
	next := n.PositionOf(&l.Record.Record, calendar, now).Next
	if next == 0 || next >= now || n.ticking[key] {
		return
	}

	if n.ticking == nil {
		n.ticking = map[name]bool{}
	}
	n.ticking[key] = true
	l.ticks = true
	l.AddedBytes += len(l.Raw) + 2*tickGrowthMax
}

// sparesTickOf reports whether the copy of an earlier version is a schedule that has yet to send its last tick.
func (v *version) sparesTickOf(r *batch.Record) bool {
	tick := NextTick(r)
	latest := min(v.sparesTo, r.Timestamp+backdatingMax) // sparesTo lies in the future if the clock was set back
	return RepeatOf(r) != nil && tick != 0 && tick <= latest
}

// overtakenSchedule is the copy of a schedule that lies behind a later version of its name.
type overtakenSchedule struct {
	Entry
	by int64 // the offset of that version
}

// NeededFrom returns the lowest offset of a version that has overtaken a waiting schedule, or share.Never. The log must
// keep that version even if it has left, or the schedule would count as the latest, and tick for ever.
func (n *Names) NeededFrom() int64 {
	from := int64(share.Never)
	for _, o := range n.overtaken {
		from = min(from, o.by)
	}
	return from
}

// IsTick reports whether a record has HeaderTicked.
func IsTick(r *batch.Record) bool { return r.Headers.Last(HeaderTicked) != nil }

// TickRef is a bit in the offset by which administrators name a tick. They would otherwise name its schedule too.
const TickRef = 1 << 61

// RefOf returns the offset by which administrators name a message, given its Entry.First.
func RefOf(r *batch.Record, first int64) int64 {
	if IsTick(r) {
		return first | TickRef
	}
	return first
}

// IsOutdatedTick reports whether a message is a tick that has not reached its topic by the time of its name's next one.
// The caller drops it, or an outage of that topic would make the ticks pile up in this log. Decide comes first.
func (n *Names) IsOutdatedTick(l *Leaving) bool {
	r := &l.Record.Record
	if len(n.lastTicks) == 0 || !IsTick(r) {
		return false
	}
	tick := parseNumber(r.Headers.Last(share.HeaderTick), millisMax)
	key := nameOfID(l.ID(), l.Address)
	return n.ticking[key] || tick < n.lastTicks[key].at
}

// lastTick is the Position in a name's latest copy that has a HeaderLast, or else in its first schedule.
type lastTick struct {
	at, next int64
	text     uint32 // the checksum of that copy's HeaderRepeat
}

// isSkippedBy reports whether r is the same schedule, sent again shortly before the planned tick, to a leader by whose
// rules for the zone that tick has passed.
func (l lastTick) isSkippedBy(r *batch.Record) bool {
	isImminent := r.Timestamp < l.next && l.next <= r.Timestamp+zoneShiftMax
	return isImminent && l.next+zoneShiftMax < NextTick(r) && l.text == crc32.ChecksumIEEE(RepeatOf(r))
}

// noteLastTick takes the next message of a name.
func (n *Names) noteLastTick(key name, r *batch.Record) {
	if RepeatOf(r) == nil {
		return
	}
	text := r.Headers.Last(HeaderLast)
	if last, known := n.lastTicks[key]; known && text == nil {
		n.mustMove = n.mustMove || last.isSkippedBy(r)
		return
	}
	if n.lastTicks == nil {
		n.lastTicks = map[name]lastTick{}
	}
	n.lastTicks[key] = lastTick{max(parseNumber(text, millisMax), 0), NextTick(r), crc32.ChecksumIEEE(RepeatOf(r))}
}
