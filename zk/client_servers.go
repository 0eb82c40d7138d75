package zk

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"unicode"

	"github.com/vivarium-go/vivarium/internal/base/escape"
)

// DefaultPort is the port of a server named without one.
const DefaultPort = "2181"

// ParseConnectString splits ZooKeeper's connect string,
// "host1:2181,host2:2181/chroot", into the Servers and the Chroot of a
// ClientConfig. A server without a port gets DefaultPort.
//
// Semicolons and spaces separate servers as commas do. The chroot may follow every server instead of only the last, and
// a server may have the prefix zookeeper:// or zk://. For an invalid string the error matches ErrBadArguments, and says
// what is wrong. For a chroot that contains a comma, a semicolon or a space, set ClientConfig.Chroot instead.
func ParseConnectString(s string) (servers []string, chroot string, err error) {
	for part := range strings.FieldsFuncSeq(s, func(r rune) bool { return r == ',' || r == ';' || unicode.IsSpace(r) }) {
		server, path, err := parseServer(part)
		if err == nil && path != chroot && chroot != "" {
			err = fmt.Errorf("server %q follows a server with the chroot %q: all servers must have the same chroot",
				escape.Shorten(part), escape.Shorten(chroot))
		}
		if err != nil {
			return nil, "", fmt.Errorf("zk: connect string: %w: %w", ErrBadArguments, err)
		}
		servers = append(servers, server)
		chroot = path
	}
	if len(servers) == 0 {
		return nil, "", fmt.Errorf("zk: connect string %q: %w: no server named", s, ErrBadArguments)
	}
	return servers, chroot, nil
}

// setServers parses Servers, whose elements may be connect strings.
func (cfg *ClientConfig) setServers() error {
	if len(cfg.Servers) == 0 {
		return errors.New("zk: ClientConfig.Servers is empty")
	}
	servers, chroot, err := ParseConnectString(strings.Join(cfg.Servers, ","))
	if err != nil {
		return fmt.Errorf("zk: ClientConfig.Servers: %w", err)
	}
	cfg.Servers = servers
	if chroot != "" && cfg.Chroot != "" && chroot != cfg.Chroot {
		return fmt.Errorf("zk: ClientConfig.Servers has the chroot %q, Chroot is %q", escape.Shorten(chroot), escape.Shorten(cfg.Chroot))
	}
	cfg.Chroot = cmp.Or(cfg.Chroot, chroot)
	return nil
}

// parseServer splits one server of a connect string into its address, with a port, and
// the chroot behind it.
func parseServer(part string) (address, chroot string, err error) {
	if i := strings.LastIndexByte(part, '@'); i >= 0 { // what is before it may be secret
		return "", "", fmt.Errorf("server %q includes credentials: put them in ClientConfig.Auth", part[i+1:])
	}
	rest := part
	if scheme, behind, ok := strings.Cut(part, "://"); ok {
		if scheme != "zookeeper" && scheme != "zk" {
			return "", "", fmt.Errorf("server %q has the scheme %q: only zookeeper and zk are known", part, scheme)
		}
		rest = behind
	}

	if i := strings.IndexByte(rest, '/'); i >= 0 {
		rest, chroot = rest[:i], rest[i:]
		if fault := pathFault(chroot); fault != "" {
			return "", "", fmt.Errorf("server %q: the chroot %q %s", escape.Shorten(part), escape.Shorten(chroot), fault)
		}
		if chroot == "/" {
			chroot = ""
		}
	}

	if address, err = parseAddress(rest); err != nil {
		return "", "", fmt.Errorf("server %q: %w", part, err)
	}
	return address, chroot, nil
}

// parseAddress takes host, host:port, an IPv6 address, or one in brackets with or
// without a port, and gives host:port.
func parseAddress(s string) (string, error) {
	if ip, err := netip.ParseAddr(s); err == nil {
		return net.JoinHostPort(ip.String(), DefaultPort), nil
	}
	host := s
	port := DefaultPort
	bracketed := strings.HasPrefix(s, "[")
	switch {
	case bracketed && strings.HasSuffix(s, "]"):
		host = s[1 : len(s)-1]
	case bracketed || strings.Contains(s, ":"):
		var err error
		if host, port, err = net.SplitHostPort(s); err != nil {
			return "", errors.New("neither host:port nor an IPv6 address")
		}
	}

	switch _, err := netip.ParseAddr(host); {
	case host == "":
		return "", errors.New("no host")
	case bracketed && err != nil:
		return "", fmt.Errorf("%q in brackets is not an IPv6 address", host)
	case strings.ContainsAny(host, `?#&=[]"'`):
		return "", fmt.Errorf("%q is not a host", host)
	}

	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", fmt.Errorf("port %q is not a number from 1 to 65535", port)
	}
	return net.JoinHostPort(host, port), nil
}
