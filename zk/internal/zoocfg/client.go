package zoocfg

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
)

// ClientTLS is zk.ClientTLSFromProperties.
func ClientTLS(path string) (*tls.Config, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("zk: %w", err)
	}
	defer file.Close()
	f := newFileConfig(path)
	if err := f.read(path, file, false); err != nil {
		return nil, err
	}
	if len(f.errs) > 0 {
		return nil, errors.Join(f.errs...)
	}
	if !strings.EqualFold(f.Properties["zookeeper.client.secure"], "true") {
		return nil, nil
	}
	c, err := f.tls.Client()
	if err != nil {
		return nil, f.wrongTLS("ssl.", err)
	}
	return c, nil
}
