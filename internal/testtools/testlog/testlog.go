// Package testlog collects what servers and commands write during a test.
package testlog

import (
	"log"
	"log/slog"
	"strings"
	"sync"
)

// Buffer is an io.Writer that a test reads while other goroutines write to it. The zero value is empty.
type Buffer struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write appends p.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// String returns the text so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// Take returns the text so far, and empties the buffer.
func (b *Buffer) Take() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.text.Reset()
	return b.text.String()
}

// Count returns how often the text so far contains s.
func (b *Buffer) Count(s string) int { return strings.Count(b.String(), s) }

// Logger returns a logger that writes text to the buffer, from level Info on.
func (b *Buffer) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// Default collects what is logged to slog.Default until the test ends. The test must not be parallel.
func Default(t interface{ Cleanup(func()) }) *Buffer {
	former := slog.Default()
	output := log.Writer()
	flags := log.Flags()
	t.Cleanup(func() {
		slog.SetDefault(former)
		log.SetOutput(output) // SetDefault has redirected package log too
		log.SetFlags(flags)
	})

	b := new(Buffer)
	slog.SetDefault(b.Logger())
	return b
}
