package membership

import (
	"fmt"
	"hash/fnv"
	"net"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Membership is the configuration of an ensemble: its servers and their votes. The znode /zookeeper/config holds it.
type Membership struct {
	Servers []ServerSpec
	Version int64 // the zxid of the reconfiguration that made it; 0: it was never committed
}

// Zab converts the configuration for package zab.
func (m *Membership) Zab() *zab.Membership {
	z := &zab.Membership{Version: zab.Zxid(m.Version), Spec: m.String()}
	for _, s := range m.Servers {
		z.Members = append(z.Members, zab.Member{ID: zab.ServerID(s.ID), Observer: s.Observer, Group: s.Group, Weight: s.Weight})
	}
	return z
}

// CheckAddresses refuses a configuration in which two servers share an address. A client address without a host,
// as in ";2181", is on the host of its server's peer address.
func (m *Membership) CheckAddresses() error {
	taken := make(map[string]int64)
	for _, s := range m.Servers {
		client := s.Client
		if host, port, _ := net.SplitHostPort(client); port != "" && IsUnspecified(host) {
			client = net.JoinHostPort(HostOf(s.Peer), port)
		}
		for _, a := range []string{s.Peer, s.Election, client} {
			if other, ok := taken[a]; ok && a != "" && other != s.ID {
				return fmt.Errorf("zk: servers %d and %d share the address %s", other, s.ID, a)
			}
			taken[a] = s.ID
		}
	}
	return nil
}

// Member returns the server with that id.
func (m *Membership) Member(id int64) (ServerSpec, bool) {
	for _, s := range m.Servers {
		if s.ID == id {
			return s, true
		}
	}
	return ServerSpec{}, false
}

// Validate returns an error if the members' roles or groups are invalid.
func (m *Membership) Validate() error { return m.Zab().Validate() }

// Participants returns how many servers have a vote.
func (m *Membership) Participants() int {
	n := 0
	for _, s := range m.Servers {
		if !s.Observer {
			n++
		}
	}
	return n
}

// DescribePeers lists the servers' ids and peer addresses for people.
func (m *Membership) DescribePeers() string {
	var all []string
	for _, s := range m.Servers {
		all = append(all, fmt.Sprintf("%d@%s", s.ID, s.Peer))
	}
	return strings.Join(all, ",")
}

// HasAddress reports whether the configuration lists the server at that peer address.
func (m *Membership) HasAddress(id int64, address string) bool {
	spec, ok := m.Member(id)
	return ok && slices.Contains(PeerAddresses(spec), address)
}

// MovedIn compares the stored configuration m with the list that a server was started with. own reports whether server
// id has another address in the list. majority reports whether so many voters have another address that the remaining
// ones are no majority.
func (m *Membership) MovedIn(list *Membership, id int64) (own, majority bool) {
	if m.Version == 0 { // never committed, so there are no stored addresses to move from
		return false, false
	}
	stayed := 0
	for _, s := range m.Servers {
		given, listed := list.Member(s.ID)
		moved := listed && !m.HasAddress(s.ID, given.Peer)
		own = own || (moved && s.ID == id)
		if !moved && !s.Observer {
			stayed++
		}
	}
	return own, 2*stayed <= m.Participants()
}

// OverlaidWith returns all servers of newer, followed by the servers that only m has.
func (m *Membership) OverlaidWith(newer *Membership) *Membership {
	out := &Membership{Servers: slices.Clone(newer.Servers)}
	for _, s := range m.Servers {
		if _, ok := newer.Member(s.ID); !ok {
			out.Servers = append(out.Servers, s)
		}
	}
	return out
}

// VotersHash hashes the ids, roles, groups and weights of the servers. It ignores their addresses.
func VotersHash(m *Membership) uint64 {
	servers := slices.Clone(m.Servers)
	slices.SortFunc(servers, func(a, b ServerSpec) int { return int(a.ID - b.ID) })
	h := fnv.New64a()
	for _, s := range servers {
		fmt.Fprintf(h, "%d %t %d %d;", s.ID, s.Observer, s.Group, s.Weight)
	}
	return h.Sum64()
}
