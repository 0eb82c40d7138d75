package queuehost

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
)

// A receiver that meets a limit mostly sees only fetches without records. So the broker logs each limit that holds a
// queue up, and lists it for its health, its metrics and the console: a partition's limit for as long as it lasts, and
// a refusal for refusalLasts.
//
// A partition has two limits: on the unfinished records that it tracks (AtLimit), and on its locks (AtLockLimit). A
// refusal is a receiver's request that a limit has turned away. queueadmin.Limits is a bit set.

const (
	// limitLogPeriod is how often a queue that stays at a limit says so.
	limitLogPeriod = 10 * time.Minute
	refusalLasts   = time.Minute
	// limitedQueuesMax bounds the listed queues, since a refused client may choose any name.
	limitedQueuesMax = 10_000
	// lockLimitMillis is how old a lock must be before the limit of locks counts. Quick receivers often reach it.
	lockLimitMillis = 10_000
	// limitCheckMillis is how often fetches look at a partition that is at its limit of locks.
	limitCheckMillis = 5000
)

// limitTable lists the limits that queues have reached. The zero value is empty.
type limitTable struct {
	mu       sync.Mutex // no other lock is taken while it is held
	byQueue  map[string][]reachedLimit
	prunedAt time.Time
}

// reachedLimit is one limit of one queue.
type reachedLimit struct {
	limit               queueadmin.Limits
	partition           *partition // nil for a refusal
	reachedAt, loggedAt time.Time
}

// note lists a limit, and reports whether it is time to log it.
func (t *limitTable) note(queue string, limit queueadmin.Limits, p *partition) (log bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pruneLocked()

	list := t.byQueue[queue]
	if list == nil && len(t.byQueue) >= limitedQueuesMax {
		return false
	}
	i := slices.IndexFunc(list, func(r reachedLimit) bool { return r.limit == limit && r.partition == p })
	if i < 0 {
		i = len(list)
		list = append(list, reachedLimit{limit: limit, partition: p})
		t.byQueue[queue] = list
	}

	list[i].reachedAt = time.Now()
	if time.Since(list[i].loggedAt) < limitLogPeriod {
		return false
	}
	list[i].loggedAt = time.Now()
	return true
}

// pruneLocked drops old entries now and then.
func (t *limitTable) pruneLocked() {
	if time.Since(t.prunedAt) < refusalLasts {
		return
	}
	t.prunedAt = time.Now()

	recent := map[string][]reachedLimit{}
	for queue, list := range t.byQueue {
		for _, r := range list {
			running := r.partition != nil && !r.partition.ended.Load()
			if running || time.Since(r.reachedAt) < refusalLasts {
				recent[queue] = append(recent[queue], r)
			}
		}
	}
	t.byQueue = recent
}

// forget drops the entries of a partition that has ended.
func (t *limitTable) forget(p *partition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if list := t.byQueue[p.group]; list != nil {
		t.byQueue[p.group] = slices.DeleteFunc(list, func(r reachedLimit) bool { return r.partition == p })
	}
}

func (t *limitTable) of(queue string) []reachedLimit {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.byQueue[queue])
}

func (t *limitTable) queues() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.byQueue))
}

// Refused reports that a limit has kept a receiver from its queue.
func (s *Service) Refused(queue string, limit queueadmin.Limits) {
	if s.limits.note(queue, limit, nil) {
		text := limit.Texts()[0]
		s.cfg.Logger.Warn(text.Sentence, "queue", queue, "cure", text.Cure)
	}
}

// LimitsOf returns the limits that hold a queue up at this broker.
func (s *Service) LimitsOf(queue string) (limits queueadmin.Limits) {
	for _, r := range s.limits.of(queue) {
		if r.partition != nil {
			limits |= r.limit & r.partition.limits() // only if the partition is still at that limit
		} else if time.Since(r.reachedAt) < refusalLasts {
			limits |= r.limit
		}
	}
	return limits
}

// DescribeLimits returns a sentence for each limit that holds queues up at this broker, and the number of those queues.
func (s *Service) DescribeLimits() (sentences []string, queues int) {
	names := map[string][]string{} // by sentence
	for _, queue := range s.limits.queues() {
		texts := s.LimitsOf(queue).Texts()
		for _, text := range texts {
			names[text.Sentence] = append(names[text.Sentence], queue)
		}
		if len(texts) > 0 {
			queues++
		}
	}

	for _, sentence := range slices.Sorted(maps.Keys(names)) {
		subject := fmt.Sprintf("queue %.100q", names[sentence][0])
		if others := len(names[sentence]) - 1; others > 0 {
			subject += fmt.Sprintf(" and %d more", others)
		}
		sentences = append(sentences, subject+": "+sentence)
	}
	return sentences, queues
}

// limits returns the limits that the partition is at. The partition must have loaded its state.
func (p *partition) limits() (limits queueadmin.Limits) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended.Load() {
		return 0
	}

	c := p.mu.core
	if c.AtLimit() {
		limits |= queueadmin.LimitUnfinished
	}
	if c.AtLockLimit() && c.Tally(p.nowLocked(), 0).LockMillis >= lockLimitMillis {
		limits |= queueadmin.LimitLocks
	}
	return limits
}

// reportLimits lists and logs the limits at which a fetch has stopped.
func (p *partition) reportLimits() {
	for _, text := range p.limits().Texts() {
		if p.s.limits.note(p.group, text.Limit, p) {
			p.s.cfg.Logger.Warn(text.Sentence, "queue", p.group, "topic", p.topicName(), "partition", p.Index,
				"cure", text.Cure)
		}
	}
}

// limitReportDueLocked reports whether a fetch that takes no more should call reportLimits. The age of the locks is
// costly to find, so at the limit of locks it returns true only once in limitCheckMillis.
func (p *partition) limitReportDueLocked() bool {
	c := p.mu.core
	if !c.AtLockLimit() {
		return c.AtLimit()
	}
	now := p.s.cfg.Clock.Steady()
	if now < p.mu.checkLocksAt {
		return false
	}
	p.mu.checkLocksAt = now + limitCheckMillis
	return true
}
