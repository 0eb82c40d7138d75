// Package goid reads the ids of goroutines, which the runtime shows only in stack traces. The clients need them to tell
// whether Close is called from one of their own callbacks, for which it must not wait.
package goid

import (
	"bytes"
	"runtime"
)

// Current returns the id of the calling goroutine. It takes about a microsecond for each frame of the stack.
func Current() uint64 {
	var header [32]byte
	n := runtime.Stack(header[:], false)
	return Parse(header[:n])
}

// Parse returns the number after the first "goroutine " in a part of a stack trace, or 0 if there is none.
func Parse(trace []byte) (id uint64) {
	_, rest, _ := bytes.Cut(trace, []byte("goroutine "))
	for _, c := range rest {
		if c < '0' || c > '9' {
			break
		}
		id = id*10 + uint64(c-'0')
	}
	return id
}
