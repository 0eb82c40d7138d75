package zoocfg

import "github.com/vivarium-go/vivarium/internal/base/properties"

// Error is zk.ConfigError.
type Error struct {
	File string
	Line int
	Key  string
	Err  error
}

func (e *Error) Error() string {
	return "zk: " + properties.Place(e.File, e.Line, e.Key) + e.Err.Error()
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }
