package node

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/config/nestedcfg"
	"github.com/vivarium-go/vivarium/mq/internal/control/peer"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// A node is a ZooKeeper server and a broker in one process. complete derives both configurations from the node's:
//
//  1. hosts parses the list of all nodes, which is either Hosts or, as in a KRaft file, Voters.
//  2. fillIn sets their ids, directories and addresses. The broker reaches its own server in memory.
//  3. requireBrokerLogin reserves the broker's znodes for its login, if ZookeeperSetACL is set.

// Config is mq.NodeConfig, where every field is documented.
type Config struct {
	ID            int32
	Hosts         []string
	Voters        []string
	DataDir       string
	FS            vfs.FS
	Network       brokercfg.Network
	ListenHost    string
	TLS           *tls.Config
	AllowInsecure bool
	Broker        brokercfg.Config
	Server        zk.Config
	Logger        *slog.Logger
}

const (
	nodesMax = 254 // the highest id of a ZooKeeper server

	kafkaPort, zookeeperPort, quorumPort = 9092, 2181, 2888

	// Times for machines in one region: a server is given up after 2 s, a broker after 6 s, and a copy of the znodes
	// may take a minute.
	nodeTick, nodeSyncLimit, nodeInitLimit = 200 * time.Millisecond, 10, 300
	nodeSession                            = 6 * time.Second
)

// nodeHost is an entry of Config.Hosts, or of Voters, which has no ports for clients.
type nodeHost struct {
	name                     string
	kafka, zookeeper, quorum int32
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

	port := func(given string, usual int32) int32 {
		if n, err := strconv.ParseInt(given, 10, 32); err == nil {
			return int32(n)
		}
		return usual
	}
	h := nodeHost{name: m[1] + m[2], kafka: port(m[3], kafkaPort)}
	h.zookeeper, h.quorum = port(m[4], zookeeperPort+h.kafka-kafkaPort), port(m[5], quorumPort+h.kafka-kafkaPort)
	switch ip, err := netip.ParseAddr(h.name); {
	case m[1] != "" && (err != nil || ip.Zone() != ""):
		return h, errors.New("want an IPv6 address without a zone")
	case ip.IsUnspecified():
		return h, errors.New("want the address at which the others reach this node")
	case min(h.kafka, h.zookeeper, h.quorum) < 1 || max(h.kafka, h.zookeeper, h.quorum) > 65535:
		return h, fmt.Errorf("its ports would be %d, %d and %d: give three from 1 to 65535, as HOST:KAFKA:ZOOKEEPER:QUORUM", h.kafka, h.zookeeper, h.quorum)
	}
	return h, nil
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

// complete validates the configuration, fills in Server and Broker, and returns all nodes. The node's server accepts a
// super user with this password.
func (c *Config) complete(password string) ([]nodeHost, error) {
	hosts, err := c.hosts()
	given := c.Broker
	if err == nil {
		err = c.fillIn(hosts, password)
		c.Broker.NoteDerived(given, "zookeeper.session.timeout.ms")
		if len(c.Voters) > 0 { // with Hosts, the addresses do not come from the file
			c.Broker.NoteDerived(given, "listeners", "advertised.listeners")
		}
	}
	if err == nil {
		err = c.requireBrokerLogin()
	}
	if err != nil {
		return nil, fmt.Errorf("mq: invalid configuration of node %d: %w", c.ID, err)
	}
	return hosts, c.Broker.Validate()
}

// Validate is mq.NodeConfig.Validate.
func (c Config) Validate() error {
	if _, err := c.complete("unused"); err != nil {
		return err
	}
	_, err := c.isFresh()
	if err = errors.Join(err, c.Server.Validate()); err != nil {
		return fmt.Errorf("mq: invalid configuration of node %d: %w", c.ID, err)
	}
	return nil
}

// hosts parses Hosts or Voters. The error lists every violation.
func (c *Config) hosts() (hosts []nodeHost, err error) {
	if len(c.Voters) > 0 {
		hosts, err = c.voters()
	} else {
		hosts, err = c.parseHosts()
	}
	errs := []error{err}
	if c.TLS != nil && c.TLS.ClientAuth != tls.RequireAndVerifyClientCert {
		errs = append(errs, fmt.Errorf("TLS does not require and verify client certificates, by which nodes know each other"))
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

	taken := map[string]int{}
	for i, text := range c.Hosts {
		if strings.TrimSpace(text) == removedHost && i+1 != int(c.ID) {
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
		if at := cmp.Or(c.ListenHost, h.name); i+1 == int(c.ID) && loopbackOnly && !loopback.IsHost(at) {
			errs = append(errs, fmt.Errorf("other machines reach %s: give the node TLS, or set AllowInsecure (-allow-insecure) on a network that you trust", at))
		}
	}
	return hosts, errors.Join(errs...)
}

// fillIn completes Server and Broker.
func (c *Config) fillIn(hosts []nodeHost, password string) error {
	own := hosts[slices.IndexFunc(hosts, c.isOwn)]
	private := zk.NewMemoryNetwork()
	if err := c.reconcileNested(); err != nil {
		return err
	}
	c.Logger = loglimit.OrDefault(c.Logger)
	if memory, ok := c.Network.(*zk.MemoryNetwork); ok {
		c.Network = memory.Host(own.name)
	}

	s := &c.Server
	s.ID = own.spec().ID
	s.Servers = nil
	s.ReconfigEnabled = true
	s.Relocate = true
	s.Standalone = false
	for _, h := range hosts {
		s.Servers = append(s.Servers, h.spec())
	}
	s.Clients = append([]zk.Endpoint{{Network: private, Address: brokercfg.OwnServer}}, s.Clients...)
	s.Peers = c.Network
	s.PeerTLS = cmp.Or(s.PeerTLS, c.TLS)
	s.SuperDigest = zk.DigestACL(zk.PermAll, "node", password).ID.ID
	s.AllowInsecure = c.AllowInsecure
	s.Logger = c.Logger
	if s.TickTime == 0 {
		s.TickTime = nodeTick
		s.SyncLimit = cmp.Or(s.SyncLimit, nodeSyncLimit)
		s.InitLimit = cmp.Or(s.InitLimit, nodeInitLimit)
	}

	b := &c.Broker
	b.BrokerID = c.ID
	b.Network = c.Network
	b.AllowInsecureNonLoopback = c.AllowInsecure
	b.Logger = c.Logger
	b.Zookeeper.Servers = []string{brokercfg.OwnServer}
	b.Zookeeper.Network = private
	b.Zookeeper.TLS = nil
	b.SkipsACLs = s.SkipACL
	b.ZookeeperSessionTimeout = cmp.Or(b.ZookeeperSessionTimeout, nodeSession)
	if b.Listeners = slices.Clone(b.Listeners); len(b.Listeners) == 0 {
		b.Listeners = []brokercfg.Listener{{}}
	}
	if len(c.Voters) > 0 {
		return c.setVoterAddresses(own)
	}
	c.setHostAddresses(own)
	return nil
}

// setHostAddresses gives the server and the broker the addresses of the node's entry in Hosts.
func (c *Config) setHostAddresses(own nodeHost) {
	s := &c.Server
	b := &c.Broker
	listen := cmp.Or(strings.Trim(c.ListenHost, "[]"), own.name)
	s.Clients = slices.Insert(s.Clients, 0, zk.Endpoint{Network: c.Network, Address: peer.HostPort(listen, own.zookeeper), TLS: c.TLS})
	s.PeerListen = peer.HostPort(listen, own.quorum)
	l := &b.Listeners[0]
	l.Network, l.Address, l.Advertised, l.TLS = nil, peer.HostPort(listen, own.kafka), peer.HostPort(own.name, own.kafka), cmp.Or(l.TLS, c.TLS)
	for i := range b.Listeners[1:] {
		completeListener(&b.Listeners[1+i], listen, own.name)
	}
}

// completeListener completes an extra listener of a node that gives only a port, or that listens on all addresses
// without an advertised one. A node may listen on one host name and be known by another.
func completeListener(l *brokercfg.Listener, listen, name string) {
	host, port, err := net.SplitHostPort(l.Address)
	if err != nil || l.Network != nil {
		return
	}
	advertisedHost, advertisedPort, err := net.SplitHostPort(cmp.Or(l.Advertised, l.Address))
	if ip, _ := netip.ParseAddr(advertisedHost); err != nil || (advertisedHost != "" && !ip.IsUnspecified()) {
		return
	}
	l.Address = net.JoinHostPort(cmp.Or(host, listen), port)
	l.Advertised = net.JoinHostPort(name, advertisedPort)
}

// reconcileNested reconciles the nested Broker and Server configurations with the node's. It adopts their directory if
// the node has none, refuses one that conflicts, and warns of the other fields that the node overrides. It leaves the
// node with a DataDir and an FS.
func (c *Config) reconcileNested() error {
	b := &c.Broker
	s := &c.Server
	byHosts := len(c.Voters) == 0
	if dir := cmp.Or(b.DataDir, s.DataDir); c.DataDir == "" && c.FS == nil && dir != "" {
		c.DataDir, c.FS, b.DataDir = dir, cmp.Or(b.FS, s.FS), ""
	}

	var o nestedcfg.Overridden
	o.Note("Broker.BrokerID", b.BrokerID > 0 && b.BrokerID != c.ID)
	o.Note("Broker.FS", nestedcfg.Differs(b.FS, c.FS))
	o.Note("Broker.Network", nestedcfg.Differs(b.Network, c.Network))
	o.Note("Broker.Logger", nestedcfg.Differs(b.Logger, c.Logger) && reflect.ValueOf(b.File).IsZero())
	o.Note("Broker.AllowInsecureNonLoopback", b.AllowInsecureNonLoopback && !c.AllowInsecure)
	o.Note("Broker.Zookeeper.Servers", len(b.Zookeeper.Servers) > 0)
	o.Note("Broker.Zookeeper.Network", b.Zookeeper.Network != nil)
	o.Note("Broker.Zookeeper.TLS", b.Zookeeper.TLS != nil)
	if byHosts && len(b.Listeners) > 0 && reflect.ValueOf(b.File).IsZero() { // a file has its own warning
		l := &b.Listeners[0]
		o.Note("the addresses of Broker.Listeners[0]", l.Address+l.Advertised != "" || l.Network != nil)
	}

	o.Note("Server.ID", nestedcfg.Differs(s.ID, configkeys.ServerID(c.ID)))
	o.Note("Server.Servers", len(s.Servers) > 0)
	o.Note("Server.Peers", nestedcfg.Differs(s.Peers, zk.Network(c.Network)))
	o.Note("Server.PeerListen", byHosts && s.PeerListen != "")
	o.Note("Server.Standalone", s.Standalone)
	o.Note("Server.AllowInsecure", s.AllowInsecure && !c.AllowInsecure)
	o.Note("Server.FS", nestedcfg.Differs(s.FS, c.FS))
	o.Note("Server.Logger", nestedcfg.Differs(s.Logger, c.Logger))
	o.Warn("NodeConfig", c.Logger, b.Logger, s.Logger)

	if c.FS == nil && c.DataDir == "" {
		c.FS = vfs.NewMem()
	}
	c.FS = cmp.Or(c.FS, vfs.OS)
	c.DataDir = vfs.Abs(c.FS, cmp.Or(c.DataDir, "node"))
	servers, brokers := datadir.Roots(c.FS, c.DataDir)
	serverDir := filepath.Join(servers, datadir.ServerName(c.ID))
	brokerDir := datadir.BrokerDir(brokers, c.ID)
	err := nestedcfg.CheckDir("Server.DataDir", s.DataDir, c.DataDir, serverDir)
	if byHosts || b.DataDir == "" {
		err = errors.Join(err, nestedcfg.CheckDir("Broker.DataDir", b.DataDir, c.DataDir, brokerDir))
		b.DataDir = brokerDir
	}
	s.DataDir, s.FS, b.FS = serverDir, c.FS, c.FS
	s.DataLogDir = vfs.Abs(c.FS, s.DataLogDir)
	b.ResolveDirs(c.FS)
	return err
}
