package cmdline

import (
	"crypto/tls"
	"errors"
	"flag"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
)

// SecretFlag defines -secret-file, which sets file.
func SecretFlag(set *flag.FlagSet, file *string) {
	set.Func("secret-file", "the `file` with the cluster's secret", func(name string) error {
		if name == "" { // an unset shell variable must not turn TLS off
			return errors.New("the name is empty")
		}
		*file = name
		return nil
	})
}

// SecretTLS returns the TLS configuration that is derived from the cluster's secret in file. If file is "", it returns
// fromProperties, the configuration from the client's properties, which may be nil.
func SecretTLS(file string, fromProperties *tls.Config) (*tls.Config, error) {
	if file == "" {
		return fromProperties, nil
	}
	if fromProperties != nil {
		return nil, fmt.Errorf("%w: -secret-file cannot be used with TLS in the client's properties", ErrUsage)
	}
	return mq.SecretTLS(file)
}
