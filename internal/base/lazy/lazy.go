// Package lazy has package-level values that are built at their first use.
//
// The linker keeps whatever a package's initialization mentions. A server's table of handlers would so keep the whole
// server in a program that uses only the client, and sync.OnceValue does not help, because its call is initialization
// too. A composite literal of these types is plain data, which the linker drops if no code that it keeps refers to it.
package lazy

import (
	"regexp"
	"sync"
)

// Value is the result of New, which is called once. It is safe for concurrent use.
type Value[T any] struct {
	New   func() T
	once  sync.Once
	value T
}

// Get returns the value.
func (v *Value[T]) Get() T {
	v.once.Do(func() { v.value = v.New() })
	return v.value
}

// Regexp is a regular expression, which must be valid. It is safe for concurrent use.
type Regexp struct {
	Expr     string
	once     sync.Once
	compiled *regexp.Regexp
}

// Get returns the compiled expression.
func (r *Regexp) Get() *regexp.Regexp {
	r.once.Do(func() { r.compiled = regexp.MustCompile(r.Expr) })
	return r.compiled
}
