package node

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/zk"
)

// This file parses the list of a cluster's nodes. In Config.Hosts, a node's id is its position, counted from 1.

// nodeHost is an entry of Config.Hosts, or of Voters, which has no ports for clients.
type nodeHost struct {
	name                     string
	kafka, zookeeper, quorum int32 // ports
	id                       int32 // of the node and its broker
}

// removedHost keeps the place of a removed node in Hosts, so that the nodes behind it keep their ids.
const removedHost = "-"

var hostPattern = lazy.Regexp{Expr: `^(?:\[([^\]]+)\]|(\w[\w.-]*))(?::(\d{1,5})(?::(\d{1,5}):(\d{1,5}))?)?$`}

// parseHost reads HOST, HOST:KAFKA or HOST:KAFKA:ZOOKEEPER:QUORUM.
func parseHost(text string) (nodeHost, error) {
	text = strings.TrimSpace(text)
	if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() {
		text = "[" + text + "]"
	}
	m := hostPattern.Get().FindStringSubmatch(text)
	if m == nil {
		return nodeHost{}, errors.New("want HOST, HOST:PORT or HOST:PORT:PORT:PORT")
	}

	ipv6, name, kafka, zookeeper, quorum := m[1], m[2], m[3], m[4], m[5]
	port := func(given string, usual int32) int32 {
		if n, err := strconv.ParseInt(given, 10, 32); err == nil {
			return int32(n)
		}
		return usual
	}
	h := nodeHost{name: cmp.Or(ipv6, name), kafka: port(kafka, kafkaPort)}
	shift := h.kafka - kafkaPort // omitted ports move with the Kafka port, so that several nodes fit on one machine
	h.zookeeper = port(zookeeper, zookeeperPort+shift)
	h.quorum = port(quorum, quorumPort+shift)

	switch ip, err := netip.ParseAddr(h.name); {
	case ipv6 != "" && (err != nil || ip.Zone() != ""):
		return h, errors.New("want an IPv6 address without a zone")
	case ip.IsUnspecified():
		return h, errors.New("want the address at which the others reach this node")
	case min(h.kafka, h.zookeeper, h.quorum) < 1 || max(h.kafka, h.zookeeper, h.quorum) > 65535:
		return h, fmt.Errorf("its ports would be %d, %d and %d: give three from 1 to 65535, as HOST:KAFKA:ZOOKEEPER:QUORUM", h.kafka, h.zookeeper, h.quorum)
	}
	return h, nil
}

// ClientAddresses returns where the brokers and the ZooKeeper servers of Config.Hosts serve clients.
func ClientAddresses(hosts []string) (brokers, servers []string, _ error) {
	for i, text := range hosts {
		if text == removedHost {
			continue
		}
		h, err := parseHost(text)
		if err != nil {
			return nil, nil, fmt.Errorf("host %d, %q: %w", i+1, text, err)
		}
		brokers = append(brokers, peer.HostPort(h.name, h.kafka))
		servers = append(servers, peer.HostPort(h.name, h.zookeeper))
	}
	return brokers, servers, nil
}

// spec is the host's line in the ensemble's configuration.
func (h nodeHost) spec() zk.ServerSpec {
	s := zk.ServerSpec{ID: configkeys.ServerID(h.id), Peer: peer.HostPort(h.name, h.quorum)}
	if h.zookeeper != 0 {
		s.Client = peer.HostPort(h.name, h.zookeeper)
	}
	return s
}

func (c *Config) isOwn(h nodeHost) bool { return h.id == c.ID }

// hosts parses Hosts or Voters. The error lists every violation.
func (c *Config) hosts() (hosts []nodeHost, err error) {
	if len(c.Voters) > 0 {
		hosts, err = c.voters()
	} else {
		hosts, err = c.parseHosts()
	}
	errs := []error{err}
	if c.TLS != nil && c.TLS.ClientAuth != tls.RequireAndVerifyClientCert {
		errs = append(errs, fmt.Errorf("TLS does not require and verify client certificates, by which nodes authenticate each other"))
	}
	if s := &c.Server; s.SuperDigest != "" || s.DisableDigest || s.DigestAlgorithm != "" {
		errs = append(errs, fmt.Errorf("Server.SuperDigest, DisableDigest and DigestAlgorithm are the node's: name a super user by SASL or by certificate"))
	}
	return hosts, errors.Join(errs...)
}

func (c *Config) parseHosts() (hosts []nodeHost, err error) {
	var errs []error
	if len(c.Hosts) == 0 || len(c.Hosts) > nodesMax {
		return nil, fmt.Errorf("there are %d hosts, want 1 to %d", len(c.Hosts), nodesMax)
	}
	if c.ID < 1 || int(c.ID) > len(c.Hosts) {
		errs = append(errs, fmt.Errorf("the id is %d, want this node's place among the hosts, 1 to %d", c.ID, len(c.Hosts)))
	}

	taken := map[string]int{} // the id of the host that uses each address
	for i, text := range c.Hosts {
		isOwn := i+1 == int(c.ID)
		if strings.TrimSpace(text) == removedHost && !isOwn {
			continue
		}
		h, err := parseHost(text)
		h.id = int32(i + 1)
		hosts = append(hosts, h)
		if err != nil {
			errs = append(errs, fmt.Errorf("host %d, %q: %w", i+1, text, err))
			continue
		}
		for _, port := range []int32{h.kafka, h.zookeeper, h.quorum} {
			at := strings.ToLower(peer.HostPort(h.name, port))
			if taken[at] > 0 {
				errs = append(errs, fmt.Errorf("host %d, %q: %s is taken by host %d", i+1, text, at, taken[at]))
				break
			}
			taken[at] = i + 1
		}
		loopbackOnly := c.Network == nil && c.TLS == nil && !c.AllowInsecure
		if at := cmp.Or(c.ListenHost, h.name); isOwn && loopbackOnly && !loopback.IsHost(at) {
			errs = append(errs, fmt.Errorf("other machines reach %s: give the node TLS, or set AllowInsecure (-allow-insecure) on a network that you trust", at))
		}
	}
	return hosts, errors.Join(errs...)
}
