package zoocfg

import (
	"net"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Apache ZooKeeper opens its ports on all interfaces. This file keeps a port that has no login closed to other
// machines, unless the operator has asked for more.

const loopbackHost = "127.0.0.1"

// isForOneMachine reports whether ports without an address and without a login stay on loopback.
func (f *FileConfig) isForOneMachine() bool {
	elsewhere := func(m membership.ServerSpec) bool { return !loopback.IsHost(membership.HostOf(m.Peer)) }
	localEnsemble := !f.Server.ReconfigEnabled && !slices.ContainsFunc(f.Members, elsewhere)
	return !f.Server.AllowInsecure && (f.isStandalone() || localEnsemble)
}

// limitExposure moves the ports of a file for one machine to loopback, and warns of a plain port on all interfaces.
func (f *FileConfig) limitExposure(c *servercfg.Config) {
	// The schemes digest and ip accept every client.
	needsLogin := len(c.RequireAuth) > 0 && !slices.Contains(c.RequireAuth, "digest") && !slices.Contains(c.RequireAuth, "ip")
	allOnLoopback := true
	for i := range c.Clients {
		e := &c.Clients[i]
		host, port, _ := net.SplitHostPort(e.Address)
		key, hasAddress := "clientPortAddress", f.ClientAddress != "" || slices.Contains(f.withClientHost, c.ID)
		if e.TLS != nil {
			key, hasAddress = "secureClientPortAddress", f.SecureAddress != ""
		}

		anonymous := !needsLogin && !servercfg.AuthenticatesClients(e.TLS)
		switch everywhere := membership.IsUnspecified(host); {
		case everywhere && !hasAddress && anonymous && f.isForOneMachine():
			host = loopbackHost
			e.Address = net.JoinHostPort(host, port)
			f.warn("port %s has no login, and listens on loopback only: to open it, set %s=0.0.0.0, or pass -allow-insecure", port, key)
		case everywhere && e.TLS == nil:
			f.warn("the server listens for clients on all interfaces, port %s, without TLS", port)
		}
		allOnLoopback = allOnLoopback && loopback.IsHost(host)
	}

	if f.Metrics.Enabled && f.Metrics.Host == "" && allOnLoopback && f.isForOneMachine() {
		f.Metrics.Host = loopbackHost
		f.warn("the metrics are served on loopback only: to open their port, set metricsProvider.httpHost=0.0.0.0, or pass -allow-insecure")
	}
}

// limitAdminServer turns the AdminServer off where clients must log in, unless the file turns it on. It has no login,
// and shows sessions and the paths of watches and ephemeral znodes.
func (f *FileConfig) limitAdminServer(c *servercfg.Config) {
	const key = "admin.enableServer"
	if !c.ClientsMustLogIn() || f.Admin.Disabled || f.lines[f.keyAsWritten(key)] != 0 {
		return
	}
	if f.Admin != (AdminConfig{}) {
		f.warn("the AdminServer is off, because clients must log in and it has no login: to serve it, set %s=true", key)
	}
	f.Admin.Disabled = true
}
