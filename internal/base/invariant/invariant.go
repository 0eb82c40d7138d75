// Package invariant checks conditions that must hold whatever the input.
//
// A failed check is a programmer's error, never a caller's or a peer's: bad input gets an error instead. The check
// panics, because a process with inconsistent state must stop before it responds to anybody.
package invariant

import "fmt"

// Violation is the value that Check panics with.
type Violation struct {
	Message string // what was expected to hold
}

func (v *Violation) Error() string { return "invariant violated: " + v.Message }

// Check panics with a *Violation if ok is false. The message is formatted only
// then, so a check costs a branch; arguments that allocate belong behind an if.
func Check(ok bool, format string, args ...any) {
	if !ok {
		panic(&Violation{Message: fmt.Sprintf(format, args...)})
	}
}
