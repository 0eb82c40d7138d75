package callback

import (
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// Entry says that a goroutine has a role, such as a loop that it runs. Like a context's values, the roles have types
// that other packages declare. An Entry is used once.
type Entry struct {
	goroutine uint64
	role      any
	outer     *Entry // the goroutine's next role; guarded by registry
}

// registry has the innermost entry of each goroutine that has a role.
var registry = struct {
	sync.Mutex
	innermost map[uint64]*Entry
}{innermost: map[uint64]*Entry{}}

// Enter gives the calling goroutine a role, and returns e. It takes a stack trace, so keep it off the way of a record.
func (e *Entry) Enter[Role any](role *Role) *Entry {
	e.goroutine = goid.Current()
	e.role = role

	registry.Lock()
	defer registry.Unlock()
	e.outer = registry.innermost[e.goroutine]
	registry.innermost[e.goroutine] = e
	return e
}

// Leave ends the role. Any goroutine may call it, once, and in any order.
func (e *Entry) Leave() {
	registry.Lock()
	defer registry.Unlock()
	inner := registry.innermost[e.goroutine]
	switch {
	case inner != e:
		for inner.outer != e {
			inner = inner.outer
		}
		inner.outer = e.outer
	case e.outer != nil:
		registry.innermost[e.goroutine] = e.outer
	default:
		delete(registry.innermost, e.goroutine)
	}
}

// Roles returns the calling goroutine's roles of one type, the innermost first. It takes a stack trace.
func Roles[Role any]() (found []*Role) {
	goroutine := goid.Current()
	registry.Lock()
	defer registry.Unlock()
	for e := registry.innermost[goroutine]; e != nil; e = e.outer {
		if role, ok := e.role.(*Role); ok {
			found = append(found, role)
		}
	}
	return found
}
