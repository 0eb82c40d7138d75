package damagedlog

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
)

// A repair has replaced a replica's damaged files with a new copy from the leader. Before it deletes the old files, it
// must know whether they hold records that the new copy lacks. A record may be absent for a harmless reason:
//
//   - Retention has deleted it.
//   - Compaction removed it: it is aborted, a later record has its key, or it is a tombstone below Partition.Erased,
//     the offset up to which compaction may have removed tombstones and transaction markers.
//   - Thinning has removed it, because all queues of the topic have finished it.
//
// Invariant: a record whose absence none of these explains counts as missing. The comparison has two phases:
//
//  1. Compare checks each old batch against the new copy, and remembers the keys of the absent records.
//  2. search reads the new copy for later records with those keys. The records whose keys it does not find are missing.

// absentKeysMax bounds the keys that a comparison remembers. Further absent records count as missing.
const absentKeysMax = 1 << 20

// Missing describes the old records that a new copy neither has nor has deleted. Its End is 0 if there are none.
type Missing struct {
	// Range spans all of them.
	partition.Range
	// Gaps says that some are missing from the middle of the new copy. Otherwise all lie beyond its end, or where it
	// has another leader epoch.
	Gaps bool
	// Finished has the records that thinning may have removed. The caller sets it before the comparison.
	Finished batch.Selection

	// absent maps a key to the offset of its last old record that the new copy lacks. search removes the key when it
	// finds a later record.
	absent map[superseded.Hash]int64
	hasher superseded.Hasher
	// searchFrom is the offset at which search continues.
	searchFrom int64
	// lastAborted says, by producer id, whether the new copy counts the producer's last compared batch as aborted.
	lastAborted map[int64]bool
	buf         []byte // for a batch of the new copy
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

// Compare compares about bytesMax of r's old batches, from offset on, with log, the new copy, and adds to missing. It
// returns the offset at which to continue, or math.MaxInt64 when both phases are done. compacts says that compaction
// may have left gaps in log.
func (r *Reader) Compare(log *partition.Partition, missing *Missing, offset, bytesMax int64, compacts bool) (next int64, err error) {
	if missing.absent == nil {
		missing.absent = map[superseded.Hash]int64{}
		missing.lastAborted = map[int64]bool{}
		missing.searchFrom = math.MaxInt64
		missing.hasher = superseded.NewHasher()
	}

	if _, err := r.Skip(offset, math.MaxInt64); err != nil { // moves to offset, however many bytes that takes
		return offset, err
	}
	next = offset
	for !r.atEnd() {
		if bytesMax <= 0 {
			return next, nil
		}
		if err := missing.compareBatch(log, storedBatch{r.head, r.raw}, compacts); err != nil {
			return next, err
		}
		next = r.head.NextOffset()
		bytesMax -= int64(len(r.raw))
		if err := r.step(); err != nil {
			return next, err
		}
	}

	if done, err := missing.search(log, bytesMax); !done {
		return next, err
	}
	return math.MaxInt64, nil
}

// storedBatch is a batch's bytes with its parsed header.
type storedBatch struct {
	batch.Header
	raw []byte
}

// compareBatch adds an old batch to the missing records, unless log, the new copy, has it or explains its absence.
func (m *Missing) compareBatch(log *partition.Partition, old storedBatch, compacts bool) (err error) {
	span := partition.Range{From: max(old.BaseOffset, log.LogStart()), End: old.NextOffset()}
	if span.From >= span.End { // retention has deleted it
		return nil
	}
	epoch := log.EpochAt(span.From)
	diverged := epoch >= 0 && epoch != old.LeaderEpoch
	if diverged || span.End > log.LEO() {
		m.add(span)
		return nil
	}
	if old.Count <= 0 { // an empty batch has no records to lose
		return nil
	}

	m.buf, err = log.Read(m.buf[:0], span.From, 1, math.MaxInt64) // one batch
	if err != nil && !errors.Is(err, partition.ErrOffsetOutOfRange) {
		return err
	}
	start := log.LogStart()
	if old.NextOffset() <= start { // retention has deleted it meanwhile
		return nil
	}
	var copied *storedBatch // the new copy's batch at that offset, or nil if it has a gap there
	if h, err := batch.ParseHeader(m.buf); err == nil && h.BaseOffset <= max(old.BaseOffset, start) {
		copied = &storedBatch{h, m.buf}
	}

	var explained bool
	if old.IsControl() {
		explained = m.explainsMarker(log, &old, copied, compacts)
	} else {
		explained = m.explainsRecords(log, &old, copied, start, compacts)
	}
	if !explained {
		m.addGap(span)
	}
	return nil
}

// explainsMarker reports whether the new copy has an old transaction marker, or has removed it harmlessly.
func (m *Missing) explainsMarker(log *partition.Partition, old, copied *storedBatch, compacts bool) bool {
	marker, _ := batch.ParseMarker(old.Header, old.raw)
	// If the old log committed a transaction that the new copy counts as aborted, consumers have lost its records.
	commitBecameAbort := marker.Type == batch.Commit && m.lastAborted[old.ProducerID]
	delete(m.lastAborted, old.ProducerID)
	if commitBecameAbort {
		return false
	}
	if copied == nil {
		compacted := compacts && old.BaseOffset < log.Erased()
		return compacted || m.Finished.MayHave(old.BaseOffset)
	}

	other, err := batch.ParseMarker(copied.Header, copied.raw)
	sameProducer := copied.IsControl() && copied.ProducerID == old.ProducerID
	return err == nil && sameProducer && other.Type == marker.Type
}

// explainsRecords reports whether the new copy has each record of an old batch, or may have removed it harmlessly.
// copied is the new copy's batch at that offset, or nil. start is the log start offset.
func (m *Missing) explainsRecords(log *partition.Partition, old, copied *storedBatch, start int64, compacts bool) bool {
	aborted := isAborted(log, &old.Header)
	if old.IsTransactional() {
		m.lastAborted[old.ProducerID] = aborted
	}
	if copied != nil {
		if copied.IsControl() {
			return false
		}
		identical := copied.CRC == old.CRC
		noneThinned := !compacts && copied.Count >= old.Count
		straddlesStart := old.BaseOffset < start // each replica erases the deleted part of that batch at its own time
		if identical || noneThinned || straddlesStart {
			return true
		}
	}
	if compacts && aborted { // compaction removes aborted batches
		return true
	}
	return m.explainsEachRecord(log, old, copied, start, compacts)
}

// explainsEachRecord is explainsRecords for a batch whose header does not decide. An absent record that a later one may
// have superseded passes here, and is left to search.
func (m *Missing) explainsEachRecord(log *partition.Partition, old, copied *storedBatch, start int64, compacts bool) bool {
	held := map[int64]bool{}
	if copied != nil {
		eachRecord(&copied.Header, copied.raw, func(rec batch.Record) { held[rec.Offset] = true })
	}
	explained := true
	readable := eachRecord(&old.Header, old.raw, func(rec batch.Record) {
		if held[rec.Offset] || rec.Offset < start || m.Finished.Has(&rec) {
			return
		}
		switch {
		case !compacts || rec.Key == nil || len(m.absent) >= absentKeysMax:
			explained = false
		case rec.Value == nil && rec.Offset < log.Erased(): // an expired tombstone also explains its key's earlier records
			delete(m.absent, m.hasher.Hash(rec.Key))
		default:
			m.absent[m.hasher.Hash(rec.Key)] = rec.Offset
			m.searchFrom = min(m.searchFrom, rec.Offset)
		}
	})
	return readable && explained
}

// search reads about bytesMax of the log for records that supersede the absent ones. It ends at the log's first open
// transaction, which compaction has not passed, or else at the log's end. The records that are still absent then are
// missing.
func (m *Missing) search(log *partition.Partition, bytesMax int64) (done bool, err error) {
	end := log.Txns.StableEnd()
	var buf []byte
	for len(m.absent) > 0 && max(m.searchFrom, log.LogStart()) < end {
		if bytesMax <= 0 {
			return false, nil
		}
		if buf, err = log.Read(buf[:0], max(m.searchFrom, log.LogStart()), 1<<20, end); err != nil {
			return false, err
		}
		if len(buf) == 0 {
			break
		}
		if err := m.dropSuperseded(log, buf); err != nil {
			return false, err
		}
		bytesMax -= int64(len(buf))
	}

	for _, offset := range m.absent {
		if offset >= log.LogStart() {
			m.addGap(partition.Range{From: offset, End: offset + 1})
		}
	}
	clear(m.absent)
	return true, nil
}

// dropSuperseded removes the keys from m.absent that have a later record in these batches of the new copy.
func (m *Missing) dropSuperseded(log *partition.Partition, batches []byte) error {
	for len(batches) > 0 {
		h, b, rest, err := batch.Cut(batches)
		if err != nil {
			return err
		}
		batches = rest
		m.searchFrom = h.NextOffset()
		if h.IsControl() || isAborted(log, &h) {
			continue
		}
		eachRecord(&h, b, func(rec batch.Record) {
			if key := m.hasher.Hash(rec.Key); rec.Key != nil && m.absent[key] < rec.Offset {
				delete(m.absent, key)
			}
		})
	}
	return nil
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
