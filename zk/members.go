package zk

import "github.com/vivarium-go/vivarium/zk/internal/membership"

// ServerSpec is one server of an ensemble as the others know it: a line
// server.N=host:port:port[:role];client of zoo.cfg.
type ServerSpec struct {
	ID       int64         // myid, 1 to 254
	Peer     string        // host:port at which it hears its peers
	Election string        // host:port for elections, which only Apache's servers use; empty: the ensemble names one
	More     []PeerAddress // further addresses of the same server, tried in turn
	Observer bool          // it serves clients, but has no vote and no part in any quorum
	Client   string        // host:port at which it hears clients, kept for what reads the configuration

	// Group and Weight make quorums hierarchical, as group.N and weight.N of zoo.cfg do, if every participant has a
	// Group: a quorum is then more than half of the weight in more than half of the groups that have any. A server of
	// weight 0 never leads. Without groups, 0, all participants have one vote each.
	Group, Weight int64
}

// PeerAddress is one address of a server with several network interfaces: host:quorum-port:election-port in zoo.cfg.
type PeerAddress struct {
	Peer     string // host:port at which it hears its peers
	Election string // host:port that Apache's servers use for elections
}

// ParseServerSpec reads what stands behind "server.N=" in zoo.cfg and in the dynamic configuration:
//
//	host:peer:election[|host:peer:election…][:participant|observer][;[address:]client]
//
// The role may stand behind each of several addresses. An IPv6 address stands in brackets. A client port without an
// address means all interfaces, 0.0.0.0. Our servers use the peer port alone; the election port is kept, because tools
// expect it.
func ParseServerSpec(id int64, value string) (ServerSpec, error) {
	s, err := membership.ParseServerSpec(id, value)
	return serverSpecOf(s), err
}

// String returns the server as the dynamic configuration has it, without the
// "server.N=" before it. ParseServerSpec reads it.
func (s ServerSpec) String() string { return s.internal().String() }

// FormatMembers returns an ensemble's members and the version of its configuration as /zookeeper/config and a dynamic
// configuration file have them, servers in the order of their ids, without a last line feed.
func FormatMembers(servers []ServerSpec, version int64) string {
	return membership.FormatMembers(mapSlice(servers, ServerSpec.internal), version)
}

// Membership is the configuration of an ensemble: its servers and their votes. The znode /zookeeper/config holds it.
type Membership struct {
	Servers []ServerSpec
	Version int64 // the zxid of the reconfiguration that made it; 0: it has never been agreed upon
}

// String returns the configuration as /zookeeper/config and a dynamic
// configuration file have it. ParseMembership reads it.
func (m Membership) String() string { return m.internal().String() }

// ParseMembership reads the lines server.N=, group.N=, weight.N= and version= of
// a dynamic configuration, separated by line feeds or, as in the argument of a
// reconfiguration, by commas. Empty lines and those that begin with # are skipped.
func ParseMembership(text string) (Membership, error) {
	m, err := membership.ParseMembership(text)
	return membershipOf(m), err
}
