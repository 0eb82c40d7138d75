package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. This file handles nodes that are configured by
// Config.Voters, a list like KRaft's controller.quorum.voters. Each address in it is a server's quorum (peer) address,
// which messages call the controller listener, as KRaft does. Such a server has no port for ZooKeeper clients.

// voters parses Voters.
func (c *Config) voters() (hosts []nodeHost, err error) {
	if len(c.Hosts) > 0 {
		return nil, errors.New("both Hosts and Voters are set, want one of them")
	}
	all, err := configkeys.ParseVoters(c.Voters)
	if err != nil {
		return nil, fmt.Errorf("among the voters: %w", err)
	}
	for _, v := range all {
		hosts = append(hosts, nodeHost{id: v.ID, name: v.Host, quorum: v.Port})
	}
	if !slices.ContainsFunc(hosts, c.isOwn) {
		return nil, fmt.Errorf("no voter has the id %d", c.ID)
	}
	return hosts, nil
}

// setVoterAddresses completes the addresses of the quorum and of the broker's listeners. The error names each one that
// other machines would reach unsecured.
func (c *Config) setVoterAddresses(own nodeHost) error {
	s := &c.Server
	quorum := cmp.Or(s.PeerListen, peer.HostPort(cmp.Or(strings.Trim(c.ListenHost, "[]"), own.name), own.quorum))
	var err error
	s.PeerListen, err = c.listenAddress(endpoint{
		what: "the controller listener", address: quorum, advertisedHost: own.name, secure: s.PeerTLS != nil, advice: "give it TLS",
	})
	errs := []error{err}

	for i := range c.Broker.Listeners {
		l := &c.Broker.Listeners[i]
		l.TLS = cmp.Or(l.TLS, c.TLS)
		l.Address = cmp.Or(l.Address, peer.HostPort("", kafkaPort))
		if _, port, err := net.SplitHostPort(l.Address); err == nil && l.Advertised == "" {
			l.Advertised = net.JoinHostPort(own.name, port)
		}
		advertisedHost, _, _ := net.SplitHostPort(l.Advertised)
		l.Address, err = c.listenAddress(endpoint{
			what: "the listener " + cmp.Or(l.Name, l.Protocol()), address: l.Address, advertisedHost: advertisedHost,
			secure: l.Network != nil || c.Broker.IsSecure(l), advice: "give it TLS with SASL or with required client certificates",
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// endpoint is a port of the server or the broker, as configured.
type endpoint struct {
	address        string // without a host, it means all interfaces
	advertisedHost string
	secure         bool   // it is safe to let other machines reach it
	what, advice   string // for messages: its name, and how to secure it
}

// listenAddress returns the address at which to listen, and an error if other machines would reach it unsecured. An
// unsecured endpoint for all interfaces that is advertised at loopback, as in Kafka's sample file, gets loopback only.
func (c *Config) listenAddress(e endpoint) (string, error) {
	host, port, err := net.SplitHostPort(e.address)
	if err != nil {
		return e.address, nil // validation reports it
	}
	listenHost := strings.Trim(c.ListenHost, "[]")
	host = cmp.Or(host, listenHost)
	if listenHost != "" && host != listenHost {
		c.Logger.Warn("ListenHost (-listen) has no effect on a listener that names its host", "for", e.what, "address", e.address)
	}

	anyHostAllowed := e.secure || c.AllowInsecure || c.Network != nil // a Network is the program's own replacement for TCP
	if anyHostAllowed || loopback.IsHost(host) {
		return net.JoinHostPort(host, port), nil
	}
	loopbackSuffices := host == "" && loopback.IsHost(e.advertisedHost)
	if !loopbackSuffices {
		return "", fmt.Errorf("other machines reach %s at %s: %s, or set AllowInsecure (-allow-insecure) on a network that you trust", e.what, e.address, e.advice)
	}
	address := net.JoinHostPort(e.advertisedHost, port)
	c.Logger.Warn("listening on loopback only: all interfaces, which a container's published port needs, take TLS or AllowInsecure (-allow-insecure)",
		"for", e.what, "address", address)
	return address, nil
}

// readdressFromVoters finds a member that is down and whose stored address differs from Voters, and reconfigures the
// ensemble with the address in Voters. The node at the new address cannot ask for that itself, because it knows no port
// for clients.
func (n *Node) readdressFromVoters(ctx context.Context, members zk.Membership) error {
	for _, h := range n.hosts {
		configured := h.spec()
		stored, isMember := memberOf(members, configured.ID)
		if !isMember || stored.Peer == configured.Peer {
			continue
		}
		if isUp := isRegistered(n.Broker.View().Image(), h.id); isUp {
			continue
		}
		n.log.Info("moving a node that is down to its address among the voters", "voter", h.id, "from", stored.Peer, "to", configured.Peer)
		configured.Observer = stored.Observer
		return n.reconfigure(ctx, members, configured)
	}
	return nil
}

// warnOfMovedVoters says where the stored configuration differs from Voters, because the stored one counts until the
// ensemble has a leader.
func (n *Node) warnOfMovedVoters() {
	for _, h := range n.hosts {
		stored, isMember := memberOf(n.Server.Membership(), h.spec().ID)
		if len(n.cfg.Voters) > 1 && isMember && stored.Peer != h.spec().Peer {
			n.log.Warn("a voter has a new address, which takes effect once the controller has this list too, or a majority has moved with it",
				"voter", h.id, "stored", stored.Peer, "new", h.spec().Peer,
				"cure", "restart the other nodes with the same list of hosts")
		}
	}
}
