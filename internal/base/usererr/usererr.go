// Package usererr protects the process from an error that the host program returns, and whose methods panic. The usual
// case is a nil *MyError, which is not a nil error.
package usererr

import (
	"errors"
	"fmt"
)

// probeError matches no other error, so a search for it visits a whole chain.
type probeError struct{}

func (probeError) Error() string { return "probe" }

// Guard returns err, or an error that describes it if printing or unwrapping it panics. Pass each error of the host
// program through Guard before examining it.
func Guard(err error) (safe error) {
	if err == nil {
		return nil
	}
	defer func() {
		if p := recover(); p != nil {
			safe = fmt.Errorf("a method of the returned error, a %T, has panicked: %v; for success return nil, and not a nil pointer", err, p)
		}
	}()

	_ = err.Error()
	_ = errors.Is(err, probeError{})
	_, _ = errors.AsType[probeError](err)
	return err
}
