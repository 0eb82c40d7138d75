package address

import (
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
)

// This file parses the address that starts one node of a cluster, such as "node:DIR?hosts=a,b,c&secret-file=FILE".
// Every node gets the same list of hosts, and a node's id is its position in that list.

// Node has the options of a node: address.
type Node struct {
	// Hosts has all nodes. If the address lists none, it has one on loopback.
	Hosts []Host
	// ID is this node's place in Hosts, from 1. If it is 0, the machine's host name decides.
	ID int
	// Listen is the IP address to listen at, or empty.
	Listen string
	// CustomNetwork is set by network=custom: the node listens and dials on the program's Network instead of TCP.
	CustomNetwork bool
	// UnlistedClient is set by unlisted=client: a machine that is none of the Hosts is their client.
	UnlistedClient bool
}

// Entries returns the Hosts as text.
func (n *Node) Entries() (entries []string) {
	for _, h := range n.Hosts {
		entries = append(entries, h.String())
	}
	return entries
}

// Host is an entry of a list of nodes.
type Host struct {
	Name  string
	Ports []int // none, the clients' port, or all ports
}

// Removed is the name that stands in the list for a removed node, so that the later nodes keep their ids.
const Removed = "-"

const loneHost = "127.0.0.1"

// entryPattern has three groups: an IPv6 address that stood in brackets, any other host, and the ports with colons.
var entryPattern = lazy.Regexp{Expr: `^(?:\[([0-9a-fA-F:.]+)\]|(\w[\w.-]{0,253}))((?::\d{1,5}){0,3})$`}

// ParseHost reads a name or an IP address, followed by up to three ports.
func ParseHost(text string) (Host, error) {
	text = strings.TrimSpace(text)
	if text == Removed {
		return Host{Name: Removed}, nil
	}
	if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() {
		text = "[" + text + "]"
	}
	match := entryPattern.Get().FindStringSubmatch(text)
	if match == nil {
		return Host{}, errors.New("is not HOST or HOST:PORT")
	}

	bracketed, plain, ports := match[1], match[2], match[3]
	h := Host{Name: bracketed + plain}
	ip, _ := netip.ParseAddr(h.Name)
	if ip.IsUnspecified() || (bracketed != "" && !ip.Is6()) {
		return Host{}, errors.New("is not an address at which other machines can reach a node")
	}
	for _, digits := range strings.Split(ports, ":")[1:] {
		port, err := strconv.ParseUint(digits, 10, 16)
		if err != nil || port == 0 {
			return Host{}, errors.New("has a port that is not from 1 to 65535")
		}
		h.Ports = append(h.Ports, int(port))
	}
	return h, nil
}

// String returns the entry as ParseHost reads it.
func (h Host) String() string {
	parts := []string{h.Name}
	if strings.Contains(h.Name, ":") {
		parts[0] = "[" + h.Name + "]"
	}
	for _, port := range h.Ports {
		parts = append(parts, strconv.Itoa(port))
	}
	return strings.Join(parts, ":")
}

// optionPattern finds options that have become part of the directory's name, because the "?" is missing.
var optionPattern = lazy.Regexp{Expr: `hosts=|secret-file=|&(id|listen|port|network|unlisted|retention)=`}

// readNode reads what follows "node:". A host's entry gives no port, only the clients' port, or all.
func (a *Address) readNode(text string, portsPerNode int) (err error) {
	dir, query, _ := strings.Cut(text, "?")
	a.Dir, err = parseDir("node:", strings.TrimRight(dir, " \t\r\n")) // a folded line of YAML leaves a blank
	if err != nil {
		return err
	}
	if optionPattern.Get().MatchString(dir) { // the node would start empty, in another directory
		return errors.New("write ? between the directory and the options")
	}

	n := &Node{Hosts: []Host{{Name: loneHost}}}
	a.Node = n
	options, err := readOptions(query, a.setNodeOption)
	if err != nil {
		return err
	}
	for i, h := range n.Hosts {
		if len(h.Ports) > 1 && len(h.Ports) != portsPerNode {
			return fmt.Errorf("host %d has %d ports, want 1 or %d", i+1, len(h.Ports), portsPerNode)
		}
	}

	if !options.Has("hosts") {
		if n.ID > 1 || n.Listen != "" {
			return errors.New(`the options "id" and "listen" need "hosts"`)
		}
		if n.UnlistedClient {
			return errors.New(`option "unlisted" needs "hosts"`)
		}
		n.ID = 1
		return nil
	}
	switch {
	case a.SecretFile == "":
		return errors.New(`option "hosts" needs secret-file=FILE, with the same output of "vivarium secret" on every host`)
	case options.Has("port"):
		return errors.New(`option "port" does not go with "hosts": write HOST:PORT there`)
	case n.ID > 0 && !n.isListed(n.ID) && !n.UnlistedClient:
		return n.unlistedIDError()
	}
	return nil
}

func (a *Address) setNodeOption(name, value string) error {
	switch name {
	case "secret-file":
		a.SecretFile = value
	case "hosts":
		return a.Node.setHosts(value)
	case "port":
		host, err := ParseHost(loneHost + ":" + value)
		if err != nil {
			return errors.New("is not a port from 1 to 65535")
		}
		a.Node.Hosts = []Host{host}
	case "id":
		id, err := strconv.ParseUint(value, 10, 16)
		if err != nil || id == 0 {
			return errors.New("is not this node's place among the hosts, from 1")
		}
		a.Node.ID = int(id)
	case "listen":
		ip, err := netip.ParseAddr(strings.Trim(value, "[]"))
		if err != nil {
			return errors.New("is not an IP address")
		}
		a.Node.Listen = ip.String()
	case "unlisted":
		if value != "client" {
			return errors.New(`is not "client": leave it out to refuse a machine that is none of the hosts`)
		}
		a.Node.UnlistedClient = true
	case "network":
		if value != "custom" {
			return errors.New(`is not "custom": leave it out for TCP`)
		}
		a.Node.CustomNetwork = true
	default:
		return errors.New("is none of hosts, secret-file, id, listen, port, unlisted and network, nor retention or a broker's setting in mq.Open")
	}
	return nil
}

func (n *Node) setHosts(list string) error {
	if strings.TrimSpace(list) == "" {
		return errors.New("is empty: list all nodes, or leave it out for one node on loopback")
	}
	if strings.Count(list, ",") >= clusterdir.MembersMax {
		return fmt.Errorf("has more than %d entries", clusterdir.MembersMax)
	}

	n.Hosts = nil
	for i, entry := range strings.Split(list, ",") {
		host, err := ParseHost(entry)
		if err != nil {
			return fmt.Errorf("is wrong: entry %d %w", i+1, err)
		}
		n.Hosts = append(n.Hosts, host)
	}
	return nil
}
