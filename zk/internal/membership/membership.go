package membership

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// FormatMembers returns an ensemble's members and the version of its configuration as /zookeeper/config and a dynamic
// configuration file have them, servers in the order of their ids, without a last line feed.
func FormatMembers(servers []ServerSpec, version int64) string {
	var b strings.Builder
	servers = slices.SortedFunc(slices.Values(servers), func(a, c ServerSpec) int { return int(a.ID - c.ID) })
	for _, s := range servers {
		fmt.Fprintf(&b, "server.%d=%s\n", s.ID, s)
	}
	b.WriteString(formatGroups(servers))
	fmt.Fprintf(&b, "version=%x", uint64(version))
	return b.String()
}

// formatGroups returns the group and weight lines of hierarchical quorums, or "" if the servers have no groups.
func formatGroups(servers []ServerSpec) string {
	groups := make(map[int64][]string)
	var ids []int64
	var weights strings.Builder
	for _, s := range servers {
		if s.Group == 0 {
			continue
		}
		if groups[s.Group] == nil {
			ids = append(ids, s.Group)
		}
		groups[s.Group] = append(groups[s.Group], strconv.FormatInt(s.ID, 10))
		if s.Weight != 1 {
			fmt.Fprintf(&weights, "weight.%d=%d\n", s.ID, s.Weight)
		}
	}
	slices.Sort(ids)
	var b strings.Builder
	for _, g := range ids {
		fmt.Fprintf(&b, "group.%d=%s\n", g, strings.Join(groups[g], ":"))
	}
	return b.String() + weights.String()
}

// Membership is the configuration of an ensemble: its servers and their votes. The znode /zookeeper/config holds it.
type Membership struct {
	Servers []ServerSpec
	Version int64 // the zxid of the reconfiguration that made it; 0: it was never committed
}

// membershipBytesMax bounds the text of a configuration.
const membershipBytesMax = 128 << 10

// String returns the configuration as /zookeeper/config and a dynamic
// configuration file have it. ParseMembership reads it.
func (m Membership) String() string { return FormatMembers(m.Servers, m.Version) }

// ParseMembership reads the lines server.N=, group.N=, weight.N= and version= of
// a dynamic configuration, separated by line feeds or, as in the argument of a
// reconfiguration, by commas. Empty lines and those that begin with # are skipped.
func ParseMembership(text string) (Membership, error) {
	var m Membership
	if len(text) > membershipBytesMax {
		return m, fmt.Errorf("zk: membership of %d bytes, more than %d", len(text), membershipBytesMax)
	}
	if properties.HasMark([]byte(text[:min(3, len(text))])) { // of a file that an editor has saved
		var err error
		if text, err = properties.Decode([]byte(text)); err != nil {
			return m, fmt.Errorf("zk: membership: %w", err)
		}
	}

	groups := make(map[int64]int64)
	weights := make(map[int64]int64)
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == ',' || r == '\r' }) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok {
			return m, fmt.Errorf("zk: membership: %.100q is not key=value", line)
		}
		if err := m.parseLine(strings.TrimSpace(key), strings.TrimSpace(value), groups, weights); err != nil {
			return m, fmt.Errorf("zk: membership: %.100q: %w", line, err)
		}
	}

	for i := range m.Servers {
		s := &m.Servers[i]
		if g, ok := groups[s.ID]; ok {
			s.Group = g
			s.Weight = 1
			if w, ok := weights[s.ID]; ok {
				s.Weight = w
			}
		}
	}
	return m, m.Zab().Validate()
}

func (m *Membership) parseLine(key, value string, groups, weights map[int64]int64) error {
	kind, number, _ := strings.Cut(key, ".")
	if key == "version" {
		v, err := strconv.ParseUint(value, 16, 64) // epochs have all of 32 bits
		m.Version = int64(v)
		return err
	}
	id, err := strconv.ParseInt(number, 10, 64)
	if err != nil {
		return err
	}
	switch kind {
	case "server":
		spec, err := ParseServerSpec(id, value)
		m.Servers = append(m.Servers, spec)
		return err
	case "group":
		if id < 1 {
			return errGroupNumber // group 0 means that a server has no group
		}
		for member := range strings.SplitSeq(value, ":") {
			sid, err := strconv.ParseInt(strings.TrimSpace(member), 10, 64)
			if err != nil {
				return err
			}
			if _, twice := groups[sid]; twice {
				return fmt.Errorf("server %d is in two groups", sid)
			}
			groups[sid] = id
		}
		return nil
	case "weight":
		w, err := strconv.ParseInt(value, 10, 64)
		weights[id] = w
		return err
	}
	return errors.New("unknown key")
}

var errGroupNumber = errors.New("the number of a group is not positive")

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
	if m.Version == 0 {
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

// OverlaidWith returns the servers of newer, and those of m that newer lacks.
func (m *Membership) OverlaidWith(newer *Membership) *Membership {
	out := &Membership{Servers: slices.Clone(newer.Servers)}
	for _, s := range m.Servers {
		if _, ok := newer.Member(s.ID); !ok {
			out.Servers = append(out.Servers, s)
		}
	}
	return out
}

// VotersHash returns a hash that is equal for configurations with the same voters.
func VotersHash(m *Membership) uint64 {
	servers := slices.Clone(m.Servers)
	slices.SortFunc(servers, func(a, b ServerSpec) int { return int(a.ID - b.ID) })
	h := fnv.New64a()
	for _, s := range servers {
		fmt.Fprintf(h, "%d %t %d %d;", s.ID, s.Observer, s.Group, s.Weight)
	}
	return h.Sum64()
}
