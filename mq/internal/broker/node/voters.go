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

// This file has what is special to nodes that Config.Voters lists, as a KRaft file does. Such a node knows only the
// quorum addresses of the others, and its server has no port for clients.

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
	var errs []error
	s, b := &c.Server, &c.Broker
	// place returns the address to listen at. An address without a host means all interfaces. If those are not allowed
	// and it is announced at loopback only, as in Kafka's sample file, then loopback is enough.
	place := func(what, address, announced string, secure bool, advice string) string {
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			return address // validation reports it
		}
		listen := strings.Trim(c.ListenHost, "[]")
		if host = cmp.Or(host, listen); listen != "" && host != listen {
			c.Logger.Warn("ListenHost (-listen) has no effect on a listener that names its host", "for", what, "address", address)
		}
		anyHostAllowed := secure || c.AllowInsecure || c.Network != nil
		switch {
		case anyHostAllowed || loopback.IsHost(host):
		case host == "" && loopback.IsHost(announced):
			host = announced
			c.Logger.Warn("listening on loopback only: all interfaces, which a container's published port needs, take TLS or AllowInsecure (-allow-insecure)",
				"for", what, "address", net.JoinHostPort(host, port))
		default:
			errs = append(errs, fmt.Errorf("other machines reach %s at %s: %s, or set AllowInsecure (-allow-insecure) on a network that you trust", what, address, advice))
		}
		return net.JoinHostPort(host, port)
	}

	quorum := cmp.Or(s.PeerListen, peer.HostPort(cmp.Or(strings.Trim(c.ListenHost, "[]"), own.name), own.quorum))
	s.PeerListen = place("the controller listener", quorum, own.name, s.PeerTLS != nil, "give it TLS")
	for i := range b.Listeners {
		l := &b.Listeners[i]
		l.TLS = cmp.Or(l.TLS, c.TLS)
		if l.Address == "" {
			l.Address = peer.HostPort("", kafkaPort)
		}
		if _, port, err := net.SplitHostPort(l.Address); err == nil && l.Advertised == "" {
			l.Advertised = net.JoinHostPort(own.name, port)
		}
		announced, _, _ := net.SplitHostPort(l.Advertised)
		l.Address = place("the listener "+cmp.Or(l.Name, l.Protocol()), l.Address, announced, l.Network != nil || b.IsSecure(l),
			"give it TLS with SASL or with required client certificates")
	}
	return errors.Join(errs...)
}

// readdressFromVoters gives a member that is down the address that this node's Voters have for it. Its replacement
// cannot ask for that itself, because it knows no port for clients.
func (n *Node) readdressFromVoters(ctx context.Context, members zk.Membership) error {
	for _, h := range n.hosts {
		now := h.spec()
		was, member := memberOf(members, now.ID)
		if !member || was.Peer == now.Peer || n.Broker.View().Image().Brokers[h.id] != nil {
			continue
		}
		n.log.Info("moving a node that is down to its address among the voters", "voter", h.id, "from", was.Peer, "to", now.Peer)
		now.Observer = was.Observer
		return n.reconfigure(ctx, members, now)
	}
	return nil
}

// warnOfMovedVoters says where the stored configuration differs from Voters, because the stored one counts until the
// ensemble has a leader.
func (n *Node) warnOfMovedVoters() {
	for _, h := range n.hosts {
		if was, member := memberOf(n.Server.Membership(), h.spec().ID); len(n.cfg.Voters) > 1 && member && was.Peer != h.spec().Peer {
			n.log.Warn("a voter has a new address, which counts once the controller has this list too, or a majority has moved with it",
				"voter", h.id, "stored", was.Peer, "new", h.spec().Peer,
				"cure", "restart the other nodes with the same list of hosts")
		}
	}
}
