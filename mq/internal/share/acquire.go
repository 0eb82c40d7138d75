package share

import (
	"hash/fnv"
	"slices"
	"sort"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
)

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
	// Records and Bytes are what it may still take. Unless it is Strict it finishes the batch that it has begun
	// (KIP-1206).
	Records, Bytes int
	Strict         bool
	// Got is what the last call of Acquire has locked.
	Got []Delivery
	// Change has to be saved before the member gets the records; 0 unless locks are durable.
	Change int64

	from  int64
	taken int
	limit int // of taken, because of records that have failed often; 0: none
	over  bool
}

// Delivery is a record that a member has locked, for the Count-th time.
type Delivery struct {
	*Record
	Count int16
}

// Wants returns the offset that the next page of a fetch has to cover; false if the fetch is complete.
func (p *Partition) Wants(f *Fetch) (int64, bool) {
	if f.over || !p.room(f) || p.set.Paused || p.Requeuing() {
		return 0, false
	}
	if p.recall < p.next {
		return p.recall, true
	}
	if offset, ok := p.firstFree(f); ok {
		return offset, true
	}
	return p.next, !p.full()
}

// Requeuing reports whether a release without a wait is being saved. Nothing is handed out meanwhile, so that the
// record keeps its place.
func (p *Partition) Requeuing() bool { return !p.Has(p.requeuedIn) }

func (p *Partition) full() bool { return len(p.entries)-p.gone >= PendingMax }

func (p *Partition) room(f *Fetch) bool {
	return f.Records > 0 && f.Bytes > 0 && p.locks < p.set.LocksMax
}

// Acquire locks records of the page that Wants has just asked for: first those that come again, then new ones.
func (p *Partition) Acquire(now int64, f *Fetch, page *Page) {
	f.Got = f.Got[:0]
	if p.recall < p.next {
		p.recallIDs(page)
		return
	}
	first, _ := slices.BinarySearch(p.free, max(f.from, page.From)) // entries before the page are for other members
	i, kept := first, first
	for ; i < len(p.free) && p.free[i] < page.To; i++ {
		e, r := p.at(p.free[i]), page.At(p.free[i])
		if r == nil {
			p.decide(e, Done, 0)
			continue
		}
		l := labelsOf(r, p.Topic)
		if !p.takes(f, r, l) {
			if p.leave(f, e, r, l) {
				p.free[kept], kept = e.offset, kept+1
			}
			continue
		}
		if f.over = !p.fits(f, r) || !p.throttle(f, e); f.over {
			break
		}
		p.deliver(now, f, e, r, l)
	}
	p.free = slices.Delete(p.free, kept, i)
	if !f.over && p.next < page.To {
		p.advance(now, f, page)
	}
	f.from = page.To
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
		key, ok := p.admits(r, l, mine)
		if !ok {
			continue
		}
		switch e, first := p.add(entry{offset: r.Offset, key: key}); {
		case !first:
		case mine || l.queue != nil && p.takes(f, r, l):
			p.deliver(now, f, e, r, l)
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
// the member which reads it wants it.
func (p *Partition) admits(r *Record, l labels, mine bool) (key uint64, ok bool) {
	g := p.set.guarantees()
	if !mine {
		g, mine = p.set.wants(r, l)
	}
	if l.queue != nil {
		ok = string(l.queue) == p.group
	} else if !l.skips || !Skips(r, p.group, p.Topic) {
		ok = mine && (g.DuplicateWindow == 0 || len(l.id) == 0 || !p.ids.repeats(r, l, g))
	}
	if ok && g.Ordered {
		key = keyOf(r)
	}
	return key, ok
}

// recallIDs learns again the ids that the last leader knew.
func (p *Partition) recallIDs(page *Page) {
	records := page.Since(p.recall)
	for i := 0; i < len(records) && records[i].Offset < p.next; i++ {
		p.admits(&records[i], labelsOf(&records[i], p.Topic), false)
	}
	p.recall = min(page.To, p.next)
}

// keyOf is what orders a record. Two keys with the same hash merely wait for each other.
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
	if f.limit > 0 && f.taken >= f.limit {
		return false
	}
	return p.room(f) && (f.taken == 0 || len(r.Raw) <= f.Bytes) || !f.Strict && len(f.Got) > 0 && f.Got[len(f.Got)-1].Batch == r.Batch
}

// throttle keeps a record that kills its consumers from taking its neighbours along: in the second half of their
// deliveries records come in ever smaller company, and the last time alone. It says whether the fetch takes this one.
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

// deliver locks a record, unless its time is over.
func (p *Partition) deliver(now int64, f *Fetch, e *entry, r *Record, l labels) {
	if l.ttl > 0 && now > l.expiresAt(&r.Record) {
		p.decide(e, Expired, 0)
		return
	}
	e.phase, e.holder, e.since = locked, f.Holder, now
	f.Change = max(f.Change, p.hold(now, e))
	p.locks++
	f.taken++
	f.Records--
	f.Bytes -= len(r.Raw)
	f.Got = append(f.Got, Delivery{r, e.count + 1})
}
