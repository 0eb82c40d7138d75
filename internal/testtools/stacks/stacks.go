// Package stacks reads the runtime's stack traces, which alone tell what a goroutine waits for and in which synctest
// bubble it runs.
package stacks

import (
	"fmt"
	"runtime"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// Goroutine is one goroutine at one moment.
type Goroutine struct {
	ID      uint64
	Creator uint64 // the id of the goroutine that started it, or 0
	State   string // such as "running", "sync.Mutex.Lock" or "select (durable)"
	Bubble  string // the number of its bubble, or ""
	Frames  string
}

// String returns the goroutine's stack trace.
func (g Goroutine) String() string {
	return fmt.Sprintf("goroutine %d [%s]:\n%s", g.ID, g.State, g.Frames)
}

// Current returns the calling goroutine.
func Current() Goroutine { return parse(dump(4096, false)) }

// All returns all goroutines. It stops the world meanwhile.
func All() []Goroutine {
	var all []Goroutine
	for trace := range strings.SplitSeq(dump(4096*runtime.NumGoroutine(), true), "\n\n") {
		all = append(all, parse(trace))
	}
	return all
}

// dump returns the whole text of runtime.Stack. It walks the stacks again if expectedBytes is too little.
func dump(expectedBytes int, all bool) string {
	buffer := make([]byte, expectedBytes)
	n := runtime.Stack(buffer, all)
	for n == len(buffer) {
		buffer = make([]byte, 2*n)
		n = runtime.Stack(buffer, all)
	}
	return string(buffer[:n])
}

// parse reads a trace that begins like "goroutine 7 [select (durable), 2 minutes, synctest bubble 1]:".
func parse(trace string) (g Goroutine) {
	header, frames, _ := strings.Cut(trace, "\n")
	g.Frames = strings.TrimSpace(frames)
	g.ID = goid.Parse([]byte(header))
	_, creation, _ := strings.Cut(frames, "\ncreated by ")
	g.Creator = goid.Parse([]byte(creation))

	_, status, _ := strings.Cut(header, "[")
	status, _, _ = strings.Cut(status, "]")
	g.State, _, _ = strings.Cut(status, ",")

	_, bubble, _ := strings.Cut(status, "synctest bubble ")
	g.Bubble, _, _ = strings.Cut(bubble, " ")
	return g
}
