package queuehost

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/core/sharepartition"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Say 1,000 groups wait at the end of one log, each with a filter for another subject. If each group watched the log,
// every append would be read 1,000 times, to be delivered once. So such groups "sleep": they stop watching the log, and
// one dispatcher reads it for them.
//
//  1. A group's fetch finds the log ending at offset 50, and sleep registers the group.
//  2. dispatch reads each new record once. The record at 80 matches the group's filter, so dispatch wakes the group,
//     and notes that it can skip 50 to 79. A change of the group's settings wakes it too.
//  3. The next fetch calls endSleep, which moves the group past those offsets unread (but see sleepsThrough).
//
// The type partition is one group's state in one log, so many partitions share a dispatcher.

// dispatchGroupsMin is the number of groups on a log from which a dispatcher saves more than its extra hop costs.
const dispatchGroupsMin = 8

type dispatcherKey struct {
	log   backend.Partition
	epoch int32
}

// dispatcher reads a log once for all the groups with filters that wait at its end.
type dispatcher struct {
	dispatcherKey
	s     *Service
	topic string
	work  *backend.Waiter // wakes run
	users atomic.Int32    // running partitions; changed under Service.mu
	// sharedPage is a cache for the groups that are awake (page.go). It has no part in the sleep.
	sharedPage atomic.Pointer[page]
	sharesFrom atomic.Int64 // a page that was read earlier, by the steady clock, may have records that are removed now

	mu struct {
		sync.Mutex
		running  bool
		next     int64           // the first offset that is not dispatched
		img      *metadata.Image // the cluster's metadata in which the sleepers' settings were last checked
		sleepers map[string]*sleeper
		// The sleepers again, by what they want: a literal subject, a filter that must be tried on each record, or a
		// key pattern, which is an MQTT topic filter for the records' keys.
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

// skippedRange is a range of offsets in which a group wants no record.
type skippedRange struct{ from, to int64 }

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

// sleep makes the dispatcher watch the log in place of a partition, if that is worthwhile. The partition's fetch has
// found nothing below the offset from.
func (d *dispatcher) sleep(p *partition, f *sharepartition.Fetch, from int64) {
	// All MQTT topics share one log. So a group with a key pattern wants few records, and gains even if it is alone.
	worthwhile := d.users.Load() >= dispatchGroupsMin || p.settings.get(d.s.cfg.Cluster, p.group).KeyPattern != ""
	if !worthwhile || d.topic == "" { // "": the image lacked the topic, whose name is needed to match records
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	img := d.s.cfg.Cluster.Image() // first, so that the settings are no older
	set := p.settings.get(d.s.cfg.Cluster, p.group)
	in, selective := set.Interest(f.Filter)
	// A group that is not selective may want any record. And the dispatcher reads only committed records.
	ineligible := !selective || !set.Committed || p.ended.Load()
	behind := len(d.mu.sleepers) > 0 && d.mu.next > from // the dispatcher has passed records that this group has not seen
	if ineligible || d.mu.sleepers[p.group] != nil || behind {
		return
	}

	if len(d.mu.sleepers) == 0 {
		d.mu.next = from
		d.mu.img = img
		d.mu.sleepers = map[string]*sleeper{}
		d.mu.bySubject = map[string]map[*sleeper]struct{}{}
		d.mu.byFilter = map[*sleeper]struct{}{}
		d.work.Wake() // for what has come since the fetch
	}

	d.addSleeperLocked(&sleeper{in, p, from})
	if !d.mu.running {
		d.mu.running = true
		d.s.wg.Go(d.run) // cannot race with wg.Wait, since wg still counts the partition's goroutine
	}
}

func (d *dispatcher) addSleeperLocked(sl *sleeper) {
	d.mu.sleepers[sl.p.group] = sl
	for _, subject := range sl.Subjects {
		if d.mu.bySubject[subject] == nil {
			d.mu.bySubject[subject] = map[*sleeper]struct{}{}
		}
		d.mu.bySubject[subject][sl] = struct{}{}
	}

	if len(sl.Filters) > 0 {
		d.mu.byFilter[sl] = struct{}{}
	}
	if pattern := string(sl.KeyPattern); pattern != "" {
		others, _ := d.mu.byKey.Get(pattern)
		d.mu.byKey.Set(pattern, append(others, sl))
	}

	sl.p.asleep.Store(true)
	d.log.Unwatch(&sl.p.waitQueue)
}

// removeSleeper lets a partition watch the log itself again, if it sleeps.
func (d *dispatcher) removeSleeper(p *partition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if sl := d.mu.sleepers[p.group]; sl != nil && sl.p == p {
		d.removeSleeperLocked(sl, d.mu.next)
	}
}

// removeSleeperLocked ends a sleep. The group wants no record from sl.from to before offset.
func (d *dispatcher) removeSleeperLocked(sl *sleeper, offset int64) {
	delete(d.mu.sleepers, sl.p.group)
	delete(d.mu.byFilter, sl)
	for _, subject := range sl.Subjects {
		delete(d.mu.bySubject[subject], sl)
		if len(d.mu.bySubject[subject]) == 0 {
			delete(d.mu.bySubject, subject)
		}
	}

	if pattern := string(sl.KeyPattern); pattern != "" {
		all, _ := d.mu.byKey.Get(pattern)
		if others := slices.DeleteFunc(all, func(other *sleeper) bool { return other == sl }); len(others) > 0 {
			d.mu.byKey.Set(pattern, others)
		} else {
			d.mu.byKey.Delete(pattern)
		}
	}

	if offset > sl.from {
		sl.p.skipped.Store(&skippedRange{sl.from, offset})
	}
	sl.p.asleep.Store(false)
	d.log.Watch(&sl.p.waitQueue, asConsumer)
	if len(d.mu.sleepers) == 0 {
		d.work.Wake() // lets run return
	}
}

// wakeLocked ends a sleep at an offset, and wakes the partition's waiting fetches.
func (d *dispatcher) wakeLocked(sl *sleeper, offset int64) {
	d.removeSleeperLocked(sl, offset)
	sl.p.waitQueue.wakeAll()
}

// skippedSoFar returns the offsets that a sleeping partition has skipped so far. The range is empty if it is awake.
func (d *dispatcher) skippedSoFar(p *partition) skippedRange {
	d.mu.Lock()
	defer d.mu.Unlock()
	if sl := d.mu.sleepers[p.group]; sl != nil && sl.p == p {
		return skippedRange{sl.from, d.mu.next}
	}
	return skippedRange{}
}

// run dispatches until nobody sleeps.
func (d *dispatcher) run() {
	d.log.Watch(d.work, asConsumer)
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

		end := logEnd(d.log, d.epoch)
		caughtUp := end.Code == kerr.None && end.Offset == from
		if !caughtUp {
			if pg, code := readPage(d.log, d.epoch, from, pageBytes, readCommitted); pg != nil || code != kerr.None {
				d.dispatch(pg) // nil after an error
				continue
			}
		}

		select {
		case <-d.work.Woken():
		case <-d.s.ctx.Done():
		}
	}
}

// dispatch wakes the sleepers that may want a record of pg, a decoded piece of the log. If the log could not be read,
// pg is nil, and all wake to find out why.
func (d *dispatcher) dispatch(pg *page) {
	img := d.s.cfg.Cluster.Image() // it has every change of settings that came before the page's records
	d.mu.Lock()
	defer d.mu.Unlock()
	// A change of the brokers' features or configs may change any group's settings, so that wakes all too.
	if pg == nil || pg.belowLogStart || img.BrokersRevision() != d.mu.img.BrokersRevision() {
		for _, sl := range d.mu.sleepers {
			d.wakeLocked(sl, d.mu.next)
		}
		return
	}

	for _, group := range img.ChangedGroups(d.mu.img) {
		if sl := d.mu.sleepers[group]; sl != nil {
			d.wakeLocked(sl, d.mu.next)
		}
	}

	d.mu.img = img
	if pg.From != d.mu.next { // all have woken during the read, and another has begun to sleep
		return
	}
	for i := range pg.Records {
		d.dispatchLocked(&pg.Records[i])
	}
	d.mu.next = pg.To
}

// dispatchLocked wakes the sleepers that may want a record: the group that it is addressed to, or else all that match.
func (d *dispatcher) dispatchLocked(r *share.Record) {
	offer := func(sl *sleeper) {
		if sl != nil && r.Offset >= sl.from {
			d.wakeLocked(sl, r.Offset)
		}
	}

	subject, group := share.Address(r, d.topic)
	if group != nil {
		offer(d.mu.sleepers[string(group)])
		return
	}

	for sl := range d.mu.bySubject[string(subject)] {
		offer(sl)
	}
	for _, sl := range d.matchKeyLocked(r.Key) {
		offer(d.mu.sleepers[sl.p.group]) // not sl, which may be awake by now: a key with a wildcard can match twice
	}

	for sl := range d.mu.byFilter {
		for _, f := range sl.Filters {
			if f.Matches(subject, r.Headers) {
				offer(sl)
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

// sleepsThrough reports whether a fetch can return empty and leave its group asleep, instead of calling endSleep.
//
// After endSleep the group's new position is saved. That save wakes the waiting fetch, which ends the next sleep, and
// so on for as long as the log grows. A group with a key pattern avoids that cycle: it stays asleep until it has a
// record to deliver, or has skipped more than unsavedMax.
func (p *partition) sleepsThrough(f *sharepartition.Fetch) bool {
	if !p.asleep.Load() {
		return false
	}
	skipped := p.dispatcher.skippedSoFar(p)

	set := p.lock()
	defer p.unlock()
	serving := p.stateConfirmedLocked() && !p.ended.Load()
	if set.KeyPattern == "" || !serving || skipped.to-skipped.from > unsavedMax {
		return false
	}
	f.Now = p.nowLocked()
	offset, wants := p.mu.core.NextReadOffset(f) // wants: the fetch can take more records
	stillAsleep := skipped != (skippedRange{})
	nothingEarlier := wants && offset >= skipped.from // a due retry, for example, would lie below
	return stillAsleep && nothingEarlier
}

// endSleep ends the partition's sleep, and moves the group past the records that the dispatcher has skipped for it.
func (p *partition) endSleep() {
	if p.asleep.Load() {
		p.dispatcher.removeSleeper(p)
	}
	if p.skipped.Load() != nil {
		p.skip(p.skipped.Swap(nil))
	}
}

// skip moves the group past a range of unwanted records. r may be nil.
func (p *partition) skip(r *skippedRange) {
	p.mu.Lock()
	defer p.unlock() // also wakes the partition's goroutine, if there is a change to save
	if r != nil && p.mu.core != nil {
		p.mu.core.SkipUnwanted(r.from, r.to)
	}
}
