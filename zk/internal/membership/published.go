package membership

import (
	"cmp"
	"math"
	"net"
	"slices"
	"strconv"
)

// Clients and Apache's tools read the configuration from /zookeeper/config. This file makes that text fit for them:
// each server needs an election port, and no address may lead a client to its own machine.
//
// A server's first address for peers is in ServerSpec.Peer and Election, and any further ones are in More.

// electionPortDistance is how far above its peer port a server's election port is by convention: 2888 and 3888.
const electionPortDistance = 1000

// lacksElectionPort reports whether Apache's parser would refuse the address, which it does if both ports are the same.
func (a PeerAddress) lacksElectionPort() bool {
	return a.Election == "" || PortOf(a.Election) == PortOf(a.Peer)
}

// LacksElectionPorts reports whether one of the servers' addresses has no election port of its own.
func (m *Membership) LacksElectionPorts() bool {
	return slices.ContainsFunc(m.Servers, func(s ServerSpec) bool {
		return PeerAddress{s.Peer, s.Election}.lacksElectionPort() || slices.ContainsFunc(s.More, PeerAddress.lacksElectionPort)
	})
}

// AssignElectionPorts gives an election port to each address that lacks one. Nothing listens on that port, but Apache's
// parser requires it. It picks ports that the configuration does not use. It also replaces an election port on which a
// server now listens.
func (m *Membership) AssignElectionPorts() {
	if !m.LacksElectionPorts() {
		return
	}
	listening := make(map[string]bool)
	assigned := make(map[string]bool)
	for _, s := range m.Servers {
		listening[s.Client] = true
		for _, a := range append([]PeerAddress{{s.Peer, s.Election}}, s.More...) {
			listening[a.Peer] = true
			assigned[a.Election] = true
		}
	}
	electionAddress := func(a PeerAddress) string {
		if !a.lacksElectionPort() && !listening[a.Election] {
			return a.Election
		}
		host, _, _ := net.SplitHostPort(a.Peer)
		for port := PortOf(a.Peer) + electionPortDistance; ; port++ {
			wrapped := (port-1)%math.MaxUint16 + 1 // 1 follows 65535
			address := net.JoinHostPort(host, strconv.Itoa(wrapped))
			if !listening[address] && !assigned[address] {
				assigned[address] = true
				return address
			}
		}
	}
	m.Servers = slices.Clone(m.Servers)
	for i := range m.Servers {
		s := &m.Servers[i]
		s.Election = electionAddress(PeerAddress{s.Peer, s.Election})
		s.More = slices.Clone(s.More)
		for j, a := range s.More {
			s.More[j].Election = electionAddress(a)
		}
	}
}

// WithoutWildcardClients returns the configuration without the client addresses of lines that name no host. Clients
// such as Curator replace their addresses by those in the configuration, and would dial their own machine.
func (m Membership) WithoutWildcardClients() Membership {
	m.Servers = slices.Clone(m.Servers)
	for i, spec := range m.Servers {
		if HasWildcardClient(spec) {
			m.Servers[i].Client = ""
		}
	}
	return m
}

// HasWildcardClient reports whether a server has a client address, and neither that nor its peer address names a host.
func HasWildcardClient(s ServerSpec) bool {
	return s.Client != "" && IsUnspecified(HostOf(s.Peer)) && IsUnspecified(HostOf(s.Client))
}

// ResolveWildcards replaces each peer address 0.0.0.0 by the address that known has for the same server. A server's own
// zoo.cfg may name it 0.0.0.0, but no peer can dial that. The server also gets back the client address that
// WithoutWildcardClients removed.
func (m *Membership) ResolveWildcards(known *Membership) {
	for i, s := range m.Servers {
		host, _, _ := net.SplitHostPort(s.Peer)
		if spec, ok := known.Member(s.ID); ok && IsUnspecified(host) {
			m.Servers[i].Peer = spec.Peer
			m.Servers[i].More = spec.More
			m.Servers[i].Client = cmp.Or(s.Client, spec.Client)
		}
	}
}
