// Package tlsrenew reloads renewed certificates, keys and certificate authorities from their files for every listener
// and dialer.
//
// [Load] fills a tls.Config from files and marks it with its origin. The mark survives Clone, so callers may copy and
// change the configuration freely. For each new connection, [Serving] and [Dialing] copy the configuration that they
// were given and replace only those certificates and pools that came from the files. Every other setting, and a
// certificate or pool that the caller has replaced or changed, stays the caller's.
//
// The package has no goroutine: new connections read the files, once a second at most (files.go).
package tlsrenew
