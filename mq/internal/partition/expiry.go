package partition

import (
	"errors"
	"io"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/wal"
)

// segmentTime is the largest timestamp of one segment, as far as that has been read.
type segmentTime struct {
	id, gen uint64 // of the segment and of the log
	next    int64  // the offset up to which it has been read
	largest int64
	untimed bool // a batch has no timestamp, or one that cannot be meant
}

// expired says, under upkeep, whether all records of a segment are from before the
// cutoff; next is the first offset after it.
//
// As a rule the time index tells. But its bound also covers records that have gone,
// and up to indexBytes of later ones, which on a quiet topic are those of months. So
// a segment that the index would keep is read once, if it is small or was written
// before the cutoff.
func (p *Partition) expired(l *wal.Log, seg *wal.SegmentInfo, next, cutoff int64) (bool, error) {
	p.mu.Lock()
	bound, gen := p.mu.st.latest(seg, next), p.mu.gen
	p.mu.Unlock()
	if bound < cutoff || next <= p.logStart.Load() {
		return true, nil
	}
	if seg.LastAppend >= cutoff && (!seg.Sealed || seg.Bytes > indexBytes) {
		return false, nil
	}
	t := &p.oldest
	if t.id != seg.ID || t.gen != gen {
		*t = segmentTime{id: seg.ID, gen: gen, next: int64(seg.First), largest: math.MinInt64}
	}
	if err := t.read(l, seg, next, cutoff); err != nil {
		return false, err
	}
	return t.largest < cutoff && (!t.untimed || seg.LastAppend < cutoff), nil
}

// read goes on through the batches below next, until one is not from before the cutoff.
func (t *segmentTime) read(l *wal.Log, seg *wal.SegmentInfo, next, cutoff int64) error {
	r := l.NewReader(uint64(t.next))
	defer r.Close()
	for t.next < next && t.largest < cutoff {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) || err == nil && rec.Key >= uint64(next) {
			return nil
		}
		if err != nil {
			return err
		}
		h, err := recordHeader(rec)
		if err != nil {
			return err
		}
		if t.next = h.NextOffset(); h.MaxTimestamp == batch.NoTimestamp || h.MaxTimestamp > seg.LastAppend+aheadMax {
			t.untimed = true
		} else {
			t.largest = max(t.largest, h.MaxTimestamp)
		}
	}
	return nil
}
