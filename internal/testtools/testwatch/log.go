package testwatch

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"runtime/debug"
	"sync"
)

const (
	// shownMax is how many warnings are printed while the test runs.
	shownMax = 3
	// keptBytesMax bounds the log that is kept for a failure. Beyond it the older half goes.
	keptBytesMax = 1 << 20
)

// running is the set of the *testLog of all tests that have not ended.
var running sync.Map

// PrintRunning prints the logs of the tests that have not ended.
func PrintRunning(w io.Writer) {
	for key := range running.Range {
		l := key.(*testLog)
		l.mu.Lock()
		fmt.Fprintf(w, "%s is about to time out; the servers' log:\n%s", l.test, l.kept)
		l.mu.Unlock()
	}
}

// testLog keeps a log until the test's result is known.
type testLog struct {
	test    string
	mu      sync.Mutex
	out     io.Writer // nil after the end of the test, where writing would panic
	kept    []byte
	lines   int
	shown   int
	dropped bool
}

// Write takes one line.
func (l *testLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.out == nil {
		return len(line), nil
	}

	if len(l.kept) > keptBytesMax {
		_, rest, _ := bytes.Cut(l.kept[len(l.kept)/2:], []byte("\n"))
		l.kept = append(l.kept[:0], rest...)
		l.dropped = true
	}
	l.kept = append(l.kept, line...)
	l.lines++

	_, level, _ := bytes.Cut(line, []byte(" level="))
	isWarning := !bytes.HasPrefix(level, []byte("INFO"))
	if isWarning && l.shown < shownMax {
		l.shown++
		return l.out.Write(line)
	}
	return len(line), nil
}

// end prints the whole log if the test has failed, and otherwise says that there is more.
func (l *testLog) end(failed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines > 0 {
		l.printLocked(failed)
	}
	l.out = nil
	l.kept = nil
}

func (l *testLog) printLocked(failed bool) {
	switch {
	case !failed:
		fmt.Fprintf(l.out, "the servers logged %d lines, which a failing test prints\n", l.lines)
	case l.dropped:
		fmt.Fprintf(l.out, "the end of the servers' log:\n%s", l.kept)
	default:
		fmt.Fprintf(l.out, "the servers' log:\n%s", l.kept)
	}
}

// Logger returns a log of which a passing test prints the first warnings, and a failing one everything. end must be
// called before the test ends. A benchmark, whose output is always printed, gets no log.
func Logger(t Test) (log *slog.Logger, end func()) {
	l, end := startLog(t)
	if l == nil {
		return nil, end
	}
	return slog.New(slog.NewTextHandler(l, nil)), end
}

// startLog returns a nil log for a benchmark.
func startLog(t Test) (l *testLog, end func()) {
	if _, benchmark := t.(interface{ ResetTimer() }); benchmark {
		return nil, func() {}
	}
	l = &testLog{test: t.Name(), out: t.Output()}
	running.Store(l, true)
	return l, func() {
		running.Delete(l)
		l.end(t.Failed() || bytes.Contains(debug.Stack(), []byte("\npanic("))) // a panic fails the test only after its cleanups
	}
}

// SharedLog is the log of servers that several tests use. The zero value is ready to use.
type SharedLog struct {
	copies sync.Map // its keys are of type *testLog
}

// Logger returns the logger for the servers.
func (s *SharedLog) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(s, nil)) }

// Write takes one line.
func (s *SharedLog) Write(line []byte) (int, error) {
	for l := range s.copies.Range {
		_, _ = l.(*testLog).Write(line) // a test's output does not fail
	}
	return len(line), nil
}

// CopyTo gives a test the lines from now on, as the function Logger does.
func (s *SharedLog) CopyTo(t Test) (end func()) {
	l, endLog := startLog(t)
	if l == nil {
		return endLog
	}
	s.copies.Store(l, true)
	return func() {
		s.copies.Delete(l)
		endLog()
	}
}
