package mq

import (
	"crypto/tls"
	"fmt"

	"github.com/vivarium-go/vivarium/internal/address"
	"github.com/vivarium-go/vivarium/internal/security/secret"
)

// SecretTLS returns the mutual TLS that secret-file=FILE gives to an address of [Open]. Whoever has the secret may do
// everything; see [the page on secrets]. The file is read once, by this call.
//
// For NodeConfig.TLS, pass the node's own entry of Hosts, and any further names that clients dial. Without hosts the
// result is a client's: for ClientConfig.TLS, zk.ClientConfig.TLS, or another Go client. To an Authorizer, every holder
// of the secret is User:CN=vivarium.
//
// [the page on secrets]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/secret.md
func SecretTLS(file string, hosts ...string) (*tls.Config, error) {
	var names []string
	for i, entry := range hosts {
		host, err := address.ParseHost(entry)
		if err != nil {
			return nil, fmt.Errorf("mq: SecretTLS: host %d %w", i+1, err)
		}
		names = append(names, host.Name)
	}

	secure, err := secret.TLS(file, names...)
	if err != nil {
		return nil, fmt.Errorf("mq: %w", err)
	}
	return secure, nil
}
