package harness

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// Logger logs into the test's output, with -v, and not after its end.
func Logger(t testing.TB) *slog.Logger {
	if !testing.Verbose() {
		return slog.New(slog.DiscardHandler)
	}
	var over atomic.Bool
	t.Cleanup(func() { over.Store(true) })
	return slog.New(slog.NewTextHandler(writerFunc(func(b []byte) (int, error) {
		if !over.Load() {
			t.Log(strings.TrimSpace(string(b)))
		}
		return len(b), nil
	}), &slog.HandlerOptions{Level: slog.LevelWarn}))
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

var _ io.Writer = writerFunc(nil)

// Eventually is testwait.Until.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	testwait.Until(t, what, ok)
}

// Context bounds a flow.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// Escaped makes a test's name a znode's.
func Escaped(name string) string {
	b := []byte(name)
	for i, c := range b {
		if c == '/' || c <= ' ' {
			b[i] = '_'
		}
	}
	return string(b)
}

// WaitFor is testwait.Until.
func WaitFor(t testing.TB, what string, ok func() bool) {
	t.Helper()
	testwait.Until(t, what, ok)
}

// WaitUpTo is testwait.Within.
func WaitUpTo(t testing.TB, patience time.Duration, what string, ok func() bool) {
	t.Helper()
	testwait.Within(t, patience, what, ok)
}

// LastLines returns the last n lines of a program's output.
func LastLines(b []byte, n int) string {
	lines := strings.Split(string(bytes.TrimSpace(b)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// SortedLines returns the lines of s, each with its newline, in sorted order.
func SortedLines(s string) []string {
	return slices.Sorted(strings.Lines(s))
}
