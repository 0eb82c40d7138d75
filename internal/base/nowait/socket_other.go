//go:build !unix

package nowait

import "net"

// newSocket returns nil, because writes without blocking are not implemented on this system.
func newSocket(*net.TCPConn) Conn { return nil }
