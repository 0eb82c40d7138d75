// Package testwatch holds what mqtest and zktest share: a logger that writes to the test's output, and a check for
// servers that a test starts and does not close. It does not import testing, because mq and zk report every start to
// it. Outside tests that costs a lookup in an empty map.
package testwatch

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// Test is the subset of testing.TB that this package needs.
type Test interface {
	Cleanup(func())
	Errorf(format string, args ...any)
	Failed() bool
	Logf(format string, args ...any)
	Name() string
	Output() io.Writer
}

// started is a server that a test has started.
type started struct {
	what, where string // the kind of server, and the call site that started it
	ended       func() error
	close       func() error
}

type watch struct {
	strict  bool
	started []started
}

// watches is keyed by the test's goroutine, so that parallel tests are not blamed for each other's servers.
var watches = struct {
	sync.Mutex
	m map[string]*watch
}{m: map[string]*watch{}}

var goroutinePattern = lazy.Regexp{Expr: `(?m)^(?:created by .* in )?goroutine (\d+)`}

// goroutines returns the number of the calling goroutine, and then that of its creator.
func goroutines() (numbers []string) {
	for _, m := range goroutinePattern.Get().FindAllSubmatch(debug.Stack(), 2) {
		numbers = append(numbers, string(m[1]))
	}
	return numbers
}

// Watch reports, at the end of the test, the servers that were started after this call and still run. It covers the
// test's goroutine and the goroutines that it creates. With strict, such a server fails the test and is closed.
func Watch(t Test, strict bool) {
	id, w := goroutines()[0], &watch{strict: strict}
	watches.Lock()
	defer watches.Unlock()
	outer := watches.m[id]
	if outer != nil && (outer.strict || !strict) {
		return
	}

	watches.m[id] = w
	t.Cleanup(func() {
		watches.Lock()
		watches.m[id] = outer
		if outer == nil {
			delete(watches.m, id)
		}
		watches.Unlock()
		w.report(t)
	})
}

// report goes through the servers backwards, because a cluster finishes starting after its own ensemble, which has the
// same call site.
func (w *watch) report(t Test) {
	last := ""
	for _, s := range slices.Backward(w.started) {
		const text = "the %s started at %s was not closed"
		switch {
		case s.ended() != nil:
			continue
		case w.strict:
			t.Errorf(text, s.what, s.where)
			_ = s.close()
		case s.where != last:
			t.Logf(text, s.what, s.where)
		}
		last = s.where
	}
}

// Started records that a server was started. ended must return an error once the server has stopped.
func Started(what string, ended, close func() error) {
	watches.Lock()
	defer watches.Unlock()
	if len(watches.m) == 0 {
		return
	}
	for _, id := range goroutines() {
		if w := watches.m[id]; w != nil {
			w.started = append(w.started, started{what, Caller(), ended, close})
			return
		}
	}
}

// Caller returns the innermost call site outside the libraries.
func Caller() string {
	pcs := make([]uintptr, 32)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	for {
		f, more := frames.Next()
		if !more || strings.HasSuffix(f.File, "_test.go") || !strings.HasPrefix(f.Function, "github.com/vivarium-go/vivarium/") {
			return fmt.Sprintf("%s:%d", f.File, f.Line)
		}
	}
}
