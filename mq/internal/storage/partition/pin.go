package partition

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

var errPinCut = errors.New("partition: the log was truncated after it was pinned")

// Pin keeps a log's batches on disk for a backup that reads them in order. Retention and deletion still raise the log
// start, so clients see no difference. Compaction and erasure wait. One goroutine at a time uses a Pin.
//
// A compaction that is already under way does no harm. It works below an earlier high watermark, and removes a
// tombstone only if an earlier compaction has removed the key's values.
type Pin struct {
	// Start is the log start offset at the time of pinning, and Producers what ProducersBelow returned for it.
	Start     int64
	Producers []byte

	p   *Partition
	end int64 // the log end at that time
	// The partition's mutex guards these: the first offset that is still needed, and the lowest truncation so far.
	from, cutAt int64
}

// Pin pins the log from its start on. It waits for no I/O.
func (p *Partition) Pin() *Pin {
	p.mu.Lock()
	start := p.logStart.Load()
	k := &Pin{Start: start, p: p, end: p.leo.Load(), from: start, cutAt: math.MaxInt64}
	p.mu.pins = append(p.mu.pins, k)
	p.mu.Unlock()
	k.Producers = p.ProducersBelow(start)
	return k
}

// pinnedFrom returns the lowest offset that a pin needs, or math.MaxInt64 if there is no pin.
func (p *Partition) pinnedFrom() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	from := int64(math.MaxInt64)
	for _, k := range p.mu.pins {
		from = min(from, k.from)
	}
	return from
}

// cutPinsLocked tells the pins about a truncation. st is the state after it.
func (p *Partition) cutPinsLocked(st *state) {
	for _, k := range p.mu.pins {
		k.cutAt = min(k.cutAt, st.end)
		if st.lastBase < 0 {
			k.cutAt = 0
		}
	}
}

// Read is Partition.Read that also reaches below the log start. It gives up the batches below from, and leaves out the
// records below Start. It fails if the log has been truncated below upTo.
func (k *Pin) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	p := k.p
	p.mu.Lock()
	passed := from < k.from
	k.from = max(k.from, from)
	p.mu.Unlock()
	if passed {
		return dst, ErrOffsetOutOfRange
	}

	out, err := p.readRetrying(dst, from, maxBytes, upTo, nil, true)
	p.mu.Lock()
	cut := k.cutAt < upTo
	p.mu.Unlock()
	if cut {
		return dst, errPinCut
	}
	if err != nil || len(out) == len(dst) {
		return out, err
	}

	h, first, rest, err := batch.Cut(out[len(dst):])
	if err != nil {
		return dst, err
	}
	if live, reduced := withoutDead(&h, first, k.Start); reduced {
		out = slices.Concat(dst, live, rest)
	}
	return out, nil
}

// Kept returns the size of the segments that the pin may be keeping: those below the log start, and those that a
// compacted log has begun since it was pinned.
func (k *Pin) Kept() (bytes int64) {
	p := k.p
	p.mu.Lock()
	from := k.from
	p.mu.Unlock()
	l, start, compacts := p.log.Load(), p.logStart.Load(), p.settings.Load().Compacts
	if l == nil || (from >= start && !compacts) {
		return 0
	}

	segments := l.Segments()
	for i := 1; i < len(segments); i++ {
		next := int64(segments[i].First)
		deleted := next > from && next <= start
		if deleted || (compacts && next > k.end) {
			bytes += segments[i-1].Bytes
		}
	}
	return bytes
}

// Release ends the pin, and frees the segments that it has kept. It may be called again.
func (k *Pin) Release() {
	p := k.p
	p.mu.Lock()
	i := slices.Index(p.mu.pins, k)
	if i >= 0 {
		p.mu.pins = slices.Delete(p.mu.pins, i, i+1)
	}
	p.mu.Unlock()
	if i < 0 || p.logStart.Load() <= k.Start {
		return
	}

	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	if l := p.log.Load(); l != nil && p.usable() == nil {
		if err := p.free(l, p.logStart.Load()); err != nil {
			p.cfg.Logger.Warn("the segments that a backup has kept cannot be freed yet", "dir", p.cfg.Dir, "err", err)
		}
		p.discarded()
	}
}
