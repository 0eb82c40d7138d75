// Package inject has what mqtest and zktest share.
//
//	inject.go      the injected faults: which one a request hits, and what to say about one that none has hit
//	await.go       waiting for a check to pass
//	owner.go       the tests that use some servers; shared.go stands in for a test in TestMain
//	undo.go        ending a test's faults before the next test
//	standstill.go  the watchdog of virtual time
//	timeout.go     the logs of a test binary that times out
package inject

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/pause"
	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/base/wake"
)

const (
	// RequestsMax bounds the requests that a fault keeps.
	RequestsMax = 10_000
	// missesMax bounds the kinds of requests that a fault remembers not to have matched.
	missesMax = 12
)

// Rule is the part of a fault that mqtest and zktest share. R is the type of a request, and E the type of the effect
// that is specific to the protocol.
type Rule[R fmt.Stringer, E any] struct {
	Name  string
	Match func(R) bool // is called for one request at a time
	// The first Skip matching requests pass, and the next Times requests are hit. A Times of 0 means one request, or
	// all requests if the rule Observes. A negative Times means all requests.
	Skip, Times int
	// Observes says that the rule only counts requests. Other rules can hit the same requests, and it need not be hit.
	Observes bool
	Optional bool // the test passes even if no request hits the rule
	Delay    time.Duration
	Hold     bool // block the request until the fault is removed
	Effect   E
}

// Set is a test's faults, oldest first. Its methods are safe for concurrent use. The zero value is empty.
type Set[R fmt.Stringer, E any] struct {
	matching sync.Mutex // held by Hit, while the test's matchers run and may call any other method
	mu       sync.Mutex
	faults   []*Fault[R, E] // those that can still be hit, or may hold a request
	armed    atomic.Int64   // how many can still be hit
}

// Fault is a rule in a set. Its methods are safe for concurrent use.
type Fault[R fmt.Stringer, E any] struct {
	Rule[R, E]
	set     *Set[R, E]
	t       Test
	removed chan struct{}

	// The set's mutex guards these.
	spent    bool // the fault is removed, or has had all its hits
	detached bool // the fault's test has ended, and can no longer be failed
	matches  int
	hits     int
	nextHit  chan struct{} // is closed and replaced at each hit
	requests []R
	misses   map[string]int // requests that did not hit, by their text, for a failure message
}

// Add injects a fault until it is removed or the test ends. If by then it was never hit, the test fails.
func (s *Set[R, E]) Add(t Test, rule Rule[R, E]) *Fault[R, E] {
	t.Helper()
	if rule.Times == 0 && !rule.Observes {
		rule.Times = 1
	}
	f := &Fault[R, E]{Rule: rule, set: s, t: t, removed: make(chan struct{}), nextHit: make(chan struct{}), misses: map[string]int{}}
	t.Cleanup(func() {
		t.Helper()
		f.Remove()
		defer f.detach()
		mustBeHit := !f.Observes && !f.Optional
		if f.Hits() == 0 && mustBeHit && !t.Skipped() {
			t.Errorf("%s was never hit; %s", f.Name, f.describeMisses())
		}
	})

	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults = append(s.faults, f)
	s.armed.Add(1)
	return f
}

// Armed reports whether any fault can still be hit.
func (s *Set[R, E]) Armed() bool { return s.armed.Load() > 0 }

func (s *Set[R, E]) all() []*Fault[R, E] {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.faults)
}

// Hit returns the oldest fault with an effect that the request hits, or nil. It counts the request for that fault, and
// for every observer that it matches.
func (s *Set[R, E]) Hit(r R) (hit *Fault[R, E]) {
	s.matching.Lock()
	defer s.matching.Unlock()
	for _, f := range s.all() {
		shadowed := hit != nil && !f.Observes // an older fault has taken the request
		if shadowed || !f.armed() {
			continue
		}
		isHit := f.count(r, f.Match(r))
		if isHit && !f.Observes {
			hit = f
		}
	}
	return hit
}

// Heal removes the faults of a test, of its parents and of its subtests, except for observers.
func (s *Set[R, E]) Heal(t Test) {
	for _, f := range s.all() {
		related := contains(t, f.t) || contains(f.t, t)
		if related && !f.Observes {
			f.Remove()
		}
	}
}

func (f *Fault[R, E]) armed() bool {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	return !f.spent
}

// count records a request, and reports whether it is a hit.
func (f *Fault[R, E]) count(r R, matches bool) bool {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	if matches {
		f.matches++
	}
	if !matches || f.matches <= f.Skip || f.spent {
		f.recordMissLocked(r)
		return false
	}

	f.hits++
	close(f.nextHit)
	f.nextHit = make(chan struct{})
	if f.hits == f.Times {
		f.spendLocked()
	}
	if len(f.requests) < RequestsMax {
		f.requests = append(f.requests, r)
	}
	return true
}

// recordMissLocked counts a request that did not hit, as long as a failure message may still need it.
func (f *Fault[R, E]) recordMissLocked(r R) {
	hasAllHits := f.Times >= 0 && f.hits >= max(f.Times, 1)
	if hasAllHits {
		return
	}
	if kind := r.String(); f.misses[kind] > 0 || len(f.misses) < missesMax {
		f.misses[kind]++
	}
}

// spendLocked disarms the fault, so that no further request hits it.
func (f *Fault[R, E]) spendLocked() {
	if !f.spent {
		f.spent = true
		f.set.armed.Add(-1)
	}
}

// describeMisses says which requests have come and did not hit the fault.
func (f *Fault[R, E]) describeMisses() string {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(f.misses)) {
		kinds = append(kinds, fmt.Sprintf("%s (%d)", kind, f.misses[kind]))
	}
	return "the requests that passed it: " + cmp.Or(strings.Join(kinds, ", "), "none")
}

// Pause waits out the fault's Delay and Hold, or until it is removed. It returns false if ctx ends first.
func (f *Fault[R, E]) Pause(ctx context.Context) bool {
	var delayed <-chan time.Time
	switch {
	case f.Delay > 0:
		delayed = time.After(f.Delay)
	case !f.Hold:
		return true
	}
	select {
	case <-delayed:
	case <-f.removed:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Remove ends the fault, and lets the requests that it holds go on. It may be called again.
func (f *Fault[R, E]) Remove() {
	s := f.set
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.faults, f); i >= 0 {
		s.faults = slices.Delete(s.faults, i, i+1)
		f.spendLocked()
		close(f.removed)
	}
}

// Errorf fails the test that has injected the fault, unless that has ended.
func (f *Fault[R, E]) Errorf(format string, args ...any) {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	if !f.detached {
		f.t.Errorf(format, args...)
	}
}

func (f *Fault[R, E]) detach() {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	f.detached = true
}

// Hits returns how many requests have hit the fault.
func (f *Fault[R, E]) Hits() int {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	return f.hits
}

// Requests returns the first RequestsMax requests that have hit the fault.
func (f *Fault[R, E]) Requests() []R {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	return slices.Clone(f.requests)
}

// Wait waits until n requests have hit the fault, and ends the test if that takes longer than patience. running
// measures that time, and stands still while a debugger pauses the process.
func (f *Fault[R, E]) Wait(n int, running *pause.Clock, patience time.Duration) {
	f.t.Helper()
	ctx, cancel := running.WithTimeout(context.Background(), patience)
	defer cancel()
	for hit := f.pendingHit(n); hit != nil; hit = f.pendingHit(n) {
		if !wake.Wait(ctx, hit) {
			f.t.Fatalf("%s has %d hits after %v, not %d; %s", f.Name, f.Hits(), patience, n, f.describeMisses())
		}
		_ = retry.Sleep(ctx, time.Millisecond) // in virtual time, the hit has then had its effect
	}
}

// pendingHit returns a channel that the next hit closes, or nil if the fault has n hits already.
func (f *Fault[R, E]) pendingHit(n int) <-chan struct{} {
	f.set.mu.Lock()
	defer f.set.mu.Unlock()
	if f.hits >= n {
		return nil
	}
	return f.nextHit
}

// CountTrue returns how many of the conditions hold, for checking options that exclude one another.
func CountTrue(conditions ...bool) (n int) {
	for _, holds := range conditions {
		if holds {
			n++
		}
	}
	return n
}

// Check returns what is wrong with the rule, or "".
func (r *Rule[R, E]) Check() string {
	switch {
	case r.Skip < 0 || r.Delay < 0 || r.Times < -1:
		return "Skip, Times or Delay is negative"
	case r.Hold && r.Delay > 0:
		return "Hold and Delay exclude each other"
	}
	return ""
}
