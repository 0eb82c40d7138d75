package inject

import (
	"fmt"
	"path"
	"strconv"
	"strings"
	"testing"
	"unsafe"

	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
)

// Shared wraps a test whose subtests may use its servers. It redirects Fatalf to the calling subtest, because package
// testing panics if a parallel subtest calls Fatalf of its parent.
type Shared struct{ testing.TB }

// Fatalf ends the subtest that calls it, or else the test itself.
func (s Shared) Fatalf(format string, args ...any) {
	s.Helper()
	if t := runningTest(); t != nil && strings.HasPrefix(t.Name(), s.Name()+"/") {
		// The subtest's own Fatalf would name a line of ours, since only its parent knows our helpers.
		fmt.Fprintf(t.Output(), "%s: %s\n", path.Base(testwatch.Caller()), fmt.Sprintf(format, args...))
		t.FailNow()
	}
	s.TB.Fatalf(format, args...)
}

// runningTest returns the test whose goroutine calls it, or nil.
//
// Package testing has no such function. But a test's goroutine begins in testing.tRunner(t, fn), and its stack trace
// shows the address t. That object is on the heap, where it does not move, and tRunner keeps it alive. The runtime
// marks an argument that may be stale with a question mark, which then does not parse.
func runningTest() *testing.T {
	_, arguments, _ := strings.Cut(stacks.Current().Frames, "\ntesting.tRunner(")
	first, _, _ := strings.Cut(arguments, ",")
	number, err := strconv.ParseUint(first, 0, strconv.IntSize)
	if err != nil {
		return nil
	}

	address := uintptr(number)
	return *(**testing.T)(unsafe.Pointer(&address))
}
