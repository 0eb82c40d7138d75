package callback

import (
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/goid"
)

// Goroutine identifies a goroutine. The zero value is none.
type Goroutine uint64

// Caller returns the calling goroutine. It takes a stack trace, so keep it off the way of a record.
func Caller() Goroutine { return Goroutine(goid.Current()) }

// roles has what each goroutine is doing for the program, the outermost first. Like a context's values, the roles have
// types that other packages declare. A slice in the map is never changed.
var roles = struct {
	sync.Mutex
	byGoroutine map[Goroutine][]any
}{byGoroutine: map[Goroutine][]any{}}

// Enter gives the calling goroutine a role, such as a loop that it runs, until any goroutine calls leave.
func Enter[Role any](role *Role) (leave func()) {
	g := Caller()
	roles.Lock()
	defer roles.Unlock()
	roles.byGoroutine[g] = append(slices.Clip(roles.byGoroutine[g]), role)
	return func() { remove(g, role) }
}

func remove(g Goroutine, role any) {
	roles.Lock()
	defer roles.Unlock()
	left := slices.DeleteFunc(slices.Clone(roles.byGoroutine[g]), func(other any) bool { return other == role })
	if len(left) == 0 {
		delete(roles.byGoroutine, g)
	} else {
		roles.byGoroutine[g] = left
	}
}

// Roles returns the calling goroutine's roles of one type, the innermost first.
func Roles[Role any]() (found []*Role) {
	for _, role := range slices.Backward(rolesOf(Caller())) {
		if typed, ok := role.(*Role); ok {
			found = append(found, typed)
		}
	}
	return found
}

func rolesOf(g Goroutine) []any {
	roles.Lock()
	defer roles.Unlock()
	return roles.byGoroutine[g]
}
