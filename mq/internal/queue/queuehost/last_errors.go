package queuehost

import "github.com/vivarium-go/vivarium/mq/internal/core/share"

// The last errors of messages are not stored, and a partition ends when its last receiver leaves. So the leader caches
// them, for an operator who has stopped a failing worker, and for the worker that replaces it.

// lastErrorsKey names a partition in one leader epoch, since another leader may have seen later errors.
type lastErrorsKey struct {
	partitionKey
	epoch int32
}

// keepLastErrorsLocked caches the errors of a partition that is about to end.
func (p *partition) keepLastErrorsLocked() {
	if kept := p.mu.core.LastErrors(); len(kept) > 0 {
		p.s.lastErrors.put(lastErrorsKey{p.partitionKey, p.epoch}, &kept)
	}
}

// inheritLastErrorsLocked moves the cached errors to a partition that has just got its state.
func (p *partition) inheritLastErrorsLocked() {
	p.mu.core.InheritLastErrors(*p.s.lastErrors.take(lastErrorsKey{p.partitionKey, p.epoch}))
}

// addLastErrors adds the cached errors to a state that was read from the store.
func (t *task) addLastErrors(core *share.Partition) {
	if kept := t.s.lastErrors.peek(lastErrorsKey{partitionKey{t.q.name, t.Part}, t.epoch}); kept != nil {
		core.InheritLastErrors(*kept)
	}
}
