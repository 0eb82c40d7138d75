// Package starthook lets the test kits see the servers that a test starts, so that they can report those which it does
// not close. Outside tests the hook is nil.
package starthook

import "sync/atomic"

// Func receives a server that has started, on the goroutine that started it. ended returns an error once the server has
// stopped.
type Func func(kind string, ended, close func() error)

var hook atomic.Pointer[Func]

// Set installs the hook.
func Set(f Func) { hook.Store(&f) }

// Started calls the hook, if there is one.
func Started(kind string, ended, close func() error) {
	if f := hook.Load(); f != nil {
		(*f)(kind, ended, close)
	}
}
