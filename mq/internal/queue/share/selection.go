package share

import "slices"

// ReasonUnwanted is the LetterReason of a record that was being retried or redriven when its filter ended.
const ReasonUnwanted = "no receiver's filter matches the message any more"

// selection remembers which filters exclude which entries, so that a member does not read the records that wait for
// other members again at every fetch.
type selection struct {
	of      uint64    // Settings.selection when filters was last emptied
	filters []*Filter // bit i of entry.excluded stands for filters[i]
	used    bool
}

func (s *Settings) guarantees() Guarantees {
	return Guarantees{s.Ordered, s.DurableLocks, s.DuplicateWindow, s.FixedWindow}
}

// longestWindow returns the longest duplicate window that any record gets.
func (s *Settings) longestWindow() int64 {
	window := s.DuplicateWindow
	for i := range s.receiverConfigs {
		window = max(window, s.receiverConfigs[i].DuplicateWindow)
	}
	return window
}

// wants reports whether any receiver wants a record, and returns the guarantees for it. Those of a receiver that is
// away hold only for the records that wait for it.
func (s *Settings) wants(r *Record, l labels) (g Guarantees, wanted bool) {
	g = s.guarantees()
	if s.receiverConfigs == nil {
		return g, s.Filter.Matches(l.subject, r.Headers)
	}
	for i := range s.receiverConfigs {
		switch w := &s.receiverConfigs[i]; {
		case !w.Filter.Matches(l.subject, r.Headers):
		case w.Away == 0:
			return s.guarantees(), true
		default:
			g, wanted = g.with(w.Guarantees), true
		}
	}
	return g, wanted
}

// filterOf returns the filter of the member that fetches.
func (p *Partition) filterOf(f *Fetch) *Filter {
	if f.Filter != nil {
		return f.Filter
	}
	return &p.set.Filter
}

// takes reports whether a fetch may have a record that has an entry. A group without receiver configs judges a record
// only once.
func (p *Partition) takes(f *Fetch, r *Record, l labels) bool {
	return (f.Filter == nil && p.set.receiverConfigs == nil) || p.filterOf(f).Matches(l.subject, r.Headers)
}

// bitOf returns the bit of entry.excluded for a fetch's filter.
func (p *Partition) bitOf(f *Fetch) uint64 {
	s := &p.selection
	i := slices.IndexFunc(s.filters, p.filterOf(f).equal)
	if s.of != p.set.selection || (i < 0 && len(s.filters) == 64) { // every entry has to be judged again
		s.of, s.filters, s.used, i = p.set.selection, nil, false, -1
		for j := range p.entries {
			p.entries[j].excluded = 0
		}
	}
	if i < 0 {
		i, s.filters = len(s.filters), append(s.filters, p.filterOf(f))
	}
	return 1 << i
}

// exclude notes that a fetch's filter excludes a free entry.
func (p *Partition) exclude(f *Fetch, e *entry) {
	bit := p.bitOf(f)
	e.excluded |= bit
	p.selection.used = true
}

// excludedBy returns the bit of the entries that a fetch passes by, or 0.
func (p *Partition) excludedBy(f *Fetch) uint64 {
	if !p.selection.used {
		return 0
	}
	return p.bitOf(f)
}

// firstFree returns the first free entry that a fetch has yet to look at.
func (p *Partition) firstFree(f *Fetch) (offset int64, ok bool) {
	i, _ := slices.BinarySearch(p.free, f.from)
	if i == len(p.free) {
		return 0, false
	}
	bit := p.excludedBy(f)
	if bit == 0 && !f.passes(p.at(p.free[i])) {
		return p.free[i], true
	}
	for j := p.index(p.free[i]); j < len(p.entries); j++ {
		if e := &p.entries[j]; e.phase == free && e.excluded&bit == 0 && !f.passes(e) {
			return e.offset, true
		}
	}
	return 0, false
}

// leave handles a free entry that a fetch does not take, and reports whether it stays free for another member. If no
// receiver wants the record any more it is skipped, but one that was delivered before or redriven becomes a dead
// letter.
func (p *Partition) leave(f *Fetch, e *entry, r *Record, l labels) bool {
	switch _, wanted := p.set.wants(r, l); {
	case wanted:
		p.exclude(f, e)
		return true
	case e.count > 0 || l.queue != nil:
		p.reasons[e.offset] = ReasonUnwanted
		p.decide(e, Rejected, 0)
	default:
		p.decide(e, Done, 0)
	}
	return false
}

// Selective reports whether some record has been left for another member. Then each waiting fetch has to be woken for
// a record, since the first may not take it.
func (p *Partition) Selective() bool { return p.selection.used }
