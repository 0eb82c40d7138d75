package queuehost

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/mq/internal/api/backend"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/queue/share"
)

// If many filtered groups each read every new record of a log, an append costs work for all of them. A dispatcher reads
// the record once instead. A sleeping group wants no record between its own offset and the dispatcher's.
//
//  1. sleep registers a group whose fetch has reached the end of the log.
//  2. dispatch reads new records, and wakes the groups that may want one, or whose settings have changed.
//  3. catchUp moves a woken group past the records that it has slept through.

// dispatchFrom is the number of groups on a log from which a dispatcher saves more than its extra hop costs.
const dispatchFrom = 8

type dispatcherKey struct {
	log   backend.Partition
	epoch int32
}

// dispatcher reads a log once for all the groups with filters that wait at its end.
type dispatcher struct {
	dispatcherKey
	s     *Service
	topic string
	work  *backend.Waiter
	users atomic.Int32 // running partitions; changed under Service.mu
	// backlog is the last long page that one of many groups has read. Groups that start together need the same one.
	backlog atomic.Pointer[page]

	mu struct {
		sync.Mutex
		running  bool
		next     int64           // the first offset that is not dispatched
		img      *metadata.Image // no sleeper's settings have changed until this image
		sleepers map[string]*sleeper
		// bySubject, byFilter and byKey index the sleepers by their share.Interest.
		bySubject map[string]map[*sleeper]struct{}
		byFilter  map[*sleeper]struct{}
		byKey     filter.Filters[[]*sleeper]
	}
}

// sleeper is a partition that has read the log below the offset from.
type sleeper struct {
	share.Interest
	p    *partition
	from int64
}

// passed is a range of offsets in which a group wants no record.
type passed struct{ from, to int64 }

// dispatcherLocked returns the dispatcher of a new partition.
func (s *Service) dispatcherLocked(p *partition) *dispatcher {
	key := dispatcherKey{p.log, p.epoch}
	d := s.mu.dispatchers[key]
	if d == nil {
		d = &dispatcher{dispatcherKey: key, s: s, topic: p.topicName(), work: backend.NewWaiter()}
		s.mu.dispatchers[key] = d
	}
	d.users.Add(1)
	return d
}

// backlogMin is the number of records from which a page is worth keeping for other groups.
const backlogMin = 64

// read is readPage for one of the log's groups. now is the steady time.
func (d *dispatcher) read(now, from int64, committed bool) (*page, kerr.Code) {
	last := d.backlog.Load()
	if last.covers(from) && last.committed == committed && last.readAt > now-pageAgeMax {
		return last, kerr.None
	}
	g, code := readPage(d.log, d.epoch, from, pageBytes, committed)
	if g != nil && !g.removed {
		g.readAt = now
	}
	if g != nil && len(g.Records) >= backlogMin && d.users.Load() >= dispatchFrom {
		d.backlog.Store(g)
		if last != nil && last.To == from && last.bytes < 4*pageBytes { // the next group reads both as one page
			d.backlog.Store(nil)
		}
	}
	return g, code
}

// sleep puts a partition to sleep, if that is worthwhile. Its fetch has found nothing below the offset from.
func (d *dispatcher) sleep(p *partition, f *share.Fetch, from int64) {
	// A group with a key pattern shares its log with all other MQTT topics, so it wants few of the records.
	worthwhile := d.users.Load() >= dispatchFrom || p.settings.of(d.s.cfg.Cluster, p.group).KeyPattern != ""
	if !worthwhile || d.topic == "" {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	img := d.s.cfg.Cluster.Image() // first, so that the settings are no older
	set := p.settings.of(d.s.cfg.Cluster, p.group)
	in, selective := set.Interest(f.Filter)
	ineligible := !selective || !set.Committed || p.ended.Load()
	behind := len(d.mu.sleepers) > 0 && d.mu.next > from
	if ineligible || d.mu.sleepers[p.group] != nil || behind {
		return
	}

	if len(d.mu.sleepers) == 0 {
		d.mu.next, d.mu.img = from, img
		d.mu.sleepers, d.mu.bySubject, d.mu.byFilter = map[string]*sleeper{}, map[string]map[*sleeper]struct{}{}, map[*sleeper]struct{}{}
		d.work.Wake() // for what has come since the fetch
	}

	z := &sleeper{in, p, from}
	d.mu.sleepers[p.group] = z
	for _, subject := range in.Subjects {
		if d.mu.bySubject[subject] == nil {
			d.mu.bySubject[subject] = map[*sleeper]struct{}{}
		}
		d.mu.bySubject[subject][z] = struct{}{}
	}

	if len(in.Filters) > 0 {
		d.mu.byFilter[z] = struct{}{}
	}
	if pattern := string(in.KeyPattern); pattern != "" {
		others, _ := d.mu.byKey.Get(pattern)
		d.mu.byKey.Set(pattern, append(others, z))
	}

	p.asleep.Store(true)
	d.log.Unwatch(&p.waitQueue)
	if !d.mu.running {
		d.mu.running = true
		d.s.wg.Go(d.run) // the partition's goroutine keeps the count above zero
	}
}

// wake ends a partition's sleep, if it sleeps.
func (d *dispatcher) wake(p *partition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if z := d.mu.sleepers[p.group]; z != nil && z.p == p {
		d.wakeLocked(z, d.mu.next)
	}
}

// wakeLocked ends a sleep. The group wants no record from z.from to before offset.
func (d *dispatcher) wakeLocked(z *sleeper, offset int64) {
	delete(d.mu.sleepers, z.p.group)
	delete(d.mu.byFilter, z)
	for _, subject := range z.Subjects {
		delete(d.mu.bySubject[subject], z)
		if len(d.mu.bySubject[subject]) == 0 {
			delete(d.mu.bySubject, subject)
		}
	}

	if pattern := string(z.KeyPattern); pattern != "" {
		all, _ := d.mu.byKey.Get(pattern)
		if others := slices.DeleteFunc(all, func(other *sleeper) bool { return other == z }); len(others) > 0 {
			d.mu.byKey.Set(pattern, others)
		} else {
			d.mu.byKey.Delete(pattern)
		}
	}

	if offset > z.from {
		z.p.passed.Store(&passed{z.from, offset})
	}
	z.p.asleep.Store(false)
	d.log.Watch(&z.p.waitQueue, false)
	if len(d.mu.sleepers) == 0 {
		d.work.Wake()
	}
}

// wakeFetchesLocked is wakeLocked that also wakes the partition's waiting fetches.
func (d *dispatcher) wakeFetchesLocked(z *sleeper, offset int64) {
	d.wakeLocked(z, offset)
	z.p.waitQueue.wakeAll()
}

// unwanted returns the offsets that a sleeping partition has skipped so far. The range is empty if it is awake.
func (d *dispatcher) unwanted(p *partition) passed {
	d.mu.Lock()
	defer d.mu.Unlock()
	if z := d.mu.sleepers[p.group]; z != nil && z.p == p {
		return passed{z.from, d.mu.next}
	}
	return passed{}
}

// run dispatches until nobody sleeps.
func (d *dispatcher) run() {
	d.log.Watch(d.work, false)
	for {
		d.mu.Lock()
		from := d.mu.next
		if len(d.mu.sleepers) == 0 || d.s.ctx.Err() != nil {
			d.log.Unwatch(d.work)
			d.mu.running = false
			d.mu.Unlock()
			return
		}
		d.mu.Unlock()
		if end := logEnd(d.log, d.epoch); end.Code != kerr.None || end.Offset != from {
			if g, code := readPage(d.log, d.epoch, from, pageBytes, true); g != nil || code != kerr.None {
				d.dispatch(g)
				continue
			}
		}

		select {
		case <-d.work.Woken():
		case <-d.s.ctx.Done():
		}
	}
}

// dispatch wakes the sleepers that may want a record of a page. If the log could not be read, g is nil, and all wake to
// find out why.
func (d *dispatcher) dispatch(g *page) {
	img := d.s.cfg.Cluster.Image() // it has every change of settings that came before the page's records
	d.mu.Lock()
	defer d.mu.Unlock()
	if g == nil || g.removed || img.BrokersMark() != d.mu.img.BrokersMark() {
		for _, z := range d.mu.sleepers {
			d.wakeFetchesLocked(z, d.mu.next)
		}
		return
	}

	for _, group := range img.ChangedGroups(d.mu.img) {
		if z := d.mu.sleepers[group]; z != nil {
			d.wakeFetchesLocked(z, d.mu.next)
		}
	}

	d.mu.img = img
	if g.From != d.mu.next { // all have woken during the read, and another has begun to sleep
		return
	}
	for i := range g.Records {
		d.dispatchLocked(&g.Records[i])
	}
	d.mu.next = g.To
}

func (d *dispatcher) dispatchLocked(r *share.Record) {
	offer := func(z *sleeper) {
		if z != nil && r.Offset >= z.from {
			d.wakeFetchesLocked(z, r.Offset)
		}
	}

	subject, group := share.Address(r, d.topic)
	if group != nil {
		offer(d.mu.sleepers[string(group)])
		return
	}

	for z := range d.mu.bySubject[string(subject)] {
		offer(z)
	}
	for _, z := range d.matchKeyLocked(r.Key) {
		offer(d.mu.sleepers[z.p.group]) // nil the second time, if a key with a wildcard has matched twice
	}

	for z := range d.mu.byFilter {
		for _, f := range z.Filters {
			if f.Matches(subject, r.Headers) {
				offer(z)
				break
			}
		}
	}
}

// matchKeyLocked returns the sleepers whose key pattern matches.
func (d *dispatcher) matchKeyLocked(key []byte) (matched []*sleeper) {
	if d.mu.byKey.Len() == 0 {
		return nil
	}
	for _, sleepers := range d.mu.byKey.Matching(string(key)) {
		matched = append(matched, sleepers...)
	}
	return matched
}

// unsavedMax is how many records a group with a key pattern passes over before a fetch saves that progress.
const unsavedMax = 100_000

// sleepsThrough reports whether a group with a key pattern sleeps, and has no earlier record for a fetch either. Waking
// it would save its progress, and that would wake the fetch again, for as long as the log grows.
func (p *partition) sleepsThrough(f *share.Fetch) bool {
	if !p.asleep.Load() {
		return false
	}
	spared := p.dispatcher.unwanted(p)

	set := p.lock()
	defer p.mu.Unlock()
	core := p.mu.core
	serving := core != nil && core.Has(p.mu.confirmed) && !p.ended.Load()
	if set.KeyPattern == "" || !serving || spared.to-spared.from > unsavedMax {
		return false
	}
	offset, wants := core.Wants(f)
	asleep := spared != (passed{})
	return asleep && wants && offset >= spared.from
}

// catchUp ends the partition's sleep, and moves the group past the records that the dispatcher has skipped for it.
func (p *partition) catchUp() {
	if p.asleep.Load() {
		p.dispatcher.wake(p)
	}
	if p.passed.Load() != nil {
		p.pass(p.passed.Swap(nil))
	}
}

func (p *partition) pass(r *passed) {
	p.mu.Lock()
	defer p.unlock()
	if r != nil && p.mu.core != nil {
		p.mu.core.Pass(r.from, r.to)
	}
}
