package sharepartition

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// listedPerPage bounds the result of OffsetsToRead.
const listedPerPage = 1024

// OffsetsToRead tells the caller which records to decode when it reads a page of the log for a pass, starting at from.
// For a pass that takes retries or turns it returns their offsets: they are scattered, and decoding all records between
// them would be costly. Otherwise it returns nil, which means all records.
func (p *Partition) OffsetsToRead(f *Fetch, from int64) []int64 {
	if !p.ReadsListed(f) {
		return nil
	}
	listed := p.freeOffsets
	if f.takesRetries {
		listed = p.retries.round
	}
	first, _ := slices.BinarySearch(listed, from)
	rest := listed[first:]
	return slices.Clone(rest[:min(len(rest), listedPerPage)])
}

// NextOfEachKey returns the offsets in a page that keys which take turns will need next. Each key has an equal share of
// bytesMax, in which a record counts with overhead bytes more. The records that have their turn are always included.
func (p *Partition) NextOfEachKey(page *share.Page, bytesMax, overhead int) []int64 {
	bytesPerKey := bytesMax / max(len(p.rotation.keys), 1)
	taken := map[uint64]int{} // bytes by key
	offsets := []int64{}      // not nil, which would stand for all
	rest := page.Records
	for i := p.entryIndex(page.From); i < len(p.entries) && p.entries[i].offset < page.To; i++ {
		e := &p.entries[i]
		for len(rest) > 0 && rest[0].Offset < e.offset {
			rest = rest[1:]
		}
		if !e.waitsForDelivery() {
			continue
		}
		bytes := taken[e.key] + overhead
		if len(rest) > 0 {
			bytes += len(rest[0].Raw)
		}
		if bytes <= bytesPerKey || e.phase == free || e.phase == retryable {
			offsets = append(offsets, e.offset)
			taken[e.key] = bytes
		}
	}
	return offsets
}

// CoversFree reports whether a page has all free entries in its range, from an offset on. Otherwise a pass would go on
// to later pages, and deliver a key's records out of order.
func (p *Partition) CoversFree(page *share.Page, from int64) bool {
	first, _ := slices.BinarySearch(p.freeOffsets, from)
	end, _ := slices.BinarySearch(p.freeOffsets, page.To)
	return !slices.ContainsFunc(p.freeOffsets[first:end], func(offset int64) bool { return !page.Covers(offset) })
}

func (e *entry) waitsForDelivery() bool { return e.phase != gone && e.phase != locked }

// AnyWaits reports whether one of some records has yet to be delivered.
func (p *Partition) AnyWaits(offsets []int64) bool {
	for _, offset := range slices.Backward(offsets) {
		if e := p.findEntry(offset); e != nil && e.fate == share.Open && e.waitsForDelivery() {
			return true
		}
	}
	return false
}

// ReadsListed reports whether the next page is read only for its retries or turns. Two other uses come first, and need
// all its records: rereading message ids to detect duplicates, and refilling the backlog of a busy key.
func (p *Partition) ReadsListed(f *Fetch) bool {
	takesTurns := p.rotation != nil && !f.readsAhead
	return (f.takesRetries || takesTurns) && !p.rereadsIDs() && p.backlogs.starvingCount == 0
}
