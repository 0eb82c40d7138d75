package partition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

const (
	agesFile  = "ages"
	agesMagic = "VVPA"

	// aheadSlack is how many milliseconds a timestamp may be ahead of the clock before the batch counts as dated in the
	// future. It saves the ages file where clocks differ a little.
	aheadSlack = 1000
	// stampsPerExpiry is into how many steps the producers' expiration time is divided; each may cost one write.
	stampsPerExpiry = 32
	// stampsMax keeps the file below smallFileMax. Dropping a stamp only makes producers stay longer.
	stampsMax = 128
)

// ages is the content of the ages file: what neither the batches nor the wal say about the times of appends. A log
// without the file has noAges. Earlier releases ignore the file.
type ages struct {
	// clampFrom is the offset from which retention takes no batch for newer than its append. Batches below it that are
	// dated in the future were stored by an earlier release, which kept them until their date.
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
	f := fields{b: b}
	a, before := &ages{clampFrom: f.int()}, stamp{0, math.MinInt64}
	for range f.count(2) {
		s := stamp{f.int(), f.int()}
		f.bad = f.bad || s.end <= before.end || s.time < before.time
		a.stamps, before = append(a.stamps, s), s
	}
	if f.bad || len(f.b) != 0 || a.clampFrom < 0 {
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

// loadAges returns the ages, which the caller must not modify. It reads the file at the first call, so that a start
// does not. The caller holds upkeep or change.
func (p *Partition) loadAges() (*ages, error) {
	if a := p.ages.Load(); a != nil {
		return a, nil
	}
	a, err := noAges(), error(nil)
	if !p.lacks(agesFile) {
		a, err = readAges(p.cfg.FS, p.path(agesFile))
	}
	if errors.Is(err, ErrCorrupt) { // without the file, records and producers only stay longer
		p.cfg.Logger.Warn("a partition's ages file is ignored", "dir", p.cfg.Dir, "err", err)
		a, err = noAges(), nil
	}
	if err != nil {
		return nil, err
	}
	p.ages.CompareAndSwap(nil, a)
	return p.ages.Load(), nil
}

// changeAges applies change to a copy of the ages, and stores the result durably if it differs. The caller holds upkeep
// or change.
func (p *Partition) changeAges(change func(*ages)) error {
	p.aging.lock()
	defer p.aging.unlock()
	was, err := p.loadAges()
	if err != nil {
		return err
	}
	a := &ages{was.clampFrom, slices.Clone(was.stamps)}
	change(a)
	if a.clampFrom == was.clampFrom && slices.Equal(a.stamps, was.stamps) {
		return nil
	}
	if err := vfs.WriteFile(p.cfg.FS, p.path(agesFile), a.encode()); err != nil {
		return err
	}
	p.ages.Store(a)
	return nil
}

// cutAges takes back what the stamps say about offsets from end on, before other batches get those offsets.
func (p *Partition) cutAges(end int64) error {
	return p.changeAges(func(a *ages) {
		i := slices.IndexFunc(a.stamps, func(s stamp) bool { return s.end >= end })
		if end == 0 {
			a.stamps = nil
		} else if i >= 0 {
			a.stamps = append(a.stamps[:i], stamp{end, a.stamps[i].time})
		}
	})
}

// clampFuture lowers ages.clampFrom to the first of p.headers that is dated in the future, before that is appended.
// The caller holds change.
func (p *Partition) clampFuture() error {
	present := p.cfg.Clock.Now() + aheadSlack
	for i := range p.headers {
		h := &p.headers[i]
		if h.MaxTimestamp <= present {
			continue
		}
		if a := p.ages.Load(); a != nil && a.clampFrom <= h.BaseOffset {
			return nil
		}
		return p.changeAges(func(a *ages) { a.clampFrom = min(a.clampFrom, h.BaseOffset) })
	}
	return nil
}

// SaveLastAppend stores the time of the last append if retention or compaction goes by it. After a kill the wal would
// otherwise date those batches to the restart, and again at each further kill. It needs free space on the disk.
func (p *Partition) SaveLastAppend() error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	l, s := p.log.Load(), p.settings.Load()
	p.mu.Lock()
	now, untimed := position{p.mu.gen, p.mu.st.end}, p.mu.st.untimed > p.logStart.Load()
	p.mu.Unlock()
	if l == nil || now == p.saved || p.usable() != nil {
		return nil
	}
	needed := s.Compacts && s.Compaction.LagMin > 0
	if !needed && s.RetentionMillis > 0 {
		a, err := p.loadAges()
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

// AppendedBefore reports whether the log has a batch that was appended at or before a time, in milliseconds, or may
// have been, by a clock that was ahead. It opens the log.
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

// ExpireProducers forgets the producers without an open transaction that have appended nothing for longer than idleMax
// at the time now, both in milliseconds. It goes by the broker's clock, since the producers' timestamps may be
// anything: it stamps the log's end in the ages file, so a producer may stay for idleMax/32 longer. An error says that
// the stamp could not be stored; the next call tries again.
func (p *Partition) ExpireProducers(now, idleMax int64) error {
	p.upkeep.lock()
	defer p.upkeep.unlock()
	p.expireGuards(now, idleMax)
	newest := int64(-1)
	p.change.lock()
	for _, q := range p.state().producers {
		newest = max(newest, q.end())
	}
	stored := p.exists
	p.change.unlock()
	if newest < 0 || !stored || p.usable() != nil {
		return nil
	}
	err := p.dropStampsAhead()
	if err != nil {
		return err
	}
	a := p.ages.Load()
	if n := len(a.stamps); n == 0 || (newest > a.stamps[n-1].end && now-a.stamps[n-1].time >= idleMax/stampsPerExpiry) {
		err = p.stampEnd(now, idleMax)
	}
	a = p.ages.Load()
	if i := a.lastExpired(now, idleMax); i >= 0 {
		p.forgetProducers(a.stamps[i].end)
	}
	return err
}

// dropStampsAhead removes the stamps of a clock that was ahead. No producer would expire until their date.
func (p *Partition) dropStampsAhead() error {
	now := p.cfg.Clock.Now()
	return p.changeAges(func(a *ages) {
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
// brings forgotten producers back. The caller holds upkeep.
func (p *Partition) stampEnd(now, idleMax int64) error {
	l, err := p.wal()
	if err != nil {
		return err
	}
	s := stamp{p.leo.Load(), now}
	if segments := l.Segments(); len(segments) > 0 {
		s.time = p.lastAppend(segments[len(segments)-1:])
	}
	return p.changeAges(func(a *ages) {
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
	p.change.lock()
	defer p.change.unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, q := range p.state().producers {
		if q.txnStart < 0 && q.end() <= below {
			delete(p.state().producers, id)
		}
	}
}
