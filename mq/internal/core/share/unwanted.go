package share

import "slices"

// An event that no filter selects is skipped, but a job must not vanish (R44). So a job queue admits every record,
// and makes dead letters of those that no receiver wants.
//
// A service's workers start one after the other. When a new filter appears, the registry therefore also lists the
// workers that have yet to start: as an absent receiver without a filter, whose grace period runs by the clock. An
// unwanted job waits for that time, unless it would block other jobs.

// awaitOtherWorkers begins the wait for late workers if a job queue's receiver brings a new filter.
func (r *Registry) awaitOtherWorkers(now int64, own *ReceiverConfig) {
	isFiltered := len(own.Filter.Subjects)+len(own.Filter.Headers) > 0
	if !own.Jobs || !isFiltered || own.Declares || r.overflow() != nil {
		return
	}
	hasFilter := func(l Listed) bool { return l.Topic == own.Topic && l.Jobs && l.Filter.equal(&own.Filter) }
	if !slices.ContainsFunc(r.ReceiverConfigs, hasFilter) {
		r.add(Listed{ReceiverConfig: ReceiverConfig{Topic: own.Topic, Jobs: true}, LateWorkers: true, Away: justLeft, CountedAt: now})
	}
}

// mayAwaitWorker reports whether an unwanted job waits for late workers. Such jobs block no key, and leave half of the
// partition's entries to the others.
func (p *Partition) mayAwaitWorker(e *entry) bool {
	awaited := slices.ContainsFunc(p.settings.receiverConfigs, func(l Listed) bool { return l.LateWorkers })
	return awaited && !e.isChained() && p.entryIndex(e.offset) < p.settings.PendingLimit()/2
}

// admits is anyReceiverWants, but also admits the unwanted records of a job queue.
func (s *Settings) admits(r *Record, headers queueHeaders) (g Guarantees, admitted bool) {
	g, wanted := s.anyReceiverWants(r, headers)
	return g, wanted || s.keepsUnwanted
}
