package transport

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// defaultPort is the port of a seed that names none.
const defaultPort = "9092"

// ParseSeeds returns seeds as host:port addresses. A string may hold several, separated by commas and spaces. A seed
// may lack the port, and may have a prefix such as "SSL://" if that names the given security protocol.
func ParseSeeds(seeds []string, protocol string) (addrs []string, err error) {
	for _, text := range seeds {
		for seed := range strings.SplitSeq(text, ",") {
			if seed = strings.TrimSpace(seed); seed == "" {
				continue
			}
			addr, err := parseSeed(seed, protocol)
			if err != nil {
				return nil, fmt.Errorf("mq: ClientConfig.Seeds: %.100q: %w", seed, err)
			}
			addrs = append(addrs, addr)
		}
	}

	if len(addrs) == 0 {
		return nil, fmt.Errorf("mq: ClientConfig.Seeds is empty")
	}
	return addrs, nil
}

// unbracketed strips the brackets from an IPv6 address that has no port.
func unbracketed(s string) string {
	if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") {
		return s[1 : len(s)-1]
	}
	return s
}

func parseSeed(seed, protocol string) (string, error) {
	if scheme, rest, found := strings.Cut(seed, "://"); found {
		if !strings.EqualFold(scheme, protocol) {
			return "", fmt.Errorf("the client speaks %s, not %.40s", protocol, scheme)
		}
		seed = rest
	}

	if ip, err := netip.ParseAddr(unbracketed(seed)); err == nil {
		return net.JoinHostPort(ip.String(), defaultPort), nil
	}
	if !strings.Contains(seed, ":") {
		seed += ":" + defaultPort
	}

	host, port, err := net.SplitHostPort(seed)
	switch n, portErr := strconv.ParseUint(port, 10, 16); {
	case err != nil:
		return "", fmt.Errorf("not an address HOST:PORT: %w", err)
	case portErr != nil || n == 0:
		return "", fmt.Errorf("%.40q is not a port", port)
	case host == "" || strings.ContainsAny(host, " \t/"):
		return "", fmt.Errorf("%.100q is not a host", host)
	}
	return seed, nil
}
