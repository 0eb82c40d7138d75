package inject

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
)

// mainTest stands in for a *testing.T, as the interface Test, where TestMain starts servers for all tests to share. No
// test is running then. So mainTest logs to standard error, and collects cleanups and errors until the servers are
// closed.
type mainTest struct {
	log      testwatch.SharedLog
	cleanups cleanups

	mu   sync.Mutex
	errs []error
}

func (m *mainTest) Helper()                  {}
func (m *mainTest) Name() string             { return "" }
func (m *mainTest) Skipped() bool            { return false }
func (m *mainTest) Context() context.Context { return context.Background() }
func (m *mainTest) Cleanup(fn func())        { m.cleanups.add(fn) }

func (m *mainTest) Logf(format string, args ...any) { fmt.Fprintf(stderr, format+"\n", args...) }

// Errorf stores an error, which the method end returns.
func (m *mainTest) Errorf(format string, args ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.errs = append(m.errs, fmt.Errorf(format, args...))
}

// Fatalf panics, since there is no test to end.
func (m *mainTest) Fatalf(format string, args ...any) {
	panic(fmt.Sprintf(format, args...) + " (inside a test, call For first)")
}

// end runs the cleanups, and returns the errors so far.
func (m *mainTest) end() error {
	m.cleanups.run()
	m.mu.Lock()
	defer m.mu.Unlock()
	return errors.Join(m.errs...)
}
