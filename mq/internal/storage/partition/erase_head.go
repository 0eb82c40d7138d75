package partition

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
)

// The head of a log is its segments that begin below the log start. The records below the log start are dead: no client
// can read them, but their bytes are still there. Eraser replaces the head by a copy without them. Invariant: a replay
// of the copy gives the same producers and leader epochs.
//
//  1. hasDead finds out whether a copy is needed.
//  2. replaceHead begins a wal.Replacement: new contents for some sealed segments, which are swapped in atomically.
//  3. copyTo fills it: first with stubs, which are each producer's last dead batches without their records, and then
//     with the live batches.
//
// A "marker" is the control batch that ends a transaction.

// A segment is copied into headPieces smaller ones, of headPieceMin bytes at least. When the log start moves on by
// small steps, only one of those is copied again.
const (
	headPieces   = 16
	headPieceMin = 64 << 10
)

// withoutDead returns a batch without its records below start, and whether it had any. Markers stay, and so does a
// batch that reaches above start and cannot be decoded.
func withoutDead(h *batch.Header, b []byte, start int64) ([]byte, bool) {
	switch {
	case h.BaseOffset >= start || h.IsControl() || h.Count == 0:
		return b, false
	case h.NextOffset() <= start:
		return batch.AppendReduced(nil, *h, nil, batch.None, 0, 0), true
	}

	return retainRecords(h, b, func(r *batch.Record) bool { return r.Offset >= start })
}

// uncompressed returns the records of a batch.
func uncompressed(h *batch.Header, b []byte) ([]byte, error) {
	if h.Codec() == batch.None {
		return batch.Section(b), nil
	}
	return codec.Decompress(nil, batch.Section(b), h.Codec(), 0)
}

// retainRecords returns a batch with only the records that keep selects, and whether it had others. A batch that cannot
// be decoded stays as it is.
func retainRecords(h *batch.Header, b []byte, keep func(*batch.Record) bool) ([]byte, bool) {
	section, err := uncompressed(h, b)
	if err != nil {
		return b, false
	}
	records, n, latest, err := batch.Retain(nil, h, section, keep)
	if err != nil || n == h.Count {
		return b, false
	}

	compression := batch.None
	if n > 0 && h.Codec() != batch.None {
		packed, err := codec.Compress(nil, records, h.Codec(), 0)
		if smaller := err == nil && len(packed) < len(records); smaller {
			compression = h.Codec()
			records = packed
		}
	}
	return batch.AppendReduced(nil, *h, records, compression, n, latest), true
}

// logHead is the segments of a log that begin below the log start.
type logHead struct {
	log    *wal.Log
	start  int64
	budget packfs.Budget // paces the I/O, and reserves disk space
	closed func() bool   // reports whether the work must be given up
}

// hasDead reports whether the segments hold records below the log start.
func (head logHead) hasDead() (dead bool, err error) {
	if first, ok := head.log.First(); !ok || int64(first) >= head.start {
		return false, nil
	}
	err = eachBatch(head.log, Range{0, head.start}, head.closed, head.budget.Pace, func(h *batch.Header, b []byte) (bool, error) {
		_, dead = withoutDead(h, b, head.start)
		return !dead, nil
	})
	return dead, err
}

// replaceHead begins the replacement of the segments that begin below start. It seals the active one if that is among
// them.
func replaceHead(l *wal.Log, start int64) (r *wal.Replacement, err error) {
	all := l.Segments()
	n := len(all) // how many segments begin below start
	if i := slices.IndexFunc(all, func(s wal.SegmentInfo) bool { return int64(s.First) >= start }); i >= 0 {
		n = i
	}

	switch n {
	case 0:
		return nil, wal.ErrGone
	case len(all): // only a tail replacement may include the segment of the log's last record
		if err := l.Roll(); err != nil {
			return nil, err
		}
		r, err = l.NewTailReplacement(0, wal.KeyMax)
	default:
		if err := l.Sync(); err != nil { // only durable segments can be replaced
			return nil, err
		}
		r, err = l.NewReplacement(0, all[n-1].Last)
	}
	if err != nil {
		return nil, err
	}
	if run := r.Segments(); run[len(run)-1].Last < all[n-1].Last { // the log has changed meanwhile
		r.Abort()
		return nil, wal.ErrGone
	}
	return r, nil
}

// copyTo fills the replacement: first with the stubs of the batches below the log start, then with all other batches.
func (head logHead) copyTo(r *wal.Replacement, stubs *stubs) error {
	run := r.Segments()
	liveBytes := int64(0) // the dead batches are subtracted as they are read
	for _, s := range run {
		liveBytes += s.Bytes
	}

	inDeadPrefix := true
	replaced := Range{0, int64(run[len(run)-1].Last) + 1}
	err := eachBatch(head.log, replaced, head.closed, head.budget.Pace, func(h *batch.Header, b []byte) (bool, error) {
		kept, _ := withoutDead(h, b, head.start)
		rec := wal.Record{Key: uint64(h.BaseOffset), Payload: kept}
		if inDeadPrefix && h.NextOffset() <= head.start {
			liveBytes -= int64(len(b))
			stubs.see(h, rec)
			return true, nil
		}
		if inDeadPrefix { // this is the first live batch
			inDeadPrefix = false
			if err := head.beginCopy(r, stubs, liveBytes); err != nil {
				return false, err
			}
		}
		return true, r.Append(rec)
	})
	if err != nil || !inDeadPrefix {
		return err
	}
	return head.beginCopy(r, stubs, liveBytes) // all batches were dead
}

// beginCopy reserves space for the live batches, and writes the stubs. Both are known only after the last dead batch.
func (head logHead) beginCopy(r *wal.Replacement, stubs *stubs, liveBytes int64) error {
	r.SetSegmentBytes(max(liveBytes/headPieces, headPieceMin))
	if err := head.budget.Reserve(liveBytes); err != nil {
		return err
	}
	return r.Append(stubs.records()...)
}

// stubsMax is how many batches of a producer stay below the log start: the last windowLen, by which the log recognizes
// retries, and a marker for each.
const stubsMax = 2 * windowLen

// stubs collects the emptied batches that stay below the log start, for a replay after a truncation or a lost
// checkpoint. Each producer keeps a suffix of its batches, so no transaction loses its marker.
type stubs struct {
	producers map[int64]*producerStubs
	last      *wal.Record // tells the leader epoch at the log start, and may be the log's last batch
}

type producerStubs struct {
	olderMarker []stub // at most one: the last marker before recent, which tells the coordinator's epoch
	recent      []stub
}

type stub struct {
	wal.Record
	control bool
}

// newStubs prepares for the producers that the log remembers.
func newStubs(producers producerTable) *stubs {
	s := &stubs{producers: make(map[int64]*producerStubs, len(producers))}
	for id := range producers {
		s.producers[id] = &producerStubs{}
	}
	return s
}

// see takes the next batch below the log start, without its records.
func (s *stubs) see(h *batch.Header, rec wal.Record) {
	rec.Payload = bytes.Clone(rec.Payload)
	s.last = &rec
	q := s.producers[h.ProducerID]
	if q == nil { // the batch has no producer that the log remembers
		return
	}
	if len(q.recent) == stubsMax {
		if q.recent[0].control {
			q.olderMarker = append(q.olderMarker[:0], q.recent[0])
		}
		q.recent = slices.Delete(q.recent, 0, 1)
	}
	q.recent = append(q.recent, stub{rec, h.IsControl()})
}

// records returns the batches that stay, in order.
func (s *stubs) records() (all []wal.Record) {
	for _, q := range s.producers {
		for _, b := range slices.Concat(q.olderMarker, q.recent) {
			all = append(all, b.Record)
		}
	}
	if s.last != nil {
		all = append(all, *s.last)
	}
	slices.SortFunc(all, func(a, b wal.Record) int { return cmp.Compare(a.Key, b.Key) })
	return slices.CompactFunc(all, func(a, b wal.Record) bool { return a.Key == b.Key })
}
