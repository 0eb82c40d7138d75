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
		if name == "" { // as from a variable that is not set, which must not turn TLS off
			return errors.New("the name is empty")
		}
		*file = name
		return nil
	})
}

// SecretTLS returns a client's TLS configuration: that of the secret's file or, if the name is empty, the one from its
// properties, which may be nil.
func SecretTLS(file string, fromProperties *tls.Config) (*tls.Config, error) {
	if file == "" {
		return fromProperties, nil
	}
	if fromProperties != nil {
		return nil, fmt.Errorf("%w: -secret-file does not go with TLS in the client's properties", ErrUsage)
	}
	return mq.SecretTLS(file)
}
