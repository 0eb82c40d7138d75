package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// The members of a group, also called receivers, may have different filters. This file decides which member may have a
// record. Each unfinished record that the group has read has an entry, which is "free" while any member may lock it.
//
// Say A fetches only invoices, B only orders, and A's fetch comes to the free entry of an order:
//
//  1. memberWants finds that A's filter excludes the record.
//  2. leaveOrDrop leaves the entry free, since B wants it (AnyReceiverWants), and marks it with a bit for A's filter.
//  3. At A's next fetch, firstFree skips the marked entry without reading the record again.

// ReasonUnwanted is the LetterReason of a job that no filter matches, and of an event that awaited another delivery
// when the last matching filter went away.
const ReasonUnwanted = "no receiver's filter matches the message"

// selection assigns the bits to the filters. It starts over when the receivers' configurations change.
type selection struct {
	settingsHash uint64          // the hash of those configurations when it last started over
	filters      []*share.Filter // bit i of entry.excludingFilters stands for filters[i]
	anyExcluded  bool            // a bit has been set since then
	// oldestGraceFrom is the least graceFrom of the entries that have got awaitsWorker since then, or 0.
	oldestGraceFrom int64
}

func (p *Partition) filterOf(f *Fetch) *share.Filter {
	if f.Filter != nil {
		return f.Filter
	}
	return &p.settings.Filter
}

// memberWants reports whether a fetch may have a record that has an entry. A group without receiver configs has only
// one filter, which the record has passed when it got its entry.
func (p *Partition) memberWants(f *Fetch, r *share.Record, headers share.QueueHeaders) bool {
	return (f.Filter == nil && p.settings.ReceiverConfigs == nil) || p.filterOf(f).Matches(headers.Subject, r.Headers)
}

// leaveOrDrop handles a free entry that a fetch does not take, and reports whether it stays free for another member. If
// no receiver wants the record any more, it is finished silently. But if it is a job, or has been delivered before, it
// is Rejected, and so becomes a dead letter.
func (p *Partition) leaveOrDrop(now int64, f *Fetch, e *entry, r *share.Record, headers share.QueueHeaders) bool {
	switch _, wanted := p.settings.AnyReceiverWants(r, headers); {
	case wanted && p.expired(now, r, headers): // it would hold its key until a member that wants it returns
		e.noteExpiryRules(headers)
		p.setFate(e, share.Expired, noDue)
	case wanted:
		p.exclude(f, e)
		p.beginGrace(now, e) // or the job would wait twice if its worker stays away
		return true
	case p.awaitWorker(now, f, e):
		return true
	case p.isJob(e) || e.deliveries > 0 || headers.OnlyForGroup != nil: // the latter: delivered, given up, and sent back to this group
		p.rejectUnwanted(e)
	default:
		p.setFate(e, share.Done, noDue)
	}
	return false
}

// exclude notes that a fetch's filter excludes a free entry.
func (p *Partition) exclude(f *Fetch, e *entry) {
	bit := p.assignBit(f)
	e.excludingFilters |= bit
	p.selection.anyExcluded = true
}

// assignBit returns the bit of entry.excludingFilters for a fetch's filter. A new filter gets the next free bit.
func (p *Partition) assignBit(f *Fetch) uint64 {
	s := &p.selection
	i := slices.IndexFunc(s.filters, p.filterOf(f).Equal)
	upToDate := s.settingsHash == p.settings.ConfigsHash
	if upToDate && i >= 0 {
		return 1 << i
	}

	const bits = 64 // the width of entry.excludingFilters
	if !upToDate || len(s.filters) == bits {
		p.forgetExclusions()
	}
	s.filters = append(s.filters, p.filterOf(f))
	return 1 << (len(s.filters) - 1)
}

// forgetExclusions frees all bits, so that fetches match every entry against their filters again.
func (p *Partition) forgetExclusions() {
	p.selection = selection{settingsHash: p.settings.ConfigsHash}
	for i := range p.entries {
		p.entries[i].excludingFilters = 0
		p.entries[i].awaitsWorker = false
	}
	if p.rotation != nil {
		p.rotation.mergeLanes()
	}
}

// exclusionBit returns the bit that marks the entries which a fetch's filter excludes, or 0 if no entry is marked.
func (p *Partition) exclusionBit(f *Fetch) uint64 {
	if !p.selection.anyExcluded {
		return 0
	}
	return p.assignBit(f)
}

// firstFree returns the first free entry that a fetch may want, beyond those that it has looked at (freeScannedTo).
func (p *Partition) firstFree(f *Fetch) (offset int64, ok bool) {
	i, _ := slices.BinarySearch(p.freeOffsets, f.freeScannedTo)
	return p.firstWanted(f, p.freeOffsets[i:])
}

// firstWanted returns the first of some entries, given by ascending offsets, that lacks the bit of the fetch's filter
// and is not skipped because of crashes or its key's limits.
func (p *Partition) firstWanted(f *Fetch, offsets []int64) (offset int64, ok bool) {
	if len(offsets) == 0 {
		return 0, false
	}
	bit := p.exclusionBit(f)
	guess := 0 // the index after the previous entry, which spares neighbours a search
	for _, offset := range offsets {
		i := guess
		if p.entries[i].offset != offset {
			i = p.entryIndex(offset)
		}
		if e := &p.entries[i]; e.excludingFilters&bit == 0 && !p.skipsForCrashes(f, e) && !p.awaitsKey(e) {
			return offset, true
		}
		guess = i + 1
	}
	return 0, false
}

// Selective reports whether some record has been left for another member. Then each waiting fetch has to be woken for
// a record, since the first may not take it.
func (p *Partition) Selective() bool { return p.selection.anyExcluded || p.suspects.skipped }

// SkipUnwanted moves the group's read position, firstUnread, to the offset to. The caller has found no record of the
// group's Interest in [from, to).
//
// It does nothing if the position lies outside that range. Nor does it while idsReadTo lags behind the position: the
// group is then reading earlier records again, to learn the message ids by which it detects duplicates.
func (p *Partition) SkipUnwanted(from, to int64) {
	if p.idsReadTo == p.firstUnread && from <= p.firstUnread && p.firstUnread < to {
		p.firstUnread = to
		p.idsReadTo = to
		p.needsSave = true
	}
}
