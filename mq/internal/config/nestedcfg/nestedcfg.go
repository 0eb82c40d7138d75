package nestedcfg

import (
	"cmp"
	"fmt"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/abspath"
)

// CheckDir returns an error if a nested configuration names a data directory that will not be used. nested is the value
// of the named field. It must be "", or the same directory as one of allowed, which begins with the outer DataDir.
func CheckDir(field, nested string, allowed ...string) error {
	isNested := func(dir string) bool { return isSameDir(dir, nested) }
	if nested == "" || slices.ContainsFunc(allowed, isNested) {
		return nil
	}
	return fmt.Errorf("%s is %q, but the data is in %q: set only the outer DataDir", field, nested, allowed[0])
}

// isSameDir reports whether two paths are equal once the links in their existing parts are resolved.
func isSameDir(a, b string) bool { return physical(abspath.Of(a)) == physical(abspath.Of(b)) }

// physical resolves the symbolic links in a path, whose last elements need not exist yet.
func physical(path string) string {
	path = filepath.Clean(path)
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	parent := filepath.Dir(path)
	if parent == path {
		return path
	}
	return filepath.Join(physical(parent), filepath.Base(path))
}

// Overridden collects the fields of a nested configuration that have no effect.
type Overridden []string

// Note adds a field if the program has set it.
func (o *Overridden) Note(field string, set bool) {
	if set {
		*o = append(*o, field)
	}
}

// Warn logs the fields to the first logger that is not nil. outer names the type that overrides them.
func (o Overridden) Warn(outer string, loggers ...*slog.Logger) {
	if log := cmp.Or(loggers...); log != nil && len(o) > 0 {
		log.Warn("these fields have no effect, since "+outer+" decides them", "fields", strings.Join(o, ", "))
	}
}

// Differs reports whether a nested field is set, and to something other than the outer one. An interface value on which
// == would panic counts as different.
func Differs[T comparable](nested, outer T) bool {
	v := reflect.ValueOf(nested)
	return v.IsValid() && !v.IsZero() && (!v.Comparable() || nested != outer)
}
