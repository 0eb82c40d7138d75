package server

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// PeerAddress is one address of a server with several network interfaces: host:quorum-port:election-port in zoo.cfg.
type PeerAddress struct {
	Peer     string // host:port at which it hears its peers
	Election string // host:port that Apache's servers use for elections
}

// addressesMax bounds what a line of members may ask for.
const addressesMax = 16

var errServerID = errors.New("server id")

// ParseServerSpec reads what stands behind "server.N=" in zoo.cfg and in the dynamic configuration:
//
//	host:peer:election[|host:peer:election…][:participant|observer][;[address:]client]
//
// The role may stand behind each of several addresses. An IPv6 address stands in brackets. A client port without an
// address means all interfaces, 0.0.0.0. Our servers use the peer port alone; the election port is kept, because tools
// expect it.
func ParseServerSpec(id int64, value string) (ServerSpec, error) {
	spec := ServerSpec{ID: id}
	if id < 1 || id > ServerIDMax {
		return spec, fmt.Errorf("%w: %d is not between 1 and %d", errServerID, id, ServerIDMax)
	}

	peers, client, hasClient := strings.Cut(strings.TrimSpace(value), ";")
	if hasClient && client != "" {
		address, err := parseClientAddress(client)
		if err != nil {
			return spec, err
		}
		spec.Client = address
	}

	list := strings.Split(peers, "|")
	if len(list) > addressesMax {
		return spec, fmt.Errorf("%d addresses, more than %d", len(list), addressesMax)
	}
	role := ""
	for i, one := range list {
		fields, err := splitColons(one)
		if err != nil {
			return spec, err
		}
		if last := len(fields) - 1; last == 3 {
			is := strings.ToLower(fields[last])
			switch {
			case is != "observer" && is != "participant":
				return spec, fmt.Errorf("role %q is neither participant nor observer", fields[last])
			case role != "" && role != is:
				return spec, fmt.Errorf("roles %s and %s", role, is)
			}
			role, fields = is, fields[:last]
		}
		if len(fields) != 3 {
			return spec, fmt.Errorf("address %q is not host:port:port", one)
		}
		a, err := peerAddress(fields[0], fields[1], fields[2])
		if err != nil {
			return spec, err
		}
		if i == 0 {
			spec.Peer, spec.Election = a.Peer, a.Election
		} else {
			spec.More = append(spec.More, a)
		}
	}
	spec.Observer = role == "observer"
	return spec, nil
}

// splitColons cuts host:port:port, with a host that may be IPv6 in brackets.
func splitColons(s string) ([]string, error) {
	s = strings.TrimSpace(s)
	if !strings.HasPrefix(s, "[") {
		return strings.Split(s, ":"), nil
	}
	host, rest, ok := strings.Cut(s[1:], "]")
	if !ok {
		return nil, fmt.Errorf("address %q has no closing bracket", s)
	}
	if net.ParseIP(host) == nil {
		return nil, fmt.Errorf("address %q is not an IPv6 address", host)
	}
	if rest != "" && rest[0] != ':' {
		return nil, fmt.Errorf("address %q has something behind its bracket", s)
	}
	return append([]string{host}, strings.Split(strings.TrimPrefix(rest, ":"), ":")...), nil
}

// hostForbidden is what would end a host in the text of a configuration.
const hostForbidden = " \t\r\n,;|[]"

func peerAddress(host, peer, election string) (PeerAddress, error) {
	if host == "" || strings.ContainsAny(host, hostForbidden) {
		return PeerAddress{}, fmt.Errorf("host %q", host)
	}
	if err := errors.Join(checkPort(peer), checkPort(election)); err != nil {
		return PeerAddress{}, err
	}
	return PeerAddress{Peer: net.JoinHostPort(host, peer), Election: net.JoinHostPort(host, election)}, nil
}

func portOf(address string) int {
	_, port, _ := net.SplitHostPort(address)
	n, _ := strconv.Atoi(port)
	return n
}

func checkPort(port string) error {
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return fmt.Errorf("port %q is not a number from 1 to 65535", port)
	}
	return nil
}

func parseClientAddress(s string) (string, error) {
	s = strings.TrimSpace(s)
	host, port := "0.0.0.0", s
	if strings.Contains(s, ":") {
		var err error
		if host, port, err = net.SplitHostPort(s); err != nil {
			return "", fmt.Errorf("client address %q: %w", s, err)
		}
	}
	if strings.ContainsAny(host, hostForbidden) {
		return "", fmt.Errorf("client address %q", s)
	}
	if err := checkPort(port); err != nil {
		return "", fmt.Errorf("client address %q: %w", s, err)
	}
	return net.JoinHostPort(host, port), nil
}

// String returns the server as the dynamic configuration has it, without the
// "server.N=" before it. ParseServerSpec reads it.
func (s ServerSpec) String() string {
	var b strings.Builder
	for i, a := range append([]PeerAddress{{s.Peer, s.Election}}, s.More...) {
		if i > 0 {
			b.WriteByte('|')
		}
		election := a.Election
		election = cmp.Or(election, a.Peer)
		_, port, _ := net.SplitHostPort(election)
		b.WriteString(a.Peer + ":" + port)
	}
	if s.Observer {
		b.WriteString(":observer")
	} else {
		b.WriteString(":participant")
	}
	if s.Client != "" {
		b.WriteString(";" + s.Client)
	}
	return b.String()
}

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

// formatGroups returns the lines of hierarchical quorums, none if there are none.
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
	Version int64 // the zxid of the reconfiguration that made it; 0: it has never been agreed upon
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

	groups, weights := make(map[int64]int64), make(map[int64]int64)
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
			s.Group, s.Weight = g, 1
			if w, ok := weights[s.ID]; ok {
				s.Weight = w
			}
		}
	}
	return m, m.zab().Validate()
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
			return errGroupNumber // 0 is none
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

// zab returns the configuration as the protocol knows it.
func (m *Membership) zab() *zab.Membership {
	z := &zab.Membership{Version: zab.Zxid(m.Version), Spec: m.String()}
	for _, s := range m.Servers {
		z.Members = append(z.Members, zab.Member{ID: zab.ServerID(s.ID), Observer: s.Observer, Group: s.Group, Weight: s.Weight})
	}
	return z
}

// checkAddresses refuses a configuration in which two servers share an address.
func (m *Membership) checkAddresses() error {
	taken := make(map[string]int64)
	for _, s := range m.Servers {
		for _, a := range []string{s.Peer, s.Election, s.Client} {
			if other, ok := taken[a]; ok && a != "" && other != s.ID {
				return fmt.Errorf("zk: servers %d and %d share the address %s", other, s.ID, a)
			}
			taken[a] = s.ID
		}
	}
	return nil
}

// member returns the spec of a server in the configuration in force.
func (m *Membership) member(id int64) (ServerSpec, bool) {
	for _, s := range m.Servers {
		if s.ID == id {
			return s, true
		}
	}
	return ServerSpec{}, false
}

// nameWildcards puts the addresses that others know in the place of a server's
// 0.0.0.0, by which its own zoo.cfg may name it. Nobody else reaches it there.
// The line also gets back the client address that withoutWildcardClients removed.
func (m *Membership) nameWildcards(known *Membership) {
	for i, s := range m.Servers {
		host, _, _ := net.SplitHostPort(s.Peer)
		if spec, ok := known.member(s.ID); ok && IsUnspecified(host) {
			m.Servers[i].Peer, m.Servers[i].More, m.Servers[i].Client = spec.Peer, spec.More, cmp.Or(s.Client, spec.Client)
		}
	}
}

// Validate says what is wrong with the members' roles and groups.
func (m *Membership) Validate() error { return m.zab().Validate() }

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

// Moved returns the address to listen at after a configured address has changed from was to is. The port follows the
// change if listen had the old port. The host stays, because a new host is another machine or another name of this
// one.
func Moved(listen, was, is string) string {
	host, port, _ := net.SplitHostPort(listen)
	_, before, _ := net.SplitHostPort(was)
	_, now, err := net.SplitHostPort(is)
	if err != nil || port != before {
		return listen
	}
	return net.JoinHostPort(host, now)
}

func peerAddresses(spec ServerSpec) []string {
	as := []string{spec.Peer}
	for _, more := range spec.More {
		as = append(as, more.Peer)
	}
	return as
}

// electionPortDistance is how far above its peer port a server's election port is by convention: 2888 and 3888.
const electionPortDistance = 1000

// lacksElectionPort reports whether Apache's parser would refuse the address, which it does if both ports are the same.
func (a PeerAddress) lacksElectionPort() bool {
	return a.Election == "" || portOf(a.Election) == portOf(a.Peer)
}

// lacksElectionPorts reports whether one of the servers' addresses has no election port of its own.
func (m *Membership) lacksElectionPorts() bool {
	return slices.ContainsFunc(m.Servers, func(s ServerSpec) bool {
		return PeerAddress{s.Peer, s.Election}.lacksElectionPort() || slices.ContainsFunc(s.More, PeerAddress.lacksElectionPort)
	})
}

// nameElectionPorts gives an election port to each address that lacks one. Nothing listens there: the port is for
// Apache's parser. It is one that the configuration does not use, and a port that was named earlier yields to a server
// that now listens on it.
func (m *Membership) nameElectionPorts() {
	if !m.lacksElectionPorts() {
		return
	}
	listening, named := make(map[string]bool), make(map[string]bool)
	for _, s := range m.Servers {
		listening[s.Client] = true
		for _, a := range append([]PeerAddress{{s.Peer, s.Election}}, s.More...) {
			listening[a.Peer], named[a.Election] = true, true
		}
	}
	name := func(a PeerAddress) string {
		if !a.lacksElectionPort() && !listening[a.Election] {
			return a.Election
		}
		host, _, _ := net.SplitHostPort(a.Peer)
		for port := portOf(a.Peer) + electionPortDistance; ; port++ {
			address := net.JoinHostPort(host, strconv.Itoa((port-1)%math.MaxUint16+1))
			if !listening[address] && !named[address] {
				named[address] = true
				return address
			}
		}
	}
	m.Servers = slices.Clone(m.Servers)
	for i := range m.Servers {
		s := &m.Servers[i]
		s.Election, s.More = name(PeerAddress{s.Peer, s.Election}), slices.Clone(s.More)
		for j, a := range s.More {
			s.More[j].Election = name(a)
		}
	}
}

// peers lists the servers' ids and peer addresses for people.
func (m *Membership) peers() string {
	var all []string
	for _, s := range m.Servers {
		all = append(all, fmt.Sprintf("%d@%s", s.ID, s.Peer))
	}
	return strings.Join(all, ",")
}

// has reports whether the configuration lists the server at that peer address.
func (m *Membership) has(id int64, address string) bool {
	spec, ok := m.member(id)
	return ok && slices.Contains(peerAddresses(spec), address)
}

// movedIn reports whether a list has one server at another address than this stored configuration has, and whether it
// has so many voters elsewhere that the rest are no majority.
func (m *Membership) movedIn(list *Membership, id int64) (own, majority bool) {
	if m.Version == 0 {
		return false, false
	}
	stayed := 0
	for _, s := range m.Servers {
		given, listed := list.member(s.ID)
		moved := listed && !m.has(s.ID, given.Peer)
		own = own || (moved && s.ID == id)
		if !moved && !s.Observer {
			stayed++
		}
	}
	return own, 2*stayed <= m.Participants()
}

// overlaid returns the servers of newer, and those of m that newer lacks.
func (m *Membership) overlaid(newer *Membership) *Membership {
	out := &Membership{Servers: slices.Clone(newer.Servers)}
	for _, s := range m.Servers {
		if _, ok := newer.member(s.ID); !ok {
			out.Servers = append(out.Servers, s)
		}
	}
	return out
}
