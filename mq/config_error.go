package mq

import (
	"errors"

	"github.com/vivarium-go/vivarium/mq/internal/kafkacfg"
)

// ConfigError says what is wrong in one place of a properties file.
type ConfigError struct {
	File string // empty: the properties came from no file
	Line int    // from 1; 0: the file as a whole, or a key that is missing
	Key  string // as the file has it; empty: none
	Err  error
}

func (e *ConfigError) Error() string { return (*kafkacfg.Error)(e).Error() }

// Unwrap returns what is wrong.
func (e *ConfigError) Unwrap() error { return e.Err }

// configErrors joins what is wrong with a file; nil if nothing is.
func configErrors(f *kafkacfg.File) error {
	all := make([]error, len(f.Errors))
	for i, e := range f.Errors {
		all[i] = (*ConfigError)(e)
	}
	return errors.Join(all...)
}
