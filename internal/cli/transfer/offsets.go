package transfer

import (
	"encoding/binary"
	"errors"
	"sort"
)

// A copied record rarely keeps its offset. The source has gaps, as after compaction, which the copy closes. And the
// target appends records of its own: delayed messages that become due there. For example:
//
//	source offset  10  11  12  20  21   -  22
//	target offset   0   1   2   3   4   5   6
//
// Here the source lacks 13 to 19, and the target has appended offset 5 itself. The offsetMap has three runs of {source,
// target, count}: {10, 0, 3}, {20, 3, 2} and {22, 6, 1}.

// run is count records that have consecutive offsets in both clusters, starting at the offsets source and target.
type run struct{ source, target, count int64 }

// offsetMap translates a partition's offsets from the source to the target, where the records lie between
// targetStart and targetEnd. A target offset outside every run holds a delayed message that the target has delivered
// itself.
type offsetMap struct {
	targetStart, targetEnd int64
	runs                   []run
}

// addCopies appends count records that begin at an offset of the source, which is sourceEnd or later.
func (m *offsetMap) addCopies(source, count int64) {
	last := len(m.runs) - 1
	continuesLastRun := last >= 0 && source == m.sourceEnd() && m.runs[last].target+m.runs[last].count == m.targetEnd
	if continuesLastRun {
		m.runs[last].count += count
	} else {
		m.runs = append(m.runs, run{source, m.targetEnd, count})
	}
	m.targetEnd += count
}

// skipTarget appends offsets of the target that have no copies.
func (m *offsetMap) skipTarget(count int64) { m.targetEnd += count }

// count returns the number of records.
func (m *offsetMap) count() (n int64) {
	for _, r := range m.runs {
		n += r.count
	}
	return n
}

// sourceEnd is the source's offset after the last record; 0 if there is none.
func (m *offsetMap) sourceEnd() int64 {
	if len(m.runs) == 0 {
		return 0
	}
	last := m.runs[len(m.runs)-1]
	return last.source + last.count
}

// toTarget returns the target's offset of the first copied record at or after an offset of the source, or targetEnd if
// there is none yet. exact says that the record has exactly the given source offset.
func (m *offsetMap) toTarget(source int64) (target int64, exact bool) {
	i := sort.Search(len(m.runs), func(i int) bool { return source < m.runs[i].source+m.runs[i].count })
	if i == len(m.runs) {
		return m.targetEnd, false
	}
	r := m.runs[i]
	return r.target + max(source-r.source, 0), source >= r.source
}

// runIndex returns the index of the first run that ends after an offset of the target.
func (m *offsetMap) runIndex(target int64) int {
	return sort.Search(len(m.runs), func(i int) bool { return target < m.runs[i].target+m.runs[i].count })
}

// isCopy says whether an offset of the target belongs to a run.
func (m *offsetMap) isCopy(target int64) bool {
	i := m.runIndex(target)
	return i < len(m.runs) && m.runs[i].target <= target
}

// toSource returns the source's offset of the first record at or after an offset of the target, or sourceEnd.
func (m *offsetMap) toSource(target int64) int64 {
	i := m.runIndex(target)
	if i == len(m.runs) {
		return m.sourceEnd()
	}
	return m.runs[i].source + max(target-m.runs[i].target, 0)
}

// truncate forgets the records from an offset of the target on, which is between targetStart and targetEnd.
func (m *offsetMap) truncate(target int64) {
	i := m.runIndex(target)
	if i < len(m.runs) && m.runs[i].target < target {
		m.runs[i].count = target - m.runs[i].target
		i++
	}
	m.runs = m.runs[:i]
	m.targetEnd = target
}

// encode returns the runs from an offset of the target on, as pairs of uvarints: the gap in the source before the run,
// and its count. The first gap is from offset 0. A pair with a count of 0 is a gap in the target.
// For the example at the top of the file, encode(0) gives (10, 3) (7, 2) (1, 0) (0, 1).
func (m *offsetMap) encode(from int64) (b []byte) {
	sourceDone, targetDone := int64(0), from // b describes the offsets below these
	for _, r := range m.runs[m.runIndex(from):] {
		if r.target > targetDone {
			b = appendPair(b, r.target-targetDone, 0)
		}
		cut := max(targetDone-r.target, 0) // the part of the first run that lies before from
		b = appendPair(b, r.source+cut-sourceDone, r.count-cut)
		sourceDone, targetDone = r.source+r.count, r.target+r.count
	}
	if m.targetEnd > targetDone {
		b = appendPair(b, m.targetEnd-targetDone, 0)
	}
	return b
}

func appendPair(b []byte, gap, count int64) []byte {
	b = binary.AppendUvarint(b, uint64(gap))
	return binary.AppendUvarint(b, uint64(count))
}

var errRuns = errors.New("offsets do not follow from the earlier ones")

// offsetMax keeps sums of decoded numbers from overflowing.
const offsetMax = 1 << 61

// decode replaces the runs from an offset of the target on by what encode has returned.
func (m *offsetMap) decode(target int64, b []byte) error {
	if target < m.targetStart || target > m.targetEnd {
		return errRuns
	}
	m.truncate(target)

	for previousEnd := int64(0); len(b) > 0; {
		gap, gapLen := binary.Uvarint(b)
		count, countLen := binary.Uvarint(b[max(gapLen, 0):])
		malformed := gapLen <= 0 || countLen <= 0 || max(gap, count, uint64(previousEnd), uint64(m.targetEnd)) > offsetMax
		overlaps := count > 0 && previousEnd+int64(gap) < m.sourceEnd()
		if malformed || overlaps {
			return errRuns
		}
		b = b[gapLen+countLen:]
		if count == 0 {
			m.skipTarget(int64(gap))
			continue
		}
		m.addCopies(previousEnd+int64(gap), int64(count))
		previousEnd = m.sourceEnd()
	}
	return nil
}
