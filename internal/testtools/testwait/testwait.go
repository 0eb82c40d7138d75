// Package testwait has the two ways in which a test may let time pass: it waits for a condition, or it sleeps in the
// virtual time of a synctest bubble.
package testwait

import "time"

// Test is the subset of testing.TB that this package needs.
type Test interface {
	Helper()
	Fatalf(format string, args ...any)
}

const (
	// patience is how long Until waits.
	patience = 30 * time.Second
	// pauseMax is the longest pause between two checks of a condition.
	pauseMax = 20 * time.Millisecond
)

// Until checks a condition until it holds, and fails the test after 30 seconds. It works in real and in virtual time.
// The condition runs on the caller's goroutine, so it may fail the test itself.
func Until(t Test, what string, holds func() bool) {
	t.Helper()
	Within(t, patience, what, holds)
}

// Within is Until with another limit.
func Within(t Test, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	if !Holds(limit, holds) {
		t.Fatalf("waited %v until %s", limit, what)
	}
}

// Holds checks a condition until it holds, and returns false if the limit passes first.
func Holds(limit time.Duration, holds func() bool) bool {
	began := time.Now()
	time.Sleep(time.Nanosecond) // in a bubble, this lets all other goroutines finish what they can do at once

	for !holds() {
		waited := time.Since(began)
		if waited >= limit {
			return false
		}
		time.Sleep(min(time.Millisecond+waited/4, pauseMax))
	}
	return true
}

// Sleep advances the virtual time of the caller's bubble. It panics outside a bubble, where a sleep would make the test
// slow on a quick machine and flaky on a busy one.
func Sleep(d time.Duration) {
	if !inBubble() {
		panic("a test sleeps in real time: wait for a condition, or run the test in a synctest bubble")
	}
	time.Sleep(d)
}

// inBubble relies on the clock of a bubble having no monotonic reading, which Round(0) strips.
func inBubble() bool {
	now := time.Now()
	return now == now.Round(0)
}
