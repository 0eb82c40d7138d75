package partition

import (
	"errors"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

var errPinCut = errors.New("partition: the log was truncated after it was pinned")

// Pin keeps a log's batches on disk for a backup that reads them in order. Retention and deletion still raise the log
// start, so clients see no difference. Whatever rewrites segments waits: compaction, thinning (of a queue's finished
// records) and erasure (of deleted records). A Pin is for one goroutine at a time.
//
// A compaction that is already under way does no harm. It works below an earlier high watermark, and removes a
// tombstone only if an earlier compaction has removed the key's values.
type Pin struct {
	// Start is the log start offset at the time of pinning, and Producers what ProducersBelow returned for it.
	Start     int64
	Producers []byte

	store     *logStore
	live      *liveState
	set       *pinSet
	reader    *Reader
	retention *Retention

	end int64 // the log end at that time
	// live.mu guards these fields: the first offset that is still needed, and the lowest truncation so far.
	from, cutAt int64
}

// Pin pins the log from its start on. It waits for no I/O.
func (p *Partition) Pin() *Pin {
	p.live.mu.Lock()
	start := p.live.logStart.Load()
	pin := &Pin{
		Start: start, end: p.live.leo.Load(), from: start, cutAt: math.MaxInt64,
		store: p.store, live: p.live, set: &p.pins, reader: &p.Reader, retention: &p.Retention,
	}
	p.pins.all = append(p.pins.all, pin)
	p.live.mu.Unlock()
	pin.Producers = p.ProducersBelow(start)
	return pin
}

// pinSet holds the pins of one log.
type pinSet struct {
	live *liveState
	all  []*Pin // guarded by live.mu
}

// lowest returns the lowest offset that a pin needs, or math.MaxInt64 if there is no pin.
func (ps *pinSet) lowest() int64 {
	ps.live.mu.Lock()
	defer ps.live.mu.Unlock()
	from := int64(math.MaxInt64)
	for _, pin := range ps.all {
		from = min(from, pin.from)
	}
	return from
}

// any reports whether the log is pinned.
func (ps *pinSet) any() bool { return ps.lowest() != math.MaxInt64 }

// truncatedLocked tells the pins about a truncation. st is the state after it.
func (ps *pinSet) truncatedLocked(st *state) {
	for _, pin := range ps.all {
		pin.cutAt = min(pin.cutAt, st.end)
		if emptied := st.lastBatchOffset < 0; emptied {
			pin.cutAt = 0
		}
	}
}

// Read is like Partition.Read, but can read below the log start. It unpins the batches below from, and leaves out the
// records below Start. It fails if the log has been truncated below upTo.
func (pin *Pin) Read(dst []byte, from int64, maxBytes int, upTo int64) ([]byte, error) {
	pin.live.mu.Lock()
	alreadyUnpinned := from < pin.from
	pin.from = max(pin.from, from)
	pin.live.mu.Unlock()
	if alreadyUnpinned {
		return dst, ErrOffsetOutOfRange
	}

	out, err := pin.reader.readRetrying(dst, readRequest{from: from, upTo: upTo, maxBytes: maxBytes, pinned: true})
	pin.live.mu.Lock()
	truncated := pin.cutAt < upTo
	pin.live.mu.Unlock()
	if truncated {
		return dst, errPinCut
	}
	if err != nil || len(out) == len(dst) {
		return out, err
	}

	// The first batch may begin below Start, with records that were deleted before the backup.
	h, first, rest, err := batch.Cut(out[len(dst):])
	if err != nil {
		return dst, err
	}
	if trimmed, reduced := withoutDead(&h, first, pin.Start); reduced {
		out = slices.Concat(dst, trimmed, rest)
	}
	return out, nil
}

// Kept returns the size of the segments that the pin may be keeping: those below the log start, and those that a
// compacted log has begun since it was pinned.
func (pin *Pin) Kept() (bytes int64) {
	pin.live.mu.Lock()
	from := pin.from
	pin.live.mu.Unlock()
	l := pin.store.log.Load()
	start := pin.live.logStart.Load()
	compacts := pin.store.settings.Load().Compacts
	if l == nil || (from >= start && !compacts) {
		return 0
	}

	segments := l.Segments()
	for i := 1; i < len(segments); i++ {
		next := int64(segments[i].First)        // where segments[i-1] ends
		deleted := next > from && next <= start // for clients, but the backup has yet to read it
		awaitsCompaction := compacts && next > pin.end
		if deleted || awaitsCompaction {
			bytes += segments[i-1].Bytes
		}
	}
	return bytes
}

// Release ends the pin, and frees the segments that it has kept. It may be called again.
func (pin *Pin) Release() {
	pin.live.mu.Lock()
	i := slices.Index(pin.set.all, pin)
	if i >= 0 {
		pin.set.all = slices.Delete(pin.set.all, i, i+1)
	}
	pin.live.mu.Unlock()
	if i < 0 || pin.live.logStart.Load() <= pin.Start {
		return
	}

	pin.retention.freeUnpinned()
}
