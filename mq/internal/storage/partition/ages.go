package partition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Retention and the expiry of producers need to know when batches were appended, but the batches' timestamps come from
// the producers and may be anything. The ages file adds what the broker's clock has said. Invariant: if the file is
// lost, records and producers only stay longer.

const (
	agesFile  = "ages"
	agesMagic = "VVPA"

	// aheadSlack is how many milliseconds a timestamp may be ahead of the clock before the batch counts as dated in the
	// future. It avoids writing the ages file where clocks differ only a little.
	aheadSlack = 1000
	// stampsPerExpiry is the number of stamps within the producers' expiration time. Each may cost one write.
	stampsPerExpiry = 32
	// stampsMax keeps the file below smallFileMax. Dropping a stamp only makes producers stay longer.
	stampsMax = 128
)

// ages is the content of the ages file: what neither the batches nor the wal say about the times of appends. A log
// without the file has noAges. Earlier releases ignore the file.
type ages struct {
	// clampFrom is the offset from which retention limits a batch's timestamp to the time of its append. Future-dated
	// batches below it were stored by an earlier release, which kept them until their date.
	clampFrom int64
	stamps    []stamp // ascending in both fields
}

// stamp says that every batch below the offset end was appended at or before a time, in milliseconds.
type stamp struct{ end, time int64 }

func noAges() *ages { return &ages{clampFrom: math.MaxInt64} }

func (a *ages) encode() []byte {
	return seal(agesMagic, formatV1, func(b []byte) []byte {
		b = binary.AppendVarint(b, a.clampFrom)
		b = binary.AppendUvarint(b, uint64(len(a.stamps)))
		for _, s := range a.stamps {
			b = binary.AppendVarint(binary.AppendVarint(b, s.end), s.time)
		}
		return b
	})
}

func decodeAges(b []byte) (*ages, error) {
	_, b, err := unseal(agesMagic, formatV1, b)
	if err != nil {
		return nil, err
	}
	f := fields{binread.New(b, ErrCorrupt)}
	a, before := &ages{clampFrom: f.Varint()}, stamp{0, math.MinInt64}
	for range f.Count(2) {
		s := stamp{f.Varint(), f.Varint()}
		f.Require(s.end > before.end && s.time >= before.time)
		a.stamps, before = append(a.stamps, s), s
	}
	if f.Err() != nil || f.Len() != 0 || a.clampFrom < 0 {
		return nil, fmt.Errorf("%w: ages file", ErrCorrupt)
	}
	return a, nil
}

// readAges returns noAges if there is no file.
func readAges(fsys vfs.FS, name string) (*ages, error) {
	b, err := vfs.ReadFile(fsys, name, smallFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return noAges(), nil
	}
	if err != nil {
		return nil, err
	}
	return decodeAges(b)
}

// ageStore reads and writes the ages file. Its callers hold upkeepMu or changeMu, which exclude a move.
type ageStore struct {
	dir     *directory
	writeMu ioMutex
	cached  atomic.Pointer[ages] // nil until needed
}

// load returns the ages, which the caller must not modify. It reads the file at the first call, so that a start does
// not have to.
func (store *ageStore) load() (*ages, error) {
	if a := store.cached.Load(); a != nil {
		return a, nil
	}

	a, err := noAges(), error(nil)
	if !store.dir.lacks(agesFile) {
		a, err = readAges(store.dir.cfg.FS, store.dir.path(agesFile))
	}
	if errors.Is(err, ErrCorrupt) { // without the file, records and producers only stay longer
		store.dir.cfg.Logger.Warn("a partition's ages file is ignored", "dir", store.dir.cfg.Dir, "err", err)
		a, err = noAges(), nil
	}
	if err != nil {
		return nil, err
	}
	store.cached.CompareAndSwap(nil, a)
	return store.cached.Load(), nil
}

// update applies change to a copy of the ages, and stores the result durably if it differs.
func (store *ageStore) update(change func(*ages)) error {
	store.writeMu.lock()
	defer store.writeMu.unlock()
	was, err := store.load()
	if err != nil {
		return err
	}

	a := &ages{was.clampFrom, slices.Clone(was.stamps)}
	change(a)
	if a.clampFrom == was.clampFrom && slices.Equal(a.stamps, was.stamps) {
		return nil
	}
	if err := vfs.WriteFile(store.dir.cfg.FS, store.dir.path(agesFile), a.encode()); err != nil {
		return err
	}
	store.cached.Store(a)
	return nil
}

// rewrite replaces a damaged file with the ages in memory. It removes the file if that was never read.
func (store *ageStore) rewrite() error {
	store.writeMu.lock()
	defer store.writeMu.unlock()
	if a := store.cached.Load(); a != nil {
		return vfs.WriteFile(store.dir.cfg.FS, store.dir.path(agesFile), a.encode())
	}
	return removeFile(store.dir.cfg.FS, store.dir.path(agesFile))
}

// truncate removes what the stamps say about the offsets from end on, before other batches get those offsets.
func (store *ageStore) truncate(end int64) error {
	return store.update(func(a *ages) {
		i := slices.IndexFunc(a.stamps, func(s stamp) bool { return s.end >= end })
		if end == 0 {
			a.stamps = nil
		} else if i >= 0 {
			a.stamps = append(a.stamps[:i], stamp{end, a.stamps[i].time})
		}
	})
}

// clampFuture lowers ages.clampFrom to the first of p.headers that is dated in the future, before that is appended.
// The caller holds changeMu.
func (p *Partition) clampFuture() error {
	present := p.cfg.Clock.Now() + aheadSlack
	for i := range p.headers {
		h := &p.headers[i]
		if h.MaxTimestamp <= present {
			continue
		}
		if a := p.ages.cached.Load(); a != nil && a.clampFrom <= h.BaseOffset {
			return nil
		}
		return p.ages.update(func(a *ages) { a.clampFrom = min(a.clampFrom, h.BaseOffset) })
	}
	return nil
}

// SaveLastAppend stores the time of the last append if retention or compaction goes by it. After a kill the wal would
// otherwise date those batches to the restart, and again at each further kill. It needs free space on the disk.
func (p *Partition) SaveLastAppend() error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	l, s := p.log.Load(), p.settings.Load()
	p.mu.Lock()
	now, untimed := position{p.mu.gen, p.mu.st.end}, p.mu.st.untimed > p.logStart.Load()
	p.mu.Unlock()
	if l == nil || now == p.saved || p.usable() != nil {
		return nil
	}

	needed := s.Compacts && s.Compaction.LagMin > 0
	if !needed && s.RetentionMillis > 0 {
		a, err := p.ages.load()
		if err != nil {
			return err
		}
		needed = untimed || a.clampFrom < now.offset
	}
	if !needed {
		return nil
	}

	if err := l.Checkpoint(); err != nil {
		return p.fail(err)
	}
	p.saved = now
	return nil
}

// position is an offset in one generation of the log.
type position struct {
	gen    uint64
	offset int64
}

// AppendedBefore reports whether the log has a batch that was appended at or before a time, in milliseconds. It also
// returns true if a clock that was ahead has dated the first segment. It opens the log.
func (p *Partition) AppendedBefore(millis int64) (bool, error) {
	p.mu.Lock()
	empty := p.mu.st.lastBase < 0
	p.mu.Unlock()
	if empty {
		return false, nil
	}

	l, err := p.wal()
	if err != nil {
		return false, err
	}
	segments := l.Segments()
	if len(segments) == 0 {
		return false, nil
	}
	return segments[0].FirstAppend <= millis || datedAhead(segments[0].LastAppend, p.cfg.Clock.Now()), nil
}

// ExpireProducers forgets the producers that have no open transaction, and have appended nothing for longer than
// idleMax. Times are in milliseconds. It measures idleness with the stamps in the ages file, so a producer may stay for
// idleMax/32 longer. An error means that a stamp could not be stored; the next call tries again.
func (p *Partition) ExpireProducers(now, idleMax int64) error {
	p.upkeepMu.lock()
	defer p.upkeepMu.unlock()
	p.mu.Lock()
	p.mu.guards.expire(now, idleMax)
	p.mu.Unlock()

	p.changeMu.lock()
	newest := p.state().producers.end()
	stored := p.exists
	p.changeMu.unlock()
	if newest < 0 || !stored || p.usable() != nil {
		return nil
	}
	err := p.dropStampsAhead()
	if err != nil {
		return err
	}
	a := p.ages.cached.Load()
	if n := len(a.stamps); n == 0 || (newest > a.stamps[n-1].end && now-a.stamps[n-1].time >= idleMax/stampsPerExpiry) {
		err = p.stampEnd(now, idleMax)
	}
	a = p.ages.cached.Load()
	if i := a.lastExpired(now, idleMax); i >= 0 {
		p.forgetProducers(a.stamps[i].end)
	}
	return err
}

// dropStampsAhead removes the stamps of a clock that was ahead. No producer would expire until their date.
func (p *Partition) dropStampsAhead() error {
	now := p.cfg.Clock.Now()
	return p.ages.update(func(a *ages) {
		a.stamps = slices.DeleteFunc(a.stamps, func(s stamp) bool { return datedAhead(s.time, now) })
	})
}

// lastExpired returns the index of the newest stamp that is older than idleMax, or -1.
func (a *ages) lastExpired(now, idleMax int64) int {
	i := len(a.stamps) - 1
	for i >= 0 && now-a.stamps[i].time <= idleMax {
		i--
	}
	return i
}

// stampEnd adds a stamp for the log's end. Of the expired stamps it keeps the newest, since a replay after a kill
// brings forgotten producers back. The caller holds upkeepMu.
func (p *Partition) stampEnd(now, idleMax int64) error {
	l, err := p.wal()
	if err != nil {
		return err
	}
	s := stamp{p.leo.Load(), now}
	if segments := l.Segments(); len(segments) > 0 {
		s.time = p.times.lastAppend(segments[len(segments)-1:])
	}
	return p.ages.update(func(a *ages) {
		last := stamp{0, math.MinInt64}
		if n := len(a.stamps); n > 0 {
			last = a.stamps[n-1]
		}
		if s.end > last.end {
			a.stamps = append(a.stamps, stamp{s.end, max(s.time, last.time)})
			a.stamps = a.stamps[max(a.lastExpired(now, idleMax), len(a.stamps)-stampsMax, 0):]
		}
	})
}

// forgetProducers drops the producers without an open transaction that have no batch from an offset on.
func (p *Partition) forgetProducers(below int64) {
	p.changeMu.lock()
	defer p.changeMu.unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state().producers.forgetBelow(below)
}
