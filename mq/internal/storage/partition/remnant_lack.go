package partition

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/superseded"
)

// A log that was copied from a salvaged one, at first or second hand, lacks records and markers in its midst, and so
// does a compacted log. Only the contents tell them apart: compaction removes a record if it is aborted, if a later one
// has its key, or if it is a tombstone below Erased. A record whose absence nothing explains counts as lacking.

// Lack is what a log neither has nor has deleted of a remnant's batches. The End of an empty range is 0.
type Lack struct {
	// Range spans all of them.
	Range
	// Gaps says that some are missing in the midst of a history that both share.
	Gaps bool

	// absent has the offset of each key's last record that a compacted log lacks, until a later one is found.
	absent map[superseded.Hash]int64
	hasher superseded.Hasher
	// searched is the offset from which the log has yet to be searched for later ones.
	searched int64
	// aborted are the producers whose last batch the log counts as aborted.
	aborted map[int64]bool
}

func (l *Lack) add(r Range) {
	if l.End > 0 {
		r = Range{min(l.From, r.From), max(l.End, r.End)}
	}
	l.Range = r
}

func (l *Lack) addGap(r Range) {
	l.add(r)
	l.Gaps = true
}

// Lacking compares about bytesMax of the batches from an offset on with a log, and adds to lack. It returns the offset
// at which to go on: math.MaxInt64 once lack is complete. compacts says that compaction may have thinned the log.
func (r *Remnant) Lacking(log *Partition, lack *Lack, offset, bytesMax int64, compacts bool) (next int64, err error) {
	if lack.absent == nil {
		lack.absent, lack.aborted, lack.searched = map[superseded.Hash]int64{}, map[int64]bool{}, math.MaxInt64
		lack.hasher = superseded.NewHasher()
	}
	var has []byte
	_, err = r.Skip(offset, math.MaxInt64)
	for next = offset; err == nil && r.raw != nil && bytesMax > 0; err = r.step() {
		h := &r.head
		span := Range{max(h.BaseOffset, log.LogStart()), h.NextOffset()}
		switch epoch := log.EpochAt(span.From); {
		case span.From >= span.End:
		case span.End > log.LEO() || (epoch >= 0 && epoch != h.LeaderEpoch):
			lack.add(span)
		case h.Count > 0:
			if has, err = log.Read(has[:0], span.From, 1, math.MaxInt64); err != nil && !errors.Is(err, ErrOffsetOutOfRange) {
				return next, err
			}
			if !lack.accounts(log, h, r.raw, has, compacts) {
				lack.addGap(span)
			}
		}
		next, bytesMax = span.End, bytesMax-int64(len(r.raw))
	}
	if err != nil || r.raw != nil {
		return next, err
	}
	if done, err := lack.search(log, bytesMax); !done {
		return next, err
	}
	return math.MaxInt64, nil
}

// accounts reports whether a log holds the batch want, or may have compacted what it lacks of it. has is the log's
// first batch from there on.
func (l *Lack) accounts(log *Partition, h *batch.Header, want, has []byte, compacts bool) bool {
	start := log.LogStart()
	if h.NextOffset() <= start { // retention has passed by
		return true
	}
	got, err := batch.ParseHeader(has)
	there := err == nil && got.BaseOffset <= max(h.BaseOffset, start)
	if h.IsControl() {
		marker, _ := batch.ParseMarker(*h, want)
		reversed := marker.Type == batch.Commit && l.aborted[h.ProducerID]
		delete(l.aborted, h.ProducerID)
		if reversed || !there {
			return !reversed && compacts && h.BaseOffset < log.Erased()
		}
		other, err := batch.ParseMarker(got, has)
		return got.IsControl() && err == nil && got.ProducerID == h.ProducerID && other.Type == marker.Type
	}
	aborted := isAborted(log, h)
	if h.IsTransactional() {
		l.aborted[h.ProducerID] = aborted
	}
	erased := h.BaseOffset < start // each replica erases the beginning of its first batch at its own time
	switch {
	case there && got.IsControl():
		return false
	case there && ((got.Count >= h.Count && !compacts) || got.CRC == h.CRC || erased):
		return true
	case !compacts || aborted:
		return compacts
	}
	held := map[int64]bool{}
	if there {
		eachRecord(&got, has, func(rec batch.Record) { held[rec.Offset] = true })
	}
	explained := true
	return eachRecord(h, want, func(rec batch.Record) {
		switch {
		case held[rec.Offset] || rec.Offset < start:
		case rec.Key == nil || len(l.absent) >= compactKeysMax:
			explained = false
		case rec.Value == nil && rec.Offset < log.Erased():
			delete(l.absent, l.hasher.Hash(rec.Key))
		default:
			l.absent[l.hasher.Hash(rec.Key)], l.searched = rec.Offset, min(l.searched, rec.Offset)
		}
	}) && explained
}

// search reads about bytesMax of the log for records that supersede the absent ones. The rest is lacking at the
// log's end, or at its first open transaction, which may yet be aborted and which compaction has not passed.
func (l *Lack) search(log *Partition, bytesMax int64) (done bool, err error) {
	end := log.LEO()
	log.mu.Lock()
	end = log.mu.st.txns.lastStable(end)
	log.mu.Unlock()
	for buf := []byte(nil); len(l.absent) > 0 && max(l.searched, log.LogStart()) < end; bytesMax -= int64(len(buf)) {
		if bytesMax <= 0 {
			return false, nil
		}
		if buf, err = log.Read(buf[:0], max(l.searched, log.LogStart()), 1<<20, end); err != nil {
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
			rest, l.searched = after, h.NextOffset()
			if h.IsControl() || isAborted(log, &h) {
				continue
			}
			eachRecord(&h, b, func(rec batch.Record) {
				if key := l.hasher.Hash(rec.Key); rec.Key != nil && l.absent[key] < rec.Offset {
					delete(l.absent, key)
				}
			})
		}
	}
	for _, offset := range l.absent {
		if offset >= log.LogStart() {
			l.addGap(Range{offset, offset + 1})
		}
	}
	clear(l.absent)
	return true, nil
}

// isAborted reports whether a log counts a batch of records as aborted.
func isAborted(log *Partition, h *batch.Header) bool {
	return h.IsTransactional() && slices.ContainsFunc(log.Aborted(nil, h.BaseOffset, h.NextOffset()), func(a batch.AbortedTxn) bool {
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
