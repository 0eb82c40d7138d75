package sharepartition

import (
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A queue with a duplicate window skips a record if an earlier one with the same id was sent within that time of it.
// Only a copy that is not skipped opens a window. Suppose that the window is 10 minutes, and one id is sent at minutes
// 0, 8 and 16: the second copy is skipped, and the third is delivered.
//
// The partition's leader adds each id as it reads the log (addAndCheck), and drops ids when no record can repeat them
// any more (ForgetIDs). The ids are not saved, only the offset of the oldest: a new leader rereads them from there.

const (
	// dedupEntriesMax bounds a group's remembered ids per partition; beyond it the oldest are dropped early.
	dedupEntriesMax = 250_000
	// copiesMax bounds the copies of one id with which a delayed message is compared.
	copiesMax = 1000
)

// dedupWindow holds the ids of recent records. Entries refer to one another by consecutive numbers, which stay valid
// when the front of the list is dropped.
type dedupWindow struct {
	list        []dedupEntry       // by offset
	firstNumber int64              // the number of list[0]
	newest      map[[16]byte]int64 // by the hash of an id, the number of its last entry that opens a window
	// longest has the entries of list whose windows are longer than those of all later ones. Senders choose their own
	// windows, so the settings do not tell for how long an id is needed.
	longest []askedWindow
	// horizon keeps the arguments of a call of ForgetIDs until the group has read up to end. end is 0 if none waits.
	horizon struct{ end, sent int64 }
}

// dedupEntry is one record's id, hashed.
type dedupEntry struct {
	id     [16]byte
	offset int64
	// sent is when the record first reached a broker, and appended when it entered this log, in milliseconds of the
	// wall clock. They differ for a delayed message, so the list is not in the order of sent.
	sent, appended int64
	previous       int64 // the number of the last entry with this id that opens a window, or -1
	// lastDuplicate is 0 unless a duplicate has fallen into the entry's window. If the entries 7 and 9 repeat entry 5,
	// then entry 5 has 9 here.
	lastDuplicate int64
	// clockSetBack is 0 unless the wall clock has jumped; see the end of this file.
	clockSetBack int64
	key          uint32 // the low bits of keyOf
	isDuplicate  bool
	isRedriven   bool // the id is that of a dead letter, which no delayed message has
}

// sharesWindow reports whether the entry is a duplicate, or the first copy of one.
func (e *dedupEntry) sharesWindow() bool { return e.isDuplicate || e.lastDuplicate != 0 }

// addAndCheck adds a record's id, and reports whether the record is a duplicate: an earlier one with that id, which is
// no duplicate itself, was sent less than the duplicate window before or after it.
func (s *dedupWindow) addAndCheck(date share.Date, r *share.Record, headers share.QueueHeaders, g share.Guarantees) (duplicate bool) {
	if len(s.list) >= dedupEntriesMax {
		s.drop(1)
	}
	s.noteWindow(askedWindow{r.Offset, g.DuplicateWindow})
	number := s.firstNumber + int64(len(s.list))
	e := dedupEntry{id: share.IDSum(headers.ID), offset: r.Offset, sent: headers.SentAt(&r.Record), appended: headers.AppendedAt(&r.Record), previous: -1}
	e.correct(date)                                     // changes nothing unless a clock was slow
	e.clockSetBack = setBackSince(e.appended, date.Now) // an append in the future shows that the clock was set back

	if at, seen := s.newest[e.id]; seen {
		e.previous = at
	}
	original := s.earlierCopy(&e, g.DuplicateWindow)
	duplicate = original != nil
	e.key = uint32(keyOf(r))
	e.isDuplicate = duplicate
	e.isRedriven = headers.OnlyForGroup != nil
	if duplicate {
		original.lastDuplicate = number
	}

	if s.newest == nil {
		s.newest = map[[16]byte]int64{}
	}
	if !e.isDuplicate {
		s.newest[e.id] = number
	}
	s.list = append(s.list, e)
	return duplicate
}

// earlierCopy returns the newest entry with the id of e that was sent less than window before or after e, or nil.
func (s *dedupWindow) earlierCopy(e *dedupEntry, window int64) *dedupEntry {
	number := e.previous
	for compared := 0; number >= s.firstNumber && compared < copiesMax; compared++ {
		other := &s.list[number-s.firstNumber]
		// This copy and all earlier ones were sent by the time of its append, so none matches if that lies before the
		// window. Either time may be a producer's timestamp, and so be off by SkewMax.
		if other.appended+2*share.SkewMax <= e.sent-window {
			return nil
		}
		if other.gapTo(e) < window {
			return other
		}
		number = other.previous
	}
	return nil
}

// askedWindow is the duplicate window of the record at an offset.
type askedWindow struct{ offset, millis int64 }

// noteWindow adds the window of the newest entry to longest.
func (s *dedupWindow) noteWindow(w askedWindow) {
	n := len(s.longest)
	for n > 0 && s.longest[n-1].millis <= w.millis {
		n--
	}
	s.longest = append(s.longest[:n], w)
}

// LongestWindow returns the longest window of a receiver or of a remembered record.
func (p *Partition) longestWindow() int64 {
	if len(p.recentIDs.longest) == 0 {
		return p.settings.LongestWindow()
	}
	return max(p.settings.LongestWindow(), p.recentIDs.longest[0].millis)
}

// ForgetIDsAt returns when the window of the oldest id ends, or Never. It returns 0 while ids are still to be reread.
// Receivers and senders may have windows of their own, so the longest counts.
func (p *Partition) ForgetIDsAt() int64 {
	switch {
	case p.rereadsIDs():
		return 0
	case len(p.recentIDs.list) == 0:
		return share.Never
	}
	return p.recentIDs.list[0].sentByPresentClock() + p.longestWindow()
}

// ForgetIDs drops the ids that no record can repeat any more. The arguments are a horizon: the caller knows that no
// record from the offset end on was sent before the time sent, not even a delayed message that still waits.
//
// With end 500, sent 12:00 and a window of 10 minutes, the ids up to 11:50 go once the group has read up to offset 500.
func (p *Partition) ForgetIDs(end, sent int64) {
	s := &p.recentIDs
	// A backlog is the records of a busy key that wait only in the log. The next leader needs the ids to find the
	// duplicates among them.
	if len(p.backlogs.byKey) > 0 {
		return
	}

	// A new horizon replaces a waiting one only if the group has reached it already. A lagging group would never reach
	// an end that kept moving.
	noneWaits := s.horizon.end == 0
	if noneWaits || end <= p.firstUnread {
		s.horizon.end = end
		s.horizon.sent = sent
	}
	if s.horizon.end <= p.firstUnread && p.idsReadTo == p.firstUnread { // reached, and no id is left to reread
		dropped := s.forget(s.horizon.sent - p.longestWindow())
		p.needsSave = p.needsSave || dropped > 0
		s.horizon.end = 0
	}
}

// forget drops entries from the front of the list, and stops at the first window that was opened after the time upTo.
//
// It keeps the first copy of a window until that copy's lastDuplicate can go too. A leader that reread only the
// duplicate would take it for a first copy.
func (s *dedupWindow) forget(upTo int64) (dropped int) {
	lastDependent := int64(0) // the highest lastDuplicate so far
	for i := range s.list {
		e := &s.list[i]
		windowIsOpen := !e.isDuplicate && e.sentByPresentClock() > upTo
		if windowIsOpen {
			break
		}
		lastDependent = max(lastDependent, e.lastDuplicate)
		if mayCutAfter := lastDependent <= s.firstNumber+int64(i); mayCutAfter {
			dropped = i + 1
		}
	}
	s.drop(dropped)
	return dropped
}

// oldest returns the offset of the first entry, or fallback if the window is empty.
func (s *dedupWindow) oldest(fallback int64) int64 {
	if len(s.list) == 0 {
		return fallback
	}
	return s.list[0].offset
}

func (s *dedupWindow) drop(n int) {
	for i := range s.list[:n] {
		if id := s.list[i].id; s.newest[id] == s.firstNumber+int64(i) {
			delete(s.newest, id)
		}
	}
	s.list = s.list[n:]
	s.firstNumber += int64(n)
	if len(s.list) == 0 {
		s.list = nil
		s.newest = nil
	}
	for len(s.longest) > 0 && (len(s.list) == 0 || s.longest[0].offset < s.list[0].offset) {
		s.longest = s.longest[1:]
	}
}

// The rest of this file keeps the entries' times comparable when the wall clock jumps. Say a record is sent at 10:00,
// the clock is set back by an hour, and a copy follows a minute later, at 9:01. The first entry's clockSetBack is then
// an hour: by the present clock it was sent at 9:00, and the gap is one minute. Jumps forward reduce clockSetBack, and
// a negative sum is ignored.

// sentByPresentClock returns the time of sending, as if the clock had not been set back since.
func (e *dedupEntry) sentByPresentClock() int64 { return e.sent - max(e.clockSetBack, 0) }

// gapTo returns the time between the sending of this entry's record and that of a record which was just read.
func (e *dedupEntry) gapTo(next *dedupEntry) int64 {
	sent := e.sentByPresentClock()
	if next.clockSetBack > 0 { // both were dated before the clock was set back
		sent = e.sent
	}
	return max(sent-next.sent, next.sent-sent)
}

// step adjusts the entries after the wall clock has jumped by some milliseconds, which are negative for a jump back.
func (s *dedupWindow) step(by int64, date share.Date) {
	for i := range s.list {
		s.list[i].clockSetBack -= by
		s.list[i].correct(date)
	}
}

// correct moves the entry's times forward if they come from a clock that proved slow. date has the present time, and
// the history of such clocks.
func (e *dedupEntry) correct(date share.Date) {
	if sent := date.Correct(e.sent); sent != e.sent {
		e.sent = sent
		e.clockSetBack = setBackSince(sent, date.Now) // the old value belonged to the uncorrected time
	}
	e.appended = date.Correct(e.appended)
}
