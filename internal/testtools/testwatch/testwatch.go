// Package testwatch holds what mqtest and zktest share: a logger that writes to the test's output, and a check for
// servers that a test starts and does not close.
package testwatch

import (
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/goid"
	"github.com/vivarium-go/vivarium/internal/base/starthook"
	"github.com/vivarium-go/vivarium/internal/testtools/stacks"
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
	what, where string       // the kind of server, and the call site that started it
	ended       func() error // returns nil while the server runs
	close       func() error
}

// watch collects the servers that one test starts.
type watch struct {
	strict  bool // a server that is left running fails the test, and is closed
	started []started
}

// watches is keyed by the test's goroutine, so that parallel tests are not blamed for each other's servers.
var watches = struct {
	sync.Mutex
	m map[uint64]*watch
}{m: map[uint64]*watch{}}

// LogLeaks logs, at the end of the test, the servers that were started after this call and still run. It covers the
// test's goroutine and the goroutines that it creates.
func LogLeaks(t Test) { install(t, &watch{}) }

// FailOnLeaks is LogLeaks, but such a server fails the test and is closed.
func FailOnLeaks(t Test) { install(t, &watch{strict: true}) }

// install makes w the calling goroutine's watch until the test ends, unless that has a watch at least as strict.
func install(t Test, w *watch) {
	starthook.Set(record)
	id := goid.Current()

	watches.Lock()
	defer watches.Unlock()
	outer := watches.m[id]
	if outer != nil && (outer.strict || !w.strict) {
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

// report names the servers that still run. A cluster and its own ensemble have the same call site, and only the cluster
// should be named. The cluster finishes starting last, so report goes through the list backwards.
func (w *watch) report(t Test) {
	const text = "the %s started at %s was not closed"
	loggedSite := ""
	for _, s := range slices.Backward(w.started) {
		if s.ended() != nil {
			continue
		}
		if w.strict {
			t.Errorf(text, s.what, s.where)
			_ = s.close() // a cluster closes its own ensemble, which is then skipped as ended
		} else if s.where != loggedSite {
			t.Logf(text, s.what, s.where)
			loggedSite = s.where
		}
	}
}

// record adds a server to the watch of the test that has started it.
func record(what string, ended, close func() error) {
	watches.Lock()
	defer watches.Unlock()
	if len(watches.m) == 0 {
		return
	}
	g := stacks.Current()
	for _, id := range []uint64{g.ID, g.Creator} {
		if w := watches.m[id]; w != nil {
			w.started = append(w.started, started{what, caller(), ended, close})
			return
		}
	}
}

// caller returns the innermost call site outside the libraries.
func caller() string {
	pcs := make([]uintptr, 32)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	for {
		f, more := frames.Next()
		if !more || strings.HasSuffix(f.File, "_test.go") || !strings.HasPrefix(f.Function, "github.com/vivarium-go/vivarium/") {
			return fmt.Sprintf("%s:%d", f.File, f.Line)
		}
	}
}
