package share

import (
	"crypto/sha256"
)

// A queue with a duplicate window skips a record if an earlier one with the same id was sent within that time of it.
// Suppose that the window is 10 minutes, and one id is sent at minutes 0, 8 and 16:
//
//	                0          8        16
//	sliding window  delivered  skipped  skipped     every copy opens a window
//	fixed window    delivered  skipped  delivered   only a copy that is no duplicate opens one
//
// The partition's leader adds each id as it reads the log (addAndCheck), and drops ids when no record can repeat them
// any more (ForgetIDs). The ids are not saved. A new leader rereads them from the log: Partition.idsReadTo is how far
// it has come, and it has finished at Partition.firstUnread, the first offset that the group has not read.
//
// A record has two times: sent is when it first reached a broker, and appended is when it entered this log. They differ
// for a delayed message. Each may be a producer's timestamp, and so be off by up to SkewMax.
//
// Both are wall-clock times, which need two corrections. A time from a clock that proved slow is moved forward
// (correct, by Date, the current reading of the clock). And if the clock is set back by an hour, a copy sent a second
// later seems an hour away from the first; dedupEntry.clockSetBack takes that hour out.

const (
	// dedupEntriesMax bounds a group's remembered ids per partition; beyond it the oldest are dropped early.
	dedupEntriesMax = 250_000
	// copiesMax bounds the copies of one id with which a delayed message is compared.
	copiesMax = 1000
)

// dedupWindow holds the ids of recent records. It is a function of the log, so only an offset is saved and the next
// leader rereads it. Delayed messages make the order of the log differ from the order of sending.
type dedupWindow struct {
	list        []dedupEntry       // by offset
	firstNumber int64              // the number of list[0]; entries are numbered consecutively
	newest      map[[16]byte]int64 // by the hash of an id, the number of its last entry that opens a window
	// horizon is what ForgetIDs was told and could not apply yet: no record from the offset end on was sent before the
	// time sent. end is 0 if there is no horizon.
	horizon struct{ end, sent int64 }
}

// dedupEntry is one record's id, hashed, with its times in milliseconds.
type dedupEntry struct {
	id                     [16]byte
	offset, sent, appended int64
	previous               int64 // the number of the last entry with this id that opens a window, or -1
	// lastDuplicate is the number of the last duplicate that fell into this entry's fixed window, or 0 if none did. In
	// such a duplicate it is opensNoWindow. Both entries must be dropped together: a leader that reread the duplicate
	// without this entry would take it for the first copy.
	lastDuplicate int64
	// clockSetBack is how far the clock was set back since it dated the record, as far as that is known.
	clockSetBack int64
}

// opensNoWindow is the lastDuplicate of an entry that is itself a duplicate within a fixed window.
const opensNoWindow = -1

// sharesFixedWindow reports whether the entry is a duplicate within a fixed window, or the first copy of such a one.
func (e *dedupEntry) sharesFixedWindow() bool { return e.lastDuplicate != 0 }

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

// step adjusts the entries after the wall clock has jumped by some milliseconds.
func (s *dedupWindow) step(by int64, date Date) {
	for i := range s.list {
		s.list[i].clockSetBack -= by
		s.list[i].correct(date)
	}
}

// correct converts the entry's times to the present clock, if they come from a clock that is known to have been slow.
func (e *dedupEntry) correct(date Date) {
	if sent := date.Correct(e.sent); sent != e.sent {
		e.sent = sent
		e.clockSetBack = setBackSince(sent, date.Now)
	}
	e.appended = date.Correct(e.appended)
}

// oldest returns the offset of the first entry, or fallback if the window is empty.
func (s *dedupWindow) oldest(fallback int64) int64 {
	if len(s.list) == 0 {
		return fallback
	}
	return s.list[0].offset
}

// drop removes the first n entries.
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
}

// forget drops entries from the front of the list, and stops at the first window that was opened after the time upTo.
// It never cuts the list between an entry and that entry's lastDuplicate, and so may drop fewer.
func (s *dedupWindow) forget(upTo int64) (dropped int) {
	lastDependent := int64(0) // the highest lastDuplicate so far
	for i := range s.list {
		e := &s.list[i]
		windowIsOpen := e.lastDuplicate != opensNoWindow && e.sentByPresentClock() > upTo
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

// addAndCheck adds a record's id, and reports whether an earlier record with that id was sent less than the duplicate
// window before or after it.
func (s *dedupWindow) addAndCheck(date Date, r *Record, headers queueHeaders, g Guarantees) (duplicate bool) {
	if len(s.list) >= dedupEntriesMax {
		s.drop(1)
	}
	sum := sha256.Sum256(headers.id)
	number := s.firstNumber + int64(len(s.list))
	e := dedupEntry{id: [16]byte(sum[:]), offset: r.Offset, sent: headers.sentAt(&r.Record), appended: headers.appendedAt(&r.Record), previous: -1}
	e.correct(date)
	e.clockSetBack = setBackSince(e.appended, date.Now)

	if at, seen := s.newest[e.id]; seen {
		e.previous = at
	}
	original := s.earlierCopy(&e, g.DuplicateWindow)
	duplicate = original != nil
	if duplicate && g.FixedWindow {
		original.lastDuplicate = number
		e.lastDuplicate = opensNoWindow
	}

	if s.newest == nil {
		s.newest = map[[16]byte]int64{}
	}
	if e.lastDuplicate != opensNoWindow {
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
		if other.appended+2*SkewMax <= e.sent-window { // this copy is too old, and the remaining ones are older
			return nil
		}
		if other.gapTo(e) < window {
			return other
		}
		number = other.previous
	}
	return nil
}

// ForgetIDsAt returns when the window of the oldest id ends, or Never. It returns 0 while ids are still to be reread.
func (p *Partition) ForgetIDsAt() int64 {
	switch {
	case p.rereadsIDs():
		return 0
	case len(p.recentIDs.list) == 0:
		return Never
	}
	return p.recentIDs.list[0].sentByPresentClock() + p.settings.longestWindow()
}

// ForgetIDs drops the ids that no record can repeat any more. The caller knows that no record from the offset end on
// was sent before the time sent. A delayed message that still waits was sent in the past, so the ids from around its
// send time must stay.
func (p *Partition) ForgetIDs(end, sent int64) {
	s := &p.recentIDs
	// A backlog is the records of a busy key that wait only in the log. The next leader needs the ids to find the
	// duplicates among them.
	if len(p.backlogs.byKey) > 0 {
		return
	}

	// A horizon applies once the group has read up to its end. A lagging group keeps its old horizon until then,
	// because it would never reach an end that kept moving.
	if s.horizon.end == 0 || end <= p.firstUnread {
		s.horizon.end = end
		s.horizon.sent = sent
	}
	if s.horizon.end <= p.firstUnread && p.idsReadTo == p.firstUnread {
		dropped := s.forget(s.horizon.sent - p.settings.longestWindow())
		p.needsSave = p.needsSave || dropped > 0
		s.horizon.end = 0
	}
}
