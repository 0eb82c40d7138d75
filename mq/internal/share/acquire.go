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
	if f.over || !p.room(f) {
		return 0, false
	}
	if p.recall < p.next {
		return p.recall, true
	}
	if i, _ := slices.BinarySearch(p.free, f.from); i < len(p.free) {
		return p.free[i], true
	}
	return p.next, !p.full()
}

func (p *Partition) full() bool { return len(p.entries)-p.gone >= PendingMax }

func (p *Partition) room(f *Fetch) bool {
	return f.Records > 0 && f.Bytes > 0 && p.locks < p.set.LocksMax
}

// Acquire locks records of the page that Wants has just asked for: first those that come again, then new ones.
func (p *Partition) Acquire(now int64, f *Fetch, page *Page) {
	f.Got = f.Got[:0]
	if p.recall < p.next {
		p.recallIDs(now, page)
		return
	}
	first, _ := slices.BinarySearch(p.free, f.from)
	i := first
	for ; i < len(p.free) && p.free[i] < page.To; i++ {
		e, r := p.at(p.free[i]), page.At(p.free[i])
		if r == nil {
			p.decide(e, Done, 0)
			continue
		}
		if f.over = !p.fits(f, r) || !p.throttle(f, e); f.over {
			break
		}
		p.deliver(now, f, e, r, labelsOf(r))
	}
	p.free = slices.Delete(p.free, first, i)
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
		l := labelsOf(r)
		if !p.admits(now, r, l) {
			continue
		}
		if e, first := p.add(entry{offset: r.Offset, key: p.keyOf(r)}); first {
			p.deliver(now, f, e, r, l)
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

// admits says whether a record is for this group, and notes its id.
func (p *Partition) admits(now int64, r *Record, l labels) bool {
	if l.queue != nil {
		return string(l.queue) == p.group
	}
	window := p.set.DuplicateWindow
	p.ids.forget(min(now, r.Timestamp) - window)
	return p.set.Filter.Matches(l.subject, r.Headers) && (window == 0 || len(l.id) == 0 || !p.ids.repeats(r, l.id, window))
}

// recallIDs learns again the ids that the last leader knew.
func (p *Partition) recallIDs(now int64, page *Page) {
	records := page.Since(p.recall)
	for i := 0; i < len(records) && records[i].Offset < p.next; i++ {
		p.admits(now, &records[i], labelsOf(&records[i]))
	}
	p.recall = min(page.To, p.next)
}

// keyOf is what orders a record. Two keys with the same hash merely wait for each other.
func (p *Partition) keyOf(r *Record) uint64 {
	if !p.set.Ordered || r.Key == nil {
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
	if l.ttl > 0 && now-l.ttl > r.Timestamp {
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
