// Package listeners binds a broker's addresses, and sets up their TLS and SASL. Package api accepts the connections.
package listeners
