package partition

import (
	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// Thinning removes records from the middle of a log by their offsets (thin.go), and rewrites a segment only if that
// frees enough. Offsets do not tell how many bytes it would free: a few large records may lie among many small ones. So
// a segment with removable offsets is read, and the measurement is cached until enough has changed to matter.
//
// The same reading finds the gaps, the offsets that the log lacks already. Followers remove their leader's gaps.

// frameBytes is about what the wal adds to each batch.
const frameBytes = 24

// thinSegment is a segment, with about how many bytes a rewrite would free.
type thinSegment struct {
	wal.SegmentInfo
	offsets Range // up to the next segment, or to the last stable offset
	freed   int64
}

func (s thinSegment) hasRemovable() bool { return s.freed > 0 }

// measurement is the result of reading a segment.
type measurement struct {
	bytes          int64         // the size of the segment at that time
	from           int64         // none of its offsets below this was removable
	removableCount int64         // how many of its offsets were removable
	freed          int64         // about how many bytes their removal frees
	perOffsetMax   int64         // the most that one more removable offset can add to freed
	gaps           intervals.Set // the offsets without a record or marker, up to the next segment
}

// precision says how current the measurements have to be.
type precision uint8

const (
	// roughly serves a leader, which looks for segments that are at least half removable. freed may be too low for the
	// other segments, and is 0 for an active segment of the usual size.
	roughly precision = iota
	// exactly serves a follower and Thoroughly, which rewrite every segment that has a removable record.
	exactly
)

// measure returns the log's segments with what a rewrite would free. It drops the measurements of deleted segments.
func (p *ThinPass) measure(how precision) ([]thinSegment, error) {
	infos := p.log.Segments()
	segments := make([]thinSegment, len(infos))
	measured := map[uint64]*measurement{}
	for i, info := range infos {
		offsets := Range{int64(info.First), p.stableEnd}
		if i+1 < len(infos) {
			offsets.End = int64(infos[i+1].First)
		}
		m, freed, err := p.measureSegment(info, offsets, how)
		if err != nil {
			return nil, err
		}
		segments[i] = thinSegment{info, offsets, freed}
		if m != nil {
			measured[info.ID] = m
		}
	}
	p.th.measured = measured
	return segments, nil
}

// measureSegment returns the measurement to cache for a segment, if any, and how many bytes this pass can free there.
func (p *ThinPass) measureSegment(info wal.SegmentInfo, offsets Range, how precision) (m *measurement, freed int64, err error) {
	m = p.th.measured[info.ID]
	removable := p.removable.Count(offsets.From, offsets.End)
	if removable == 0 {
		return m, 0, nil
	}

	// A leader leaves the active segment alone, unless it is oversized. That happens if it was begun before the topic
	// had a queue.
	mayRewrite := how == exactly || info.Sealed || info.Bytes > 2*p.th.segmentBytes()
	// current begins with what is known without reading. p.removable is the sorted ranges of removable offsets.
	current := &measurement{bytes: info.Bytes, from: max(offsets.From, p.removable[0].From), removableCount: removable}
	if m == nil || (mayRewrite && m.outdated(current, how)) { // even a segment that stays is read once, and yields its gaps
		m = current
		if err := p.read(offsets, m); err != nil {
			return nil, 0, err
		}
	}
	if !mayRewrite {
		return m, 0, nil
	}
	return m, min(m.freed, info.Bytes), nil
}

// outdated reports whether the segment has to be read again. current has the fields that are known without reading it.
func (m *measurement) outdated(current *measurement, how precision) bool {
	added := current.removableCount - m.removableCount
	if added < 0 || current.from > m.from { // m counts records that are no longer removable
		return true
	}
	if added == 0 {
		return false
	}
	// More offsets have become removable. If the segment has not grown, a leader cares only once they may free half.
	freedAtMost := m.freed + min(added, m.bytes)*m.perOffsetMax // min: a segment has fewer records than bytes
	mayBeHalf := 2*freedAtMost >= m.bytes
	return how == exactly || current.bytes != m.bytes || mayBeHalf
}

// read completes a measurement from the batches in a range.
func (p *ThinPass) read(offsets Range, m *measurement) error {
	var present intervals.Set
	err := eachBatch(p.log, offsets, p.th.store.isClosed, p.budget.Pace, func(h *batch.Header, b []byte) (bool, error) {
		present = p.measureBatch(h, b, m, present)
		return true, nil
	})
	m.gaps = intervals.Of(offsets.From, offsets.End).Without(present)
	return err
}

// measureBatch adds a batch to a measurement, and appends its records' offsets to present.
func (p *ThinPass) measureBatch(h *batch.Header, b []byte, m *measurement, present intervals.Set) intervals.Set {
	section, err := uncompressed(h, b)
	if h.IsControl() || err != nil { // a marker or an unreadable batch counts as staying whole
		return present.Append(h.BaseOffset, h.NextOffset())
	}
	overhead := int64(batch.HeaderLen + frameBytes)
	if h.IsTransactional() {
		overhead *= 2 // the transaction's marker, a batch of its own, may go with it
	}

	removedBytes := int64(0)
	r := batch.NewReader(*h, section)
	for rest := section; r.Next(); rest = r.Rest() {
		offset := r.Record().Offset
		size := int64(len(rest) - len(r.Rest()))
		present = present.Append(offset, offset+1)
		if p.removable.Contains(offset) {
			removedBytes += size
		} else {
			m.perOffsetMax = max(m.perOffsetMax, size+overhead)
		}
	}
	if r.Err() != nil || removedBytes == 0 {
		return present
	}

	// removedBytes counts uncompressed bytes, so scale it to the batch's stored size.
	compressedShare := removedBytes * int64(len(batch.Section(b))) / int64(len(section))
	m.freed += max(compressedShare, 1)
	if removedBytes == int64(len(section)) {
		m.freed += overhead
	}
	return present
}

// gapsOf returns the gaps of the segments that have been measured.
func (th *Thinner) gapsOf(segments []thinSegment) (gaps intervals.Set) {
	for _, s := range segments {
		m := th.measured[s.ID]
		if m == nil {
			continue
		}
		for _, gap := range m.gaps {
			gaps = gaps.Append(gap.From, gap.End)
		}
	}
	return gaps
}
