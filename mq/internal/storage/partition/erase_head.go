package partition

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/storage/packfs"
	"github.com/vivarium-go/vivarium/wal"
)

// A segment is copied into headPieces smaller ones, of headPieceMin bytes at least. When the log start moves on by
// small steps, only one of those is copied again.
const (
	headPieces   = 16
	headPieceMin = 1 << 20
)

// eachBatch calls fn with the log's batches from the first on that begin below an offset, until fn returns false.
func (p *Partition) eachBatch(l *wal.Log, below int64, budget packfs.Budget, fn func(h *batch.Header, b []byte) (bool, error)) error {
	r := l.NewReader(0)
	defer r.Close()
	for !p.isClosed() {
		rec, err := r.Next()
		if errors.Is(err, io.EOF) || (err == nil && rec.Key >= uint64(below)) {
			return nil
		}
		if err != nil {
			return err
		}
		h, err := recordHeader(rec)
		if err != nil {
			return err
		}
		if more, err := fn(&h, rec.Payload); !more || err != nil {
			return err
		}
		if err := budget.Pace(len(rec.Payload)); err != nil {
			return err
		}
	}
	return ErrClosed
}

// withoutDead returns a batch without its records below start, and whether it had any. Markers stay, and so does a
// batch that reaches above start and cannot be decoded.
func withoutDead(h *batch.Header, b []byte, start int64) ([]byte, bool) {
	switch {
	case h.BaseOffset >= start || h.IsControl() || h.Count == 0:
		return b, false
	case h.NextOffset() <= start:
		return batch.AppendReduced(nil, *h, nil, batch.None, 0, 0), true
	}
	section, use := batch.Section(b), batch.None
	if h.Codec() != batch.None {
		var err error
		if section, err = codec.Decompress(nil, section, h.Codec(), 0); err != nil {
			return b, false
		}
	}
	records, n, latest, err := batch.Retain(nil, h, section, func(r *batch.Record) bool { return r.Offset >= start })
	if err != nil || n == h.Count {
		return b, false
	}
	if n > 0 && h.Codec() != batch.None {
		if packed, err := codec.Compress(nil, records, h.Codec(), 0); err == nil && len(packed) < len(records) {
			use, records = h.Codec(), packed
		}
	}
	return batch.AppendReduced(nil, *h, records, use, n, latest), true
}

// hasDead reports whether the log's segments hold records below start.
func (p *Partition) hasDead(l *wal.Log, start int64, budget packfs.Budget) (dead bool, err error) {
	if first, ok := l.First(); !ok || int64(first) >= start {
		return false, nil
	}
	err = p.eachBatch(l, start, budget, func(h *batch.Header, b []byte) (bool, error) {
		_, dead = withoutDead(h, b, start)
		return !dead, nil
	})
	return dead, err
}

// eraseHead replaces the segments that hold records below start, and reports whether there were any.
func (p *Partition) eraseHead(l *wal.Log, start int64, budget packfs.Budget) (rewritten bool, err error) {
	if dead, err := p.hasDead(l, start, budget); !dead || err != nil {
		return false, err
	}
	if err := budget.Reserve(0); err != nil {
		return false, err
	}
	if err := p.markDirty(); err != nil {
		return false, err
	}
	r, err := replaceHead(l, start)
	if err != nil {
		return false, err
	}
	defer r.Abort()
	if err := p.copyHead(l, r, start, budget); err != nil {
		return false, err
	}
	err = p.commitHead(l, r, start)
	return err == nil, err
}

// replaceHead begins the replacement of the segments that begin below start. It seals the active one if that is among
// them.
func replaceHead(l *wal.Log, start int64) (r *wal.Replacement, err error) {
	all := l.Segments()
	n := len(all)
	if i := slices.IndexFunc(all, func(s wal.SegmentInfo) bool { return int64(s.First) >= start }); i >= 0 {
		n = i
	}
	switch n {
	case 0:
		return nil, wal.ErrGone
	case len(all):
		if err = l.Roll(); err == nil {
			r, err = l.NewTailReplacement(0, wal.KeyMax)
		}
	default:
		if err = l.Sync(); err == nil {
			r, err = l.NewReplacement(0, all[n-1].Last)
		}
	}
	if err != nil {
		return nil, err
	}
	if run := r.Segments(); run[len(run)-1].Last < all[n-1].Last {
		r.Abort()
		return nil, wal.ErrGone
	}
	return r, nil
}

// copyHead fills the replacement: first what stays of the batches below start, then all others.
func (p *Partition) copyHead(l *wal.Log, r *wal.Replacement, start int64, budget packfs.Budget) error {
	run, rest := r.Segments(), int64(0)
	for _, s := range run {
		rest += s.Bytes
	}
	stubs := p.newStubs()
	beginCopy := func() error {
		if stubs == nil {
			return nil
		}
		records := stubs.records()
		stubs = nil
		r.SetSegmentBytes(max(rest/headPieces, headPieceMin))
		if err := budget.Reserve(rest); err != nil {
			return err
		}
		return r.Append(records...)
	}
	err := p.eachBatch(l, int64(run[len(run)-1].Last)+1, budget, func(h *batch.Header, b []byte) (bool, error) {
		kept, _ := withoutDead(h, b, start)
		rec := wal.Record{Key: uint64(h.BaseOffset), Payload: kept}
		if stubs != nil && h.NextOffset() <= start {
			rest -= int64(len(b))
			stubs.see(h, rec)
			return true, nil
		}
		if err := beginCopy(); err != nil {
			return false, err
		}
		return true, r.Append(rec)
	})
	if err != nil {
		return err
	}
	return beginCopy()
}

// commitHead swaps the replacement in, unless the log was truncated since Erase began.
func (p *Partition) commitHead(l *wal.Log, r *wal.Replacement, start int64) error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	p.mu.Lock()
	truncated := p.mu.gen != p.erasure.gen
	p.mu.Unlock()
	if truncated {
		return wal.ErrGone
	}
	// The last checkpoint may end with a batch that goes now, and know producers of segments that went before.
	if err := p.checkpointNow(); err != nil {
		return err
	}
	if err := p.advanceInherited(start); err != nil {
		return err
	}
	if err := r.Commit(); err != nil {
		return err
	}
	closeCursors(p.takeCursors())
	if reduced, err := p.rereadLast(l, start); !reduced || err != nil {
		return err
	}
	return p.checkpointNow() // earlier releases ignore one with the old checksum
}

// advanceInherited brings the inherited producers up to start. Otherwise one might have a transaction open whose marker
// is about to go.
func (p *Partition) advanceInherited(start int64) error {
	if old := p.loadInherited(); len(old.producers) == 0 || old.below >= start {
		return nil
	}
	p.mu.Lock()
	now := p.mu.st.producersBelow(start)
	p.mu.Unlock()
	return p.saveInherited(now)
}

// rereadLast updates the state's checksum of the last batch if that begins below start, and reports whether it does.
func (p *Partition) rereadLast(l *wal.Log, start int64) (bool, error) {
	p.change.lock()
	defer p.change.unlock()
	st := p.state()
	if st.lastBase >= start {
		return false, nil
	}
	h, err := headerAt(l, st.lastBase)
	if err != nil {
		return false, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	st.lastCRC = h.CRC
	return true, nil
}

// checkpointNow writes a checkpoint even if nothing was appended since the last. The caller holds upkeep.
func (p *Partition) checkpointNow() error {
	p.change.lock()
	p.sinceCkpt = max(p.sinceCkpt, 1)
	p.change.unlock()
	return p.checkpoint(1)
}

// stubsMax is how many batches of a producer stay below the log start: those of its window, each with a marker.
const stubsMax = 2 * windowLen

// stubs collects the emptied batches that stay below the log start, for a replay after a truncation or a lost
// checkpoint. Each producer keeps a suffix of its batches, so no transaction loses its marker.
type stubs struct {
	producers map[int64]*producerStubs
	last      *wal.Record // tells the leader epoch at the log start, and may be the log's last batch
}

type producerStubs struct {
	marker []stub // the last one before recent, if any; it tells the coordinator's epoch
	recent []stub
}

type stub struct {
	wal.Record
	control bool
}

// newStubs prepares for the producers that the log remembers.
func (p *Partition) newStubs() *stubs {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &stubs{producers: make(map[int64]*producerStubs, len(p.mu.st.producers))}
	for id := range p.mu.st.producers {
		s.producers[id] = &producerStubs{}
	}
	return s
}

// see takes the next batch below the log start, without its records.
func (s *stubs) see(h *batch.Header, rec wal.Record) {
	rec.Payload = bytes.Clone(rec.Payload)
	s.last = &rec
	q := s.producers[h.ProducerID]
	if q == nil {
		return
	}
	if len(q.recent) == stubsMax {
		if q.recent[0].control {
			q.marker = append(q.marker[:0], q.recent[0])
		}
		q.recent = slices.Delete(q.recent, 0, 1)
	}
	q.recent = append(q.recent, stub{rec, h.IsControl()})
}

// records returns the batches that stay, in order.
func (s *stubs) records() (all []wal.Record) {
	for _, q := range s.producers {
		for _, b := range slices.Concat(q.marker, q.recent) {
			all = append(all, b.Record)
		}
	}
	if s.last != nil {
		all = append(all, *s.last)
	}
	slices.SortFunc(all, func(a, b wal.Record) int { return cmp.Compare(a.Key, b.Key) })
	return slices.CompactFunc(all, func(a, b wal.Record) bool { return a.Key == b.Key })
}
