package damagedlog

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/intervals"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
)

// A new copy may have gaps because its leader has compacted or thinned its log, or because that log stems from a
// salvaged one. Only the last is a loss. Compaction removes a record if it is aborted, if a later record has its key,
// or if it is a tombstone below Erased. Thinning removes what all queues have finished. Invariant: a record whose
// absence none of these explains counts as missing.
//
//  1. Compare checks each old batch against the new copy, and remembers the keys of the absent records.
//  2. search reads the new copy for later records with those keys. The records whose keys it does not find are missing.

// absentKeysMax bounds the keys that a comparison remembers. Further absent records count as missing.
const absentKeysMax = 1 << 20

// Missing describes the old records that a new copy neither has nor has deleted. Its End is 0 if there are none.
type Missing struct {
	// Range spans all of them.
	partition.Range
	// Gaps says that some of them are missing from the middle of a history that both logs share.
	Gaps bool
	// Finished has the offsets that thinning may have removed. The caller sets it before the comparison.
	Finished intervals.Set

	// absent maps a key to the offset of its last old record that the new copy lacks. search removes the key when it
	// finds a later record.
	absent map[superseded.Hash]int64
	hasher superseded.Hasher
	// searched is the offset from which the log has yet to be searched for later records.
	searched int64
	// aborted are the producers whose last batch the log counts as aborted.
	aborted map[int64]bool
}

func (m *Missing) add(r partition.Range) {
	if m.End > 0 {
		r = partition.Range{From: min(m.From, r.From), End: max(m.End, r.End)}
	}
	m.Range = r
}

func (m *Missing) addGap(r partition.Range) {
	m.add(r)
	m.Gaps = true
}

// Compare compares about bytesMax of the batches from an offset on with a log, and adds to missing. It returns the
// offset at which to continue, or math.MaxInt64 when it is done. compacts says that compaction may have left gaps
// in the log.
func (r *Reader) Compare(log *partition.Partition, missing *Missing, offset, bytesMax int64, compacts bool) (next int64, err error) {
	if missing.absent == nil {
		missing.absent = map[superseded.Hash]int64{}
		missing.aborted = map[int64]bool{}
		missing.searched = math.MaxInt64
		missing.hasher = superseded.NewHasher()
	}

	var has []byte
	_, err = r.Skip(offset, math.MaxInt64)
	for next = offset; err == nil && r.raw != nil && bytesMax > 0; err = r.step() {
		h := &r.head
		span := partition.Range{From: max(h.BaseOffset, log.LogStart()), End: h.NextOffset()}
		switch epoch := log.EpochAt(span.From); {
		case span.From >= span.End:
		case span.End > log.LEO() || (epoch >= 0 && epoch != h.LeaderEpoch):
			missing.add(span)
		case h.Count > 0:
			if has, err = log.Read(has[:0], span.From, 1, math.MaxInt64); err != nil && !errors.Is(err, partition.ErrOffsetOutOfRange) {
				return next, err
			}
			if !missing.explains(log, h, r.raw, has, compacts) {
				missing.addGap(span)
			}
		}
		next, bytesMax = span.End, bytesMax-int64(len(r.raw))
	}

	if err != nil || r.raw != nil {
		return next, err
	}
	if done, err := missing.search(log, bytesMax); !done {
		return next, err
	}
	return math.MaxInt64, nil
}

// explains reports whether the new copy holds the old batch want, or may have lost its records to compaction or
// thinning. has is the new copy's first batch from that offset on. Absent records with a key are left to search.
func (m *Missing) explains(log *partition.Partition, h *batch.Header, want, has []byte, compacts bool) bool {
	start := log.LogStart()
	if h.NextOffset() <= start { // retention has deleted it meanwhile
		return true
	}

	got, err := batch.ParseHeader(has)
	there := err == nil && got.BaseOffset <= max(h.BaseOffset, start)
	if h.IsControl() {
		marker, _ := batch.ParseMarker(*h, want)
		reversed := marker.Type == batch.Commit && m.aborted[h.ProducerID]
		delete(m.aborted, h.ProducerID)
		if reversed || !there {
			compacted := compacts && h.BaseOffset < log.Erased()
			return !reversed && (compacted || m.Finished.Contains(h.BaseOffset))
		}
		other, err := batch.ParseMarker(got, has)
		sameProducer := got.IsControl() && got.ProducerID == h.ProducerID
		return err == nil && sameProducer && other.Type == marker.Type
	}

	aborted := isAborted(log, h)
	if h.IsTransactional() {
		m.aborted[h.ProducerID] = aborted
	}
	erased := h.BaseOffset < start // each replica erases the beginning of its first batch at its own time
	complete := got.CRC == h.CRC || (got.Count >= h.Count && !compacts)
	switch {
	case there && got.IsControl():
		return false
	case there && (complete || erased):
		return true
	case compacts && aborted:
		return true
	}

	held := map[int64]bool{}
	if there {
		eachRecord(&got, has, func(rec batch.Record) { held[rec.Offset] = true })
	}
	explained := true
	return eachRecord(h, want, func(rec batch.Record) {
		if held[rec.Offset] || rec.Offset < start || m.Finished.Contains(rec.Offset) {
			return
		}
		switch {
		case !compacts || rec.Key == nil || len(m.absent) >= absentKeysMax:
			explained = false
		case rec.Value == nil && rec.Offset < log.Erased():
			delete(m.absent, m.hasher.Hash(rec.Key))
		default:
			m.absent[m.hasher.Hash(rec.Key)] = rec.Offset
			m.searched = min(m.searched, rec.Offset)
		}
	}) && explained
}

// search reads about bytesMax of the log for records that supersede the absent ones. It ends at the log's first open
// transaction, which compaction has not passed, or else at the log's end. The records that are still absent then are
// missing.
func (m *Missing) search(log *partition.Partition, bytesMax int64) (done bool, err error) {
	end := log.Txns.StableEnd()
	for buf := []byte(nil); len(m.absent) > 0 && max(m.searched, log.LogStart()) < end; bytesMax -= int64(len(buf)) {
		if bytesMax <= 0 {
			return false, nil
		}
		if buf, err = log.Read(buf[:0], max(m.searched, log.LogStart()), 1<<20, end); err != nil {
			return false, err
		}
		if len(buf) == 0 {
			break
		}
		for rest := buf; len(rest) > 0; {
			h, b, after, err := batch.Cut(rest)
			if err != nil {
				return false, err
			}
			rest, m.searched = after, h.NextOffset()
			if h.IsControl() || isAborted(log, &h) {
				continue
			}
			eachRecord(&h, b, func(rec batch.Record) {
				if key := m.hasher.Hash(rec.Key); rec.Key != nil && m.absent[key] < rec.Offset {
					delete(m.absent, key)
				}
			})
		}
	}

	for _, offset := range m.absent {
		if offset >= log.LogStart() {
			m.addGap(partition.Range{From: offset, End: offset + 1})
		}
	}
	clear(m.absent)
	return true, nil
}

// isAborted reports whether a log counts a batch of records as aborted.
func isAborted(log *partition.Partition, h *batch.Header) bool {
	return h.IsTransactional() && slices.ContainsFunc(log.Txns.Aborted(nil, h.BaseOffset, h.NextOffset()), func(a batch.AbortedTxn) bool {
		return a.Producer == h.ProducerID && a.First <= h.BaseOffset
	})
}

// eachRecord calls fn with the records of a batch, and reports whether it could read them all.
func eachRecord(h *batch.Header, b []byte, fn func(batch.Record)) bool {
	section := batch.Section(b[:h.Size()])
	if h.Codec() != batch.None {
		var err error
		if section, err = codec.Decompress(nil, section, h.Codec(), 0); err != nil {
			return false
		}
	}
	r := batch.NewReader(*h, section)
	for r.Next() {
		fn(r.Record())
	}
	return r.Err() == nil
}
