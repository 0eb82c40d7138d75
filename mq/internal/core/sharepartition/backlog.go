package sharepartition

import (
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// A Partition keeps an entry in memory for each unfinished record, up to Settings.PendingLimit. An ordered group
// delivers the records of a key one at a time, so the key's entries form a chain, linked by nextOfKey and ending at
// Partition.lastOfKey. All but the first are "blocked".
//
// A million records of key A would use up all entries, and a record of key B behind them would wait although it could
// run. So once backlogThreshold entries are in use, further records of A get none. They stay only in the log, as A's
// backlog:
//
//	offset  10      11       12       13    14
//	key     A       A        A        B     A
//	state   locked  blocked  backlog  free  backlog
//
//  1. addToBacklog starts A's backlog at offset 12, and extends it to the range [12, 15).
//  2. Record 10 is finished, so 11 is A's only entry. enterPhase marks it "starved", and its backlog "starving".
//  3. The caller reads a page, a range of records, from offset 12 (starvedAt). refillBacklogs gives entries to
//     12 and 14, and removes the empty backlog.
//  4. Only now may record 11 be delivered (detachBacklog).
//
// Record 11 waits because of how a backlog is saved: as the flag Run.HasBacklog on the key's last entry, which means
// that all later records of the key are unfinished. That entry must stay until another has the flag, or the backlog is
// empty.

// backlog stands for the unfinished records of one key that have no entries.
type backlog struct {
	from, to int64 // the records lie in this range of offsets, which is not empty
	entries  int   // the unfinished entries that refills have given the key, roughly; compared with the quota
	starving bool  // set in step 2, and cleared in step 3
	stopped  bool  // only within refillBacklogs: the key has enough entries, and takes no more from this page
}

// backlogs has a Partition's backlogs.
type backlogs struct {
	byKey         map[uint64]*backlog
	starvingCount int
	from          int64   // no backlog begins earlier
	records       int64   // how many they hold; settings that change make it an estimate
	duplicates    []int64 // the offsets within backlogs whose messages were sent twice, ascending
	// orderedFrom lies after the last record that has a key but may have bypassed the key's chain, as when order was
	// switched off. Such a record may be finished already. So no earlier entry may get Run.HasBacklog, which would
	// declare it unfinished.
	orderedFrom int64
}

// backlogAfter returns the backlog that follows an entry, or nil.
func (p *Partition) backlogAfter(e *entry) *backlog {
	if len(p.backlogs.byKey) == 0 || e.nextOfKey != 0 || !e.isChained() { // a backlog follows only its key's last entry
		return nil
	}
	return p.backlogs.byKey[e.key]
}

// open gives a key the backlog [from, to), in place of any that it has.
func (s *backlogs) open(key uint64, from, to int64) {
	if len(s.byKey) == 0 {
		s.byKey = map[uint64]*backlog{}
		s.from = from
	}
	s.byKey[key] = &backlog{from: from, to: to}
	s.from = min(s.from, from)
}

func (s *backlogs) setStarving(b *backlog, on bool) {
	if on && !b.starving {
		s.starvingCount++
	} else if !on && b.starving {
		s.starvingCount--
	}
	b.starving = on
}

// backlogThreshold returns the number of entries from which busy keys get backlogs.
func backlogThreshold(s *share.Settings) int { return min(s.PendingLimit(), usualPendingMax) / 2 }

// tracked returns the number of entries, plus one in reserve for each backlog, so that refillBacklogs can always give a
// starving backlog an entry. goneCount is the finished entries that are still in the slice.
func (p *Partition) tracked() int { return len(p.entries) - p.goneCount + len(p.backlogs.byKey) }

// AtLimit reports whether the group has as many unfinished records as it can keep track of, and so reads no new ones.
func (p *Partition) AtLimit() bool { return p.tracked() >= p.settings.PendingLimit() }

// addToBacklog is step 1. It puts a new record into its key's backlog, and reports whether it has. key is keyOf(r),
// the hash of the record's key, or 0 if the record must not begin a backlog: it is not ordered, or has expired.
func (p *Partition) addToBacklog(r *share.Record, key uint64) bool {
	s := &p.backlogs
	// An existing backlog takes the record even if key is 0, so the hash is computed here. With an entry now,
	// the record could get a second one from refillBacklogs.
	if len(s.byKey) > 0 {
		if b := s.byKey[keyOf(r)]; b != nil {
			b.to = r.Offset + 1
			s.records++
			return true
		}
	}

	if key == 0 && p.bypassesChain(r) {
		s.orderedFrom = r.Offset + 1
	}
	if key == 0 || p.tracked() < backlogThreshold(p.settings) {
		return false
	}

	// Only a busy key gets a backlog: one whose last entry already waits behind another.
	last, ok := p.lastOfKey[key]
	if !ok || last < s.orderedFrom || p.entryAt(last).phase != blocked {
		return false
	}
	s.open(key, r.Offset, r.Offset+1)
	s.records++
	p.alsoToSave = append(p.alsoToSave, last) // the next save must include this entry, which now has Run.HasBacklog
	return true
}

// bypassesChain reports whether a record that is not ordered may follow entries in its key's chain.
func (p *Partition) bypassesChain(r *share.Record) bool {
	if p.provisional.Under != 0 { // rejudge may yet make a chain of earlier records
		return r.Key != nil
	}
	if len(p.lastOfKey) == 0 {
		return false
	}
	_, keyIsBusy := p.lastOfKey[keyOf(r)]
	return keyIsBusy
}

// starvedAt returns the offset from which the log has to be read again. At least one backlog must be starving.
func (s *backlogs) starvedAt() int64 {
	offset := int64(math.MaxInt64)
	for _, b := range s.byKey {
		if b.starving {
			offset = min(offset, b.from)
		}
	}
	return offset
}

// turnsQuota is how many entries a refill gives a key that takes turns, while the partition has room.
const turnsQuota = 256

// refillBacklogs is step 3. It gives entries to the records of a page that are next in their backlogs. It serves all
// keys whose backlogs begin in the page, so that busy keys share the reading.
func (p *Partition) refillBacklogs(page *share.Page) {
	s := &p.backlogs
	quota := backlogThreshold(p.settings) / 2 / len(s.byKey) // the keys share half the threshold equally
	// A refill reads a whole batch, which must serve many turns.
	if p.rotation != nil {
		quota = max(quota, min(turnsQuota, p.settings.PendingLimit()/4/len(s.byKey)))
	}
	var found []entry
	for i := range page.Records {
		r := &page.Records[i]
		key := keyOf(r)
		b := s.byKey[key]
		inBacklog := b != nil && b.from <= r.Offset && r.Offset < b.to
		if !inBacklog || !b.refillsFrom(page) {
			continue
		}
		if !p.settings.Takes(p.group, p.Topic, r) || s.isDuplicate(r.Offset) {
			continue // the group's filters exclude the record, or it is a duplicate
		}
		headers := share.QueueHeadersOf(r, p.Topic)
		if headers.Coalesce && p.skipIfCovered(r, headers) {
			s.records--
			continue
		}
		hasEnough := b.entries >= quota || p.tracked()+len(found) >= p.settings.PendingLimit()
		if hasEnough && !b.starving { // a starving backlog always gets one entry
			b.from = r.Offset
			b.stopped = true
			continue
		}

		// The entry's zero phase is blocked. firstFetchSize counts the records first delivered with it: only itself.
		found = append(found, entry{offset: r.Offset, key: key, name: nameOf(&headers), link: p.linkOf(r, headers), firstFetchSize: 1})
		b.entries++
		s.setStarving(b, false)
	}

	p.insert(found)
	s.records = max(s.records-int64(len(found)), 0)
	for _, b := range s.byKey {
		if b.refillsFrom(page) { // it has taken all its records in this page
			b.from = max(b.from, page.To)
		}
		b.stopped = false
	}
	p.endBacklogs()
}

// refillsFrom reports whether the backlog takes further records from a page. A backlog that begins before the page
// takes none, since that would skip its earlier records.
func (b *backlog) refillsFrom(page *share.Page) bool { return !b.stopped && b.from >= page.From }

// insert adds blocked entries, ascending, each behind the last one of its key.
func (p *Partition) insert(found []entry) {
	old := len(p.entries) - 1
	p.entries = append(p.entries, found...)
	for i, e := range slices.Backward(found) { // merges the two sorted lists in place, from the end
		for ; old >= 0 && p.entries[old].offset > e.offset; old-- {
			p.entries[old+i+1] = p.entries[old] // makes room for found[:i+1]
		}
		p.entries[old+i+1] = e
	}
	for _, e := range found {
		last := p.entryAt(p.lastOfKey[e.key])
		last.nextOfKey = e.offset
		p.addVersion(&e)
		p.lastOfKey[e.key] = e.offset
		p.alsoToSave = append(p.alsoToSave, e.offset)
		p.detachBacklog(last)
	}
}

// detachBacklog saves that no backlog follows an entry any more, and frees the entry if it has waited for that.
func (p *Partition) detachBacklog(e *entry) {
	p.alsoToSave = append(p.alsoToSave, e.offset)
	if e.phase == starved {
		// Time 0 will do: the entry has no backoff, and if it is reserved for a member, Tick ends that wait.
		const now = 0
		p.enterPhase(now, e)
	}
}

// endBacklogs removes the backlogs that have become empty.
func (p *Partition) endBacklogs() {
	s := &p.backlogs
	s.from = math.MaxInt64
	for key, b := range s.byKey {
		if b.from < b.to {
			s.from = min(s.from, b.from)
			continue
		}
		s.setStarving(b, false)
		delete(s.byKey, key)
		p.detachBacklog(p.entryAt(p.lastOfKey[key]))
	}
	if len(s.byKey) == 0 {
		s.records = 0
		s.duplicates = nil
	}
	passed, _ := slices.BinarySearch(s.duplicates, s.from)
	s.duplicates = s.duplicates[passed:]
	slices.Sort(p.freeOffsets) // detachBacklog may have freed entries out of order
}

// trimBacklogs drops the records below an offset from the backlogs, and returns an estimate of their number. Only the
// total of all backlogs is known. So it returns that total if no backlog is left, and otherwise counts one record for
// each backlog that it has shortened.
func (p *Partition) trimBacklogs(offset int64) (dropped int64) {
	s := &p.backlogs
	records := s.records
	if len(s.byKey) == 0 {
		return 0
	}
	for _, b := range s.byKey {
		if b.from < offset {
			b.from = offset
			p.needsSave = true
			dropped++
		}
	}
	p.endBacklogs()
	if len(s.byKey) == 0 {
		return records
	}
	s.records = max(records-dropped, 0)
	return dropped
}

// noteDuplicate remembers a record that repeats a recent message's id, if it lies in a backlog. The group may have
// forgotten that id by the time that refillBacklogs reads the record again.
func (s *backlogs) noteDuplicate(r *share.Record) {
	if s.byKey[keyOf(r)] != nil && len(s.duplicates) < dedupEntriesMax {
		s.duplicates = append(s.duplicates, r.Offset)
	}
}

func (s *backlogs) isDuplicate(offset int64) bool {
	_, found := slices.BinarySearch(s.duplicates, offset)
	return found
}

// load rebuilds the backlogs from a saved state, whose runs are the entries in order of offset. A key's backlog begins
// after its last run, and may reach to state.Next, the first offset that the group has not read.
func (s *backlogs) load(state *share.State) {
	s.records = state.Backlogged
	s.orderedFrom = state.Next // the state does not say which records were ordered
	for _, r := range state.Runs {
		// The flag opens the backlog. Any later run of the same key opens it anew, which moves its start.
		if r.Key != 0 && r.Link != share.Unlinked && (r.HasBacklog || s.byKey[r.Key] != nil) {
			s.open(r.Key, r.Last+1, state.Next)
		}
	}
}
