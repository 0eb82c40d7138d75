package mq

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
)

// defaultPort is where a broker is looked for whose address names no port.
const defaultPort = "9092"

// parseSeeds returns the addresses that seeds mean, as people write them: several in one string, with blanks around them, without a port, or with the
// name of the protocol in front.
func parseSeeds(seeds []string, protocol string) (addrs []string, err error) {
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

// unbracketed is an IPv6 address without the brackets that a port behind it would need.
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
		return "", fmt.Errorf("%.40q is no port", port)
	case host == "" || strings.ContainsAny(host, " \t/"):
		return "", fmt.Errorf("%.100q is no host", host)
	}
	return seed, nil
}
