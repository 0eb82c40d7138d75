package partition

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// A log rebuilds its producers' state by replaying its batches. But it must recognize a producer's retry even after
// that producer's batches were deleted, so it "inherits" such producers from the file "producers".
// Invariant: that file describes only batches below an offset that the log has reached.
//
//  1. producersBelow extracts the producers as of the log start. A leader sends them to a follower that starts over.
//  2. saveInherited stores them before the log is truncated or emptied.
//  3. A replay calls inherit when it reaches that offset.
//
// Of each producer the state keeps the latest batches, oldest first, in window[:batchCount], each with its first
// sequence number (First) and its offsets [Base, End). It also keeps the offsets of the last transaction marker and of
// the open transaction's start, or -1.

const (
	inheritedFile  = "producers"
	inheritedMagic = "VVPP"
	// inheritedBytesMax bounds what a leader sends to a follower: some 60,000 producers of one batch each.
	inheritedBytesMax = 2 << 20
)

// inherited holds the producers of the batches below an offset. A log that lacks those batches cannot replay them, so
// it keeps their producers in a file, and a follower gets them from its leader. Earlier releases do neither.
type inherited struct {
	below     int64
	producers map[int64]*producer
}

// asOf returns a copy of the producer without what happened at an offset or later.
func (p *producer) asOf(offset int64) producer {
	q := *p
	for q.batchCount > 0 && q.window[q.batchCount-1].End > offset {
		q.batchCount--
		q.window[q.batchCount] = sequenceRange{}
	}
	if q.markerOffset >= offset {
		q.markerOffset = -1
		q.coordinatorEpoch = -1
	}
	if q.txnStart >= offset {
		q.txnStart = -1
	}
	if q.batchCount > 0 && q.batchCount < p.batchCount {
		q.lastTimestamp = q.window[q.batchCount-1].Timestamp
	}
	return q
}

// producersBelow returns copies of the producers as they were at an offset, as far as the state still tells.
func (s *state) producersBelow(offset int64) inherited {
	out := inherited{offset, map[int64]*producer{}}
	for id, p := range s.producers {
		past := p.asOf(offset)
		// If the window has only batches from offset on, and does not begin at sequence 0, then earlier batches have
		// dropped out of it. Such a producer is left out: the log accepts any sequence from an unknown producer, but
		// would expect 0 from a known one without batches.
		droppedOut := past.batchCount == 0 && p.batchCount > 0 && p.window[0].First != 0
		hasHistory := past.batchCount > 0 || past.markerOffset >= 0 || past.txnStart >= 0
		if hasHistory && !droppedOut {
			out.producers[id] = &past
		}
	}
	return out
}

// inherit adds the producers and batches that the state does not know yet. The state must not have applied a batch that
// begins at in.below or later.
func (s *state) inherit(in inherited) {
	for id, old := range in.producers {
		switch p := s.producers[id]; {
		case p == nil:
			s.producers[id] = old
			if old.txnStart >= 0 {
				s.txns.open = append(s.txns.open, old.txnStart)
			}
		case p.epoch == old.epoch:
			// The inherited batches go before the replayed ones, and the window keeps the newest.
			replayed := func(w sequenceRange) bool { return p.batchCount > 0 && w.End > p.window[0].Base }
			older := slices.DeleteFunc(old.window[:old.batchCount], replayed)
			all := slices.Concat(older, p.window[:p.batchCount])
			newest := all[max(len(all)-windowLen, 0):]
			copy(p.window[:], newest)
			p.batchCount = uint8(len(newest))
		}
	}
	slices.Sort(s.txns.open)
}

// encode writes the most recent producers that fit into about bytesMax.
func (in inherited) encode(bytesMax int) []byte {
	ids := slices.SortedFunc(maps.Keys(in.producers), func(a, b int64) int {
		return cmp.Or(cmp.Compare(in.producers[b].end(), in.producers[a].end()), cmp.Compare(a, b))
	})
	return frameFile(inheritedMagic, formatV1, func(b []byte) []byte {
		b = binary.AppendVarint(b, in.below)
		for i := 0; i < len(ids) && len(b) < bytesMax; i++ {
			p := in.producers[ids[i]]
			b = binary.AppendVarint(b, ids[i])
			b = p.encode(b)
			b = binary.AppendVarint(b, p.markerOffset)
		}
		return b
	})
}

func decodeInherited(b []byte) (inherited, error) {
	_, b, err := unframeFile(inheritedMagic, formatV1, b)
	if err != nil {
		return inherited{}, err
	}
	f := fieldReader{binread.New(b, ErrCorrupt)}
	in := inherited{f.Varint(), map[int64]*producer{}}
	for f.Len() > 0 {
		id := f.Varint()
		p := f.producer()
		p.markerOffset = f.Varint()
		if p.end() > in.below || p.txnStart >= in.below {
			return inherited{}, fmt.Errorf("%w: producer id %d is not below offset %d", ErrCorrupt, id, in.below)
		}
		in.producers[id] = p
	}
	if f.Err() != nil || in.below < 0 {
		return inherited{}, fmt.Errorf("%w: list of producers", ErrCorrupt)
	}
	return in, nil
}

// ProducersBelow encodes the producers of the batches below an offset, or returns nil if there are none. A follower
// that will not get those batches passes the result to StartOver.
func (p *Partition) ProducersBelow(offset int64) []byte {
	if offset <= 0 {
		return nil
	}
	p.live.mu.Lock()
	in := p.live.state.producersBelow(offset)
	p.live.mu.Unlock()
	if len(in.producers) == 0 {
		return nil
	}
	return in.encode(inheritedBytesMax)
}

// leadersProducers decodes the producers that a leader has sent for a log that is to start at an offset. If they are
// missing or invalid, it returns none. The follower's own producers are no substitute: they are outdated, and the log
// would refuse their next batches.
func (p *Partition) leadersProducers(offset int64, sent []byte) inherited {
	if len(sent) == 0 {
		return inherited{}
	}
	in, err := decodeInherited(sent)
	if wrongOffset := err == nil && in.below != offset; wrongOffset {
		err = fmt.Errorf("they are those below offset %d, not %d", in.below, offset)
	}
	if err != nil {
		p.store.cfg.Logger.Warn("the leader's producers are ignored", "dir", p.store.cfg.Dir, "err", err)
		return inherited{}
	}
	return in
}

// saveInherited durably replaces the file, before the log is cut. It removes the file if there are no producers or no
// space for them: a full disk must not keep a follower from cutting its log.
func (d *directory) saveInherited(in inherited) error {
	name := d.path(inheritedFile)
	if len(in.producers) > 0 {
		err := vfs.WriteFile(d.cfg.FS, name, in.encode(math.MaxInt))
		if !vfs.Exhausted(err) {
			return err
		}
		d.cfg.Logger.Warn("the producers of deleted batches cannot be saved", "dir", d.cfg.Dir, "err", err)
	}

	if err := vfs.Remove(d.cfg.FS, name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// readInherited returns the content of the file. A missing one has no producers.
func readInherited(fsys vfs.FS, name string) (inherited, error) {
	b, err := vfs.ReadFile(fsys, name, stateFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return inherited{}, nil
	}
	if err != nil {
		return inherited{}, err
	}
	return decodeInherited(b)
}

// loadInherited returns the content of the file. It logs an unreadable file, and treats it as empty.
func (d *directory) loadInherited() inherited {
	if d.lacks(inheritedFile) {
		return inherited{}
	}
	in, err := readInherited(d.cfg.FS, d.path(inheritedFile))
	if err != nil {
		d.cfg.Logger.Warn("partition checkpoint ignored", "dir", d.cfg.Dir, "file", inheritedFile, "err", err)
	}
	return in
}

// dropInheritedAbove removes the file if it reaches above the end of a recovered log: other batches will get those
// offsets.
func (d *directory) dropInheritedAbove(end int64) error {
	if d.loadInherited().below <= end {
		return nil
	}
	return d.saveInherited(inherited{})
}
