package zk

import "github.com/vivarium-go/vivarium/zk/internal/membership"

// ServerSpec is one server of an ensemble as the others know it: a line
// server.N=host:port:port[:role];client of zoo.cfg.
type ServerSpec struct {
	ID       int64         // myid, 1 to 254
	Peer     string        // host:port on which it listens for peers
	Election string        // host:port for elections, which only Apache's servers use; empty: the ensemble assigns one
	More     []PeerAddress // further addresses of the same server, tried in turn
	Observer bool          // it serves clients, but has no vote and no part in any quorum
	Client   string        // host:port on which it listens for clients, recorded for programs that read the configuration

	// Group and Weight make quorums hierarchical, as group.N and weight.N of zoo.cfg do, if every participant has a
	// Group: a quorum is then more than half of the weight in more than half of the groups that have any weight. A
	// server of weight 0 never leads. If Group is 0, there are no groups, and each participant has one vote.
	Group, Weight int64
}

// PeerAddress is one address of a server with several network interfaces: host:quorum-port:election-port in zoo.cfg.
type PeerAddress struct {
	Peer     string // host:port on which it listens for peers
	Election string // host:port that Apache's servers use for elections
}

// ParseServerSpec parses the text that follows "server.N=" in zoo.cfg and in the dynamic configuration:
//
//	host:peer:election[|host:peer:election…][:participant|observer][;[address:]client]
//
// The role may follow each of several addresses. An IPv6 address is written in brackets. A client port without an
// address means all interfaces, 0.0.0.0. Vivarium's servers use only the peer port; the election port is kept, because
// tools expect it.
func ParseServerSpec(id int64, value string) (ServerSpec, error) {
	s, err := membership.ParseServerSpec(id, value)
	return serverSpecOf(s), err
}

// String returns the server in the format of the dynamic configuration, without the "server.N=" before it.
// ParseServerSpec reads it.
func (s ServerSpec) String() string { return s.internal().String() }

// FormatMembers returns an ensemble's members and the version of its configuration in the format of /zookeeper/config
// and of a dynamic configuration file. Servers are sorted by id, and there is no trailing newline.
func FormatMembers(servers []ServerSpec, version int64) string {
	return membership.FormatMembers(mapSlice(servers, ServerSpec.internal), version)
}

// Membership is the configuration of an ensemble: its servers and their votes. The znode /zookeeper/config holds it.
type Membership struct {
	Servers []ServerSpec
	Version int64 // the zxid of the reconfiguration that created it; 0: it has never been committed
}

// String returns the configuration in the format of /zookeeper/config and of a dynamic configuration file.
// ParseMembership reads it.
func (m Membership) String() string { return m.internal().String() }

// ParseMembership reads the lines server.N=, group.N=, weight.N= and version= of
// a dynamic configuration, separated by line feeds or, as in the argument of a
// reconfiguration, by commas. Empty lines and those that begin with # are skipped.
func ParseMembership(text string) (Membership, error) {
	m, err := membership.ParseMembership(text)
	return membershipOf(m), err
}
