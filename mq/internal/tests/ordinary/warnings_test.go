//go:build integration

package ordinary_test

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync"
)

// warningCounts counts warnings and errors by their message. In a load or a condition it has the highest counts that
// are allowed, and the beginning of a message is enough.
type warningCounts map[string]int

func (w warningCounts) total() (sum int) {
	for _, count := range w {
		sum += count
	}
	return sum
}

// allowance returns how often a message may be logged.
func (w warningCounts) allowance(message string) (sum int) {
	for prefix, count := range w {
		if strings.HasPrefix(message, prefix) {
			sum += count
		}
	}
	return sum
}

// warningLog is a slog.Handler that counts warnings and errors by their message.
type warningLog struct {
	mu     sync.Mutex
	counts warningCounts
}

func (w *warningLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelWarn
}
func (w *warningLog) WithAttrs([]slog.Attr) slog.Handler { return w }
func (w *warningLog) WithGroup(string) slog.Handler      { return w }

func (w *warningLog) Handle(_ context.Context, r slog.Record) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[r.Message]++
	return nil
}

func (w *warningLog) logged() warningCounts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.counts)
}
