package api

import (
	"context"
	"log/slog"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/tokenbucket"
)

// A limitedLog writes a burst of logBurst lines, and after that one line every logSeconds.
const (
	logBurst   = 50
	logSeconds = 10
)

// limitedLog rate-limits the log lines that clients can cause at will. The next line reports how many were dropped.
type limitedLog struct {
	logger *slog.Logger
	clock  func() float64

	mu      sync.Mutex
	bucket  tokenbucket.Bucket
	omitted int
}

func (l *limitedLog) log(level slog.Level, message string, args ...any) {
	if !l.logger.Enabled(context.Background(), level) {
		return
	}
	l.mu.Lock()
	// The bucket gains one token a second, and a line costs logSeconds tokens.
	if !l.bucket.Take(l.clock(), logSeconds, 1, logBurst*logSeconds) {
		l.omitted++
		l.mu.Unlock()
		return
	}
	if l.omitted > 0 {
		args = append(args, "lines left out", l.omitted)
		l.omitted = 0
	}
	l.mu.Unlock()
	l.logger.Log(context.Background(), level, message, args...)
}
