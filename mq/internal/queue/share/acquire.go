package share

import (
	"hash/fnv"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// A Partition does no I/O, so a fetch alternates between it and the caller. A record is locked by at most one member,
// and in an ordered group only the first unfinished record of a key can be locked.
//
//  1. Wants names the offset that the Partition needs next.
//  2. The caller reads a Page that covers the offset.
//  3. Acquire uses the page to restore ids, to refill a backlog, or to lock records: free entries before new ones.
//  4. The caller repeats these steps until Wants returns false.

// Page is the log from offset From to before To. An offset without a record has none to deliver: it is a marker's, or
// was aborted, compacted or deleted.
type Page struct {
	From, To int64
	Records  []Record
}

// Record is a record of a Page.
type Record struct {
	batch.Record
	Raw   []byte // its encoding
	Batch int    // the same for records of one batch
}

// Since returns the records from an offset on.
func (g *Page) Since(offset int64) []Record {
	return g.Records[sort.Search(len(g.Records), func(i int) bool { return g.Records[i].Offset >= offset }):]
}

// At returns the record at an offset, or nil.
func (g *Page) At(offset int64) *Record {
	if rest := g.Since(offset); len(rest) > 0 && rest[0].Offset == offset {
		return &rest[0]
	}
	return nil
}

// Fetch is one pass of a member over a partition, by ascending offsets.
type Fetch struct {
	Holder Holder
	// Filter is the member's own. If it is nil, that of the Settings applies.
	Filter *Filter
	Mode   Mode
	// Records and Bytes are what the fetch may still take. Unless it is Strict it finishes the batch that it has begun
	// (KIP-1206).
	Records, Bytes int
	Strict         bool
	// Got is what the last call of Acquire has locked.
	Got []Delivery
	// Change has to be saved before the member gets the records, unless it is 0.
	Change int64
	// Suspects reports that a Careful fetch has stopped at a suspect.
	Suspects bool
	// Expiring reports that the member has got a record with a time to live. It is also set for a Relaying member,
	// which may apply a time to live of its own.
	Expiring bool

	from  int64
	taken int
	limit int // bounds taken, see throttle; 0: no limit
	over  bool
}

// Delivery is a record that a member has locked, for the Count-th time.
type Delivery struct {
	*Record
	Count   int16
	Suspect bool // never in the mode Plain
}

// Wants returns the offset that the next page of a fetch has to cover; false if the fetch is complete.
func (p *Partition) Wants(f *Fetch) (int64, bool) {
	suspended := p.set.Paused || p.Requeuing()
	if f.over || !p.hasCapacity(f) || suspended {
		return 0, false
	}
	if p.recall < p.next {
		return p.recall, true
	}
	if p.backlogs.starving > 0 {
		return p.backlogs.starvedAt(), true
	}
	if offset, ok := p.firstFree(f); ok {
		return offset, true
	}
	return p.next, !p.full() && (f.Mode != Alone || p.next < p.exposure.below)
}

// Requeuing reports whether a release without a wait is being saved. Nothing is handed out meanwhile, so that the
// record keeps its place.
func (p *Partition) Requeuing() bool { return !p.Has(p.requeuedIn) }

func (p *Partition) hasCapacity(f *Fetch) bool {
	hasBudget := f.Records > 0 && f.Bytes > 0
	return hasBudget && p.locks < p.set.LocksMax && !p.exposure.retired
}

// Acquire locks records of the page that Wants has just asked for: first those that come again, then new ones.
func (p *Partition) Acquire(now int64, f *Fetch, page *Page) {
	f.Got = f.Got[:0]
	if p.recall < p.next {
		p.recallIDs(now, page)
		return
	}
	if p.backlogs.starving > 0 {
		p.reread(page)
		return
	}

	p.takeFree(now, f, page)
	switch next := p.next; {
	case f.over || next >= page.To:
	case next < p.exposure.below: // the fetch meets these records again, as free entries
		p.ReadAhead(now, page, p.exposure.below)
		f.from, f.over = next, len(f.Got) > 0 // a response must not contain a batch twice
		return
	case f.Mode != Alone:
		p.advance(now, f, page)
	}
	f.from = page.To
}

// takeFree locks the free entries of a page.
func (p *Partition) takeFree(now int64, f *Fetch, page *Page) {
	first, _ := slices.BinarySearch(p.free, max(f.from, page.From)) // entries before the page are for other members
	i, kept := first, first
	for ; i < len(p.free) && p.free[i] < page.To; i++ {
		e, r := p.at(p.free[i]), page.At(p.free[i])
		if r == nil {
			p.decide(e, Done, 0)
			continue
		}
		l := labelsOf(r, p.Topic)
		if f.passes(e) || !p.takes(f, r, l) {
			if f.passes(e) || p.leave(f, e, r, l) {
				p.free[kept], kept = e.offset, kept+1
			}
			continue
		}
		f.Suspects = e.suspect && f.Mode == Careful
		if f.over = f.Suspects || !p.fits(f, r) || !p.throttle(f, e); f.over {
			break
		}
		p.deliver(now, f, e, r, l, kept)
	}
	p.free = slices.Delete(p.free, kept, i)
}

// advance reads records that the group has not seen.
func (p *Partition) advance(now int64, f *Fetch, page *Page) {
	known, next := len(p.entries), page.To
	records := page.Since(p.next)
	for i := range records {
		r := &records[i]
		if f.over = p.full() || !p.fits(f, r); f.over {
			next = r.Offset
			break
		}
		l := labelsOf(r, p.Topic)
		mine := p.filterOf(f).Matches(l.subject, r.Headers)
		key, ok := p.admits(now, r, l, mine)
		if !ok || p.addToBacklog(r, key) {
			continue
		}
		switch e, first := p.add(entry{offset: r.Offset, key: key}); {
		case !first:
		case mine || (l.queue != nil && p.takes(f, r, l)):
			p.deliver(now, f, e, r, l, 0)
		case p.leave(f, e, r, l):
			e.phase, p.free = free, append(p.free, e.offset)
		}
	}

	added := p.entries[known:]
	for i := range added {
		added[i].cohort = int32(len(added))
	}
	if len(added) == 0 && next > p.next { // no verdict will save this progress
		p.wanted = true
	}
	p.next, p.recall = next, next
}

// admits reports whether a record is for this group, notes its id, and returns the key that orders it. mine says that
// the record matches the filter of the fetching member.
func (p *Partition) admits(now int64, r *Record, l labels, mine bool) (key uint64, ok bool) {
	if l.queue == nil && !p.set.KeyPattern.matches(r) {
		return 0, false
	}

	g := p.set.guarantees()
	if !mine {
		g, mine = p.set.wants(r, l)
	}
	if l.queue != nil {
		ok = string(l.queue) == p.group
	} else if !l.skips || !Skips(r, p.group, p.Topic) {
		noDedup := g.DuplicateWindow == 0 || len(l.id) == 0
		ok = mine && (noDedup || !p.ids.repeats(now, r, l, g))
	}
	if ok && g.Ordered {
		key = keyOf(r)
	}
	return key, ok
}

// recallIDs rebuilds the previous leader's duplicate window from a page.
func (p *Partition) recallIDs(now int64, page *Page) {
	records := page.Since(p.recall)
	for i := 0; i < len(records) && records[i].Offset < p.next; i++ {
		p.admits(now, &records[i], labelsOf(&records[i], p.Topic), false)
	}
	p.recall = min(page.To, p.next)
}

// keyOf returns the hash by which a record is ordered, or 0 if it has no key. Two keys with the same hash merely wait
// for each other.
func keyOf(r *Record) uint64 {
	if r.Key == nil {
		return 0
	}
	h := fnv.New64a()
	_, _ = h.Write(r.Key)
	return max(h.Sum64(), 1)
}

// fits says whether the fetch takes one more record.
func (p *Partition) fits(f *Fetch, r *Record) bool {
	throttled := f.limit > 0 && f.taken >= f.limit
	if throttled || (f.Mode == Alone && f.taken > 0) {
		return false
	}
	withinBudget := p.hasCapacity(f) && (f.taken == 0 || len(r.Raw) <= f.Bytes)
	finishesBatch := func() bool { return !f.Strict && len(f.Got) > 0 && f.Got[len(f.Got)-1].Batch == r.Batch }
	return withinBudget || finishesBatch()
}

// throttle reports whether the fetch may take the entry. It keeps a record that crashes its consumers from using up its
// neighbours' deliveries: in the second half of its deliveries a record comes in ever smaller fetches, and for the last
// delivery it comes alone.
func (p *Partition) throttle(f *Fetch, e *entry) bool {
	most := p.set.DeliveriesMax
	if most > 2 && e.count == most-1 {
		f.limit = 1
		return f.taken == 0
	}
	if half := max(2, (most+1)/2); e.count >= half && f.limit == 0 {
		f.limit = max(1, int(e.cohort)>>(e.count-half+1))
	}
	return true
}

// deliver locks a record, unless it has expired. left is the number of lower entries that the fetch has left free.
func (p *Partition) deliver(now int64, f *Fetch, e *entry, r *Record, l labels, left int) {
	e.quiet = l.quiet
	if l.ttl > 0 && now-p.ExpiryLag > l.expiresAt(&r.Record) {
		p.decide(e, Expired, 0)
		return
	}
	f.Change = max(f.Change, p.expose(f, e, left))
	if e.phase == free {
		p.exposure.taken++
	}
	e.phase, e.holder, e.since, e.mode = locked, f.Holder, now, f.Mode
	f.Change = max(f.Change, p.hold(now, e))
	p.locks++
	f.Expiring = f.Expiring || l.ttl > 0 || f.Mode == Relaying
	f.taken++
	f.Records--
	f.Bytes -= len(r.Raw)
	f.Got = append(f.Got, Delivery{r, e.count + 1, e.suspect && f.Mode != Plain})
}
