package membership

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// ServerSpec is one server of an ensemble. zk.ServerSpec documents the fields.
type ServerSpec struct {
	ID       int64
	Peer     string
	Election string
	More     []PeerAddress
	Observer bool
	Client   string

	Group, Weight int64
}

// PeerAddress is one address of a server with several network interfaces: host:quorum-port:election-port in zoo.cfg.
type PeerAddress struct {
	Peer     string // host:port at which it listens for peers
	Election string // host:port that Apache's servers use for elections
}

// addressesMax is the most peer addresses that one server may have.
const addressesMax = 16

// ErrServerID is returned for a server id that is out of range.
var ErrServerID = errors.New("server id")

// ParseServerSpec parses what follows "server.N=" in zoo.cfg and in the dynamic configuration:
//
//	host:peer:election[|host:peer:election…][:participant|observer][;[address:]client]
//
// The role may follow each of several addresses. An IPv6 address stands in brackets. A client port without an
// address means all interfaces, 0.0.0.0. Our servers use the peer port alone; the election port is kept, because tools
// expect it.
func ParseServerSpec(id int64, value string) (ServerSpec, error) {
	spec := ServerSpec{ID: id}
	if id < 1 || id > ServerIDMax {
		return spec, fmt.Errorf("%w: %d is not between 1 and %d", ErrServerID, id, ServerIDMax)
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
	for i, address := range list {
		fields, err := splitColons(address)
		if err != nil {
			return spec, err
		}
		if len(fields) == 4 { // host, two ports and a role
			given := strings.ToLower(fields[3])
			switch {
			case given != "observer" && given != "participant":
				return spec, fmt.Errorf("role %q is neither participant nor observer", fields[3])
			case role != "" && role != given:
				return spec, fmt.Errorf("roles %s and %s", role, given)
			}
			role = given
			fields = fields[:3]
		}
		if len(fields) != 3 {
			return spec, fmt.Errorf("address %q is not host:port:port", address)
		}
		a, err := peerAddress(fields[0], fields[1], fields[2])
		if err != nil {
			return spec, err
		}
		if i == 0 {
			spec.Peer = a.Peer
			spec.Election = a.Election
		} else {
			spec.More = append(spec.More, a)
		}
	}
	spec.Observer = role == "observer"
	return spec, nil
}

// splitColons splits host:port:port into its fields. The host may be an IPv6 address in brackets.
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
		return nil, fmt.Errorf("address %q has extra text after its bracket", s)
	}
	return append([]string{host}, strings.Split(strings.TrimPrefix(rest, ":"), ":")...), nil
}

// hostForbidden lists the separators of a configuration's text, which a host therefore cannot contain.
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
		_, port, _ := net.SplitHostPort(cmp.Or(a.Election, a.Peer))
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

// PeerAddresses returns all addresses at which a server listens for peers.
func PeerAddresses(spec ServerSpec) []string {
	as := []string{spec.Peer}
	for _, more := range spec.More {
		as = append(as, more.Peer)
	}
	return as
}

// ServerIDMax is the highest id that a server can have. The lowest is 1.
const ServerIDMax = 254
