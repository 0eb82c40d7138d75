package mq

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// The body of a range loop has no context of its own. So a record that has neither a callback nor a delivery is an
// output of each body that its client is running. Another goroutine may have sent that record, so its failure repeats
// an input but ends no loop, and is also reported like that of a record outside any loop.
//
// Records that keep failing, such as the metrics of requests, would then keep every body from succeeding. So while a
// topic is failing, its records are told apart by their goroutines, which is too slow for all records:
//
//	a record from               counts for
//	a running body's goroutine  that body
//	any other goroutine         no body if the topic also fails outside the bodies, and else for all

// failingTopicTime is for how long after its last failure a topic counts as failing.
const failingTopicTime = time.Minute

// loopBody is the body of one loop over Records or Messages.
type loopBody struct {
	goroutine uint64
	slot      atomic.Pointer[outputSlot] // nil or ended while the body does not run
}

// topicFailures has the times of the last failures of a topic's records without a delivery.
type topicFailures struct {
	last        time.Time
	lastOutside time.Time // of a record that counted for no body
}

func isRecent(failure time.Time) bool { return time.Since(failure) < failingTopicTime }

// bodySet has the loop bodies of a client. The zero value is empty.
type bodySet struct {
	size atomic.Int32 // spares the mutex while the set is empty

	mu      sync.RWMutex
	all     map[*loopBody]struct{}
	failing map[string]topicFailures
}

// join adds a body that does not run yet, for the calling goroutine. The loop calls leave when it ends.
func (s *bodySet) join() (_ *loopBody, leave func()) {
	body := &loopBody{goroutine: goid.Current()}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[*loopBody]struct{}{}
	}
	s.all[body] = struct{}{}
	s.size.Add(1)

	return body, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.all, body)
		s.size.Add(-1)
	}
}

// add counts a record of p in the running bodies that may have sent it.
func (s *bodySet) add(p *Producer, topic string) bodyOutputs {
	if s.size.Load() == 0 {
		return nil
	}

	s.mu.RLock()
	defer s.mu.RUnlock()
	if failures, ok := s.failing[topic]; ok && isRecent(failures.last) {
		sender := goid.Current()
		owners := s.addLocked(p, func(body *loopBody) bool { return body.goroutine == sender })
		if len(owners) > 0 || isRecent(failures.lastOutside) {
			return owners
		}
	}
	return s.addLocked(p, func(*loopBody) bool { return true })
}

func (s *bodySet) addLocked(p *Producer, includes func(*loopBody) bool) (owners bodyOutputs) {
	for body := range s.all {
		slot := body.slot.Load()
		if slot == nil || !includes(body) {
			continue
		}
		if o := slot.add(p); o != nil {
			owners = append(owners, o)
		}
	}
	return owners
}

// noteFailure notes a failed batch that has records without a delivery.
func (s *bodySet) noteFailure(topic string, entries []producerEntry) {
	outside := slices.ContainsFunc(entries, func(e producerEntry) bool {
		owners, ok := e.owner.(bodyOutputs)
		return ok && len(owners) == 0
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failing == nil {
		s.failing = map[string]topicFailures{}
	}
	maps.DeleteFunc(s.failing, func(_ string, f topicFailures) bool { return !isRecent(f.last) })
	failures := s.failing[topic]
	failures.last = time.Now()
	if outside {
		failures.lastOutside = failures.last
	}
	s.failing[topic] = failures
}

// bodyOutputs owns a record that has no delivery. It has the outputs of the bodies for which the record counts, if any.
type bodyOutputs []*outputs

func (owners bodyOutputs) finish(err error) (answers bool) {
	for _, o := range owners {
		o.finish(err)
	}
	return false
}
