package servercfg

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
)

// ClientAddress returns the client address in the server's own entry of Servers. If the entry has none and exactly one
// of Clients is without TLS, it returns that endpoint's address.
func (c *Config) ClientAddress() string {
	if own := c.Self().Client; own != "" {
		return own
	}
	plain := slices.DeleteFunc(slices.Clone(c.Clients), func(e Endpoint) bool { return e.TLS != nil })
	if len(plain) != 1 {
		return ""
	}
	return plain[0].Address
}

// PeerListenAddresses returns where the server must listen for peers when a reconfiguration has made s its entry.
//
// The ports come from s. A server that was started on all interfaces stays on them. If s replaces one of the server's
// hosts by an unknown one, the server takes that for another name of the old host, and keeps listening on the old one.
func (c *Config) PeerListenAddresses(s membership.ServerSpec) []string {
	configured := membership.PeerAddresses(c.Self())
	announced := membership.PeerAddresses(s)
	// PeerListen overrides where the server listens. FollowPort(listen, old, new) lets it follow a change of the port.
	if c.PeerListen != "" {
		return []string{membership.FollowPort(c.PeerListen, configured[0], announced[0])}
	}

	withPortOf := func(old, address string) string { return membership.FollowPort(old, old, address) }
	var listen []string
	for i, address := range announced {
		onAllInterfaces := membership.IsUnspecified(membership.HostOf(configured[0]))
		hostRenamed := i < len(configured) && !membership.HasHost(configured, address) && !membership.HasHost(announced, configured[i])
		if onAllInterfaces {
			address = withPortOf(configured[0], address)
		} else if hostRenamed {
			address = withPortOf(configured[i], address)
		}
		if !slices.Contains(listen, address) {
			listen = append(listen, address)
		}
	}
	return listen
}

// ErrExposed is returned for an unprotected address that other machines can reach.
var ErrExposed = errors.New("reachable from other machines without TLS that authenticates clients: set AllowInsecure if that is meant")

// checkAddress refuses a malformed address. Unless AllowInsecure is set, it also refuses one that other machines can
// reach, because the protocol has no encryption of its own.
func (c *Config) checkAddress(n Network, address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return fmt.Errorf("port %q is not a number up to 65535", port)
	}
	if _, overTCP := n.(tcp); !overTCP || c.AllowInsecure || loopback.IsHost(host) {
		return nil
	}
	return ErrExposed
}

// tcp is the Network of the operating system.
type tcp struct{}

func (tcp) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	var lc net.ListenConfig
	return lc.Listen(ctx, network, address)
}

func (tcp) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	var d net.Dialer
	return d.DialContext(ctx, network, address)
}
