package limits

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/base/descriptors"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

// ErrNoDescriptors is the reason for refusing a connection when the process is short of file descriptors.
var ErrNoDescriptors = errors.New("zk: as many connections as the process's limit of descriptors (ulimit -n) allows")

// ReservedMax is how many connections and sessions of brokers (jute.ConnectRequest.Reserved) may exceed the limits.
// The server cannot verify that claim, so one address gets only reservedPerHostMax connections beyond its limit.
const ReservedMax, reservedPerHostMax = 256, 32

// Connections counts clients' connections, in all and by address.
type Connections struct {
	mu      sync.Mutex
	max     int
	perHost int // negative: no limit
	hosts   map[string]int
	conns   map[net.Conn]string // the host of each connection; "" if perHost does not apply
	sockets int                 // how many of conns are sockets; the others are in memory
	closed  bool
}

// NewConnections returns limits of total connections, and perHost for each address. A negative perHost is no limit.
func NewConnections(total, perHost int) *Connections {
	return &Connections{max: total, perHost: perHost, hosts: make(map[string]int), conns: make(map[net.Conn]string)}
}

// Enter admits a connection, or returns an error that names the exceeded limit. The limit per host applies only to
// remote connections. Sockets and in-memory connections are counted separately, so that clients
// cannot lock a node's broker out. A reserved connection may exceed the limits by ReservedMax and
// reservedPerHostMax.
func (l *Connections) Enter(c net.Conn, reserved bool) error {
	host := ""
	extra := 0
	extraOfHost := 0
	if reserved {
		extra, extraOfHost = ReservedMax, reservedPerHostMax
	}
	if IsRemote(c) {
		host = RemoteIP(c).String()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	ofSameKind := len(l.conns) - l.sockets
	socket := descriptors.Counts(c)
	if socket {
		ofSameKind = l.sockets
	}
	switch {
	case l.closed:
		return net.ErrClosed
	case ofSameKind-extra >= l.max:
		return fmt.Errorf("zk: as many connections as ConnectionsMax (maxCnxns) allows: %d", l.max)
	case host != "" && l.perHost >= 0 && l.hosts[host]-extraOfHost >= l.perHost:
		return fmt.Errorf("zk: as many connections from %s as ClientCnxnsMax (maxClientCnxns) allows from one address: %d", host, l.perHost)
	}
	l.conns[c] = host
	if socket {
		l.sockets++
	}
	if host != "" {
		l.hosts[host]++
	}
	return nil
}

// Leave forgets a connection. It does nothing for one that Enter has refused.
func (l *Connections) Leave(c net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	host, entered := l.conns[c]
	if !entered {
		return
	}
	if host != "" {
		l.hosts[host]--
		if l.hosts[host] == 0 {
			delete(l.hosts, host)
		}
	}
	delete(l.conns, c)
	if descriptors.Counts(c) {
		l.sockets--
	}
}

// Count returns the number of admitted connections.
func (l *Connections) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns)
}

// Close ends every connection and lets no more in.
func (l *Connections) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for c := range l.conns {
		_ = c.Close()
	}
}

// IsRemote reports whether the limits for other machines apply to a connection. They also apply to an in-memory host
// whose name is an IP address, so that a test can simulate another machine.
func IsRemote(c net.Conn) bool {
	ip := RemoteIP(c)
	return ip != nil && !loopback.IsHost(ip.String())
}

// RemoteIP returns the remote IP address, or nil if the connection has none, as is usual in memory.
func RemoteIP(c net.Conn) net.IP {
	host, _, err := net.SplitHostPort(c.RemoteAddr().String())
	if err != nil {
		return nil
	}
	host, _, _ = strings.Cut(host, "%") // the zone of an IPv6 address
	return net.ParseIP(host)
}
