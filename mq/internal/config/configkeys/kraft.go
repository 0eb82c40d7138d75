package configkeys

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
)

// This file translates the configuration of a KRaft server that is both broker and controller into that of a node.
//
// A node is a broker and a ZooKeeper server in one process. KRaft's voters become the ensemble, whose servers talk over
// the controller listener.

const (
	rolesKey           = "process.roles"
	votersKey          = "controller.quorum.voters"
	bootstrapKey       = "controller.quorum.bootstrap.servers"
	controllerNamesKey = "controller.listener.names"
)

// ofKRaftNode is the documentation of the keys that only this translation reads.
const ofKRaftNode = "takes effect in a file with process.roles=broker,controller"

// Voter is an entry of controller.quorum.voters.
type Voter struct {
	ID   int32
	Host string
	Port int32
}

// serverIDMax is the highest id of a ZooKeeper server.
const serverIDMax = 254

// ServerID returns the id of the ZooKeeper server of the node with a given id, which must not be negative. Ids from 1
// to 254 stay as they are, and others wrap around. The result depends on no other node, because the ensemble stores it.
func ServerID(nodeID int32) int64 { return (int64(nodeID)+serverIDMax-1)%serverIDMax + 1 }

// voterSyntax has four groups: the id, an IPv6 address in brackets, any other host, and the port.
var voterSyntax = lazy.Regexp{Expr: `^([0-9]+)@(?:\[([0-9A-Fa-f:.]+)\]|(\w[\w.-]*)):([0-9]+)$`}

func parseVoter(text string) (Voter, error) {
	m := voterSyntax.Get().FindStringSubmatch(strings.TrimSpace(text))
	if m == nil {
		return Voter{}, fmt.Errorf("%.100q is not ID@HOST:PORT, such as 1@localhost:9093", text)
	}
	idText, portText := m[1], m[4]
	host, inBrackets := m[2]+m[3], m[2] != ""
	id, errID := strconv.ParseInt(idText, 10, 32)
	port, errPort := strconv.ParseUint(portText, 10, 16)
	ip, errIP := netip.ParseAddr(host)
	switch {
	case errID != nil:
		return Voter{}, fmt.Errorf("%.20s is not a node's id", idText)
	case errPort != nil || port == 0:
		return Voter{}, fmt.Errorf("%.20s is not a port from 1 to 65535", portText)
	case inBrackets && !ip.Is6():
		return Voter{}, fmt.Errorf("%.60s is not an IPv6 address", host)
	case errIP == nil && ip.IsUnspecified():
		return Voter{}, fmt.Errorf("other nodes cannot connect to %s: name the machine of voter %d", ip, id)
	}
	return Voter{int32(id), host, int32(port)}, nil
}

// ParseVoters parses entries of the form ID@HOST:PORT. No two may share an address or a ServerID.
func ParseVoters(entries []string) (all []Voter, err error) {
	for _, text := range entries {
		v, err := parseVoter(text)
		if err != nil {
			return nil, err
		}
		for _, other := range all {
			switch {
			case other.ID == v.ID:
				return nil, fmt.Errorf("there are two voters with the id %d", v.ID)
			case ServerID(other.ID) == ServerID(v.ID):
				return nil, fmt.Errorf("the ids %d and %d differ by a multiple of %d, so their ZooKeeper servers would have the same id: change one", other.ID, v.ID, serverIDMax)
			case strings.EqualFold(other.Host, v.Host) && other.Port == v.Port:
				return nil, fmt.Errorf("the voters %d and %d have the same address", other.ID, v.ID)
			}
		}
		all = append(all, v)
	}
	return all, nil
}

// KRaft reports whether the file is that of a KRaft server.
func (f *File) KRaft() bool { return f.Value(rolesKey) != "" }

// RefuseKRaft records an error if the file is that of a KRaft server.
func (f *File) RefuseKRaft() {
	if f.KRaft() {
		f.Fail(rolesKey, "is for KRaft, and such a file describes a node: use NodeConfig, or remove the key and set zookeeper.connect")
	}
}

// controllerNames returns the names of the listeners that serve no client.
func (f *File) controllerNames() []string {
	return split(strings.ToUpper(f.Value(controllerNamesKey)), ",")
}

func (f *File) isControllerListener(e endpoint) bool {
	return slices.Contains(f.controllerNames(), e.name)
}

// Quorum describes a node's place in its ensemble.
type Quorum struct {
	ID     int32
	Voters []string    // as ID@HOST:PORT
	Listen string      // the address of the controller listener, whose host may be empty
	TLS    *tls.Config // of the controller listener; nil: none
}

// Quorum translates the roles, the id, the voters and the controller listener. The result is valid only if the file has
// no errors afterwards.
func (f *File) Quorum() (q Quorum) {
	if roles := split(strings.ToLower(f.Value(rolesKey)), ","); !slices.Contains(roles, "broker") || !slices.Contains(roles, "controller") {
		f.Fail(rolesKey, "%s alone cannot be translated from KRaft: a node is always broker,controller. "+
			"For separate roles run vivarium zk, and brokers with zookeeper.connect", f.Value(rolesKey))
		return q
	}

	if key := "zookeeper.connect"; f.Value(key) != "" {
		f.warn(key, "has no effect with %s: the nodes are their own ensemble", rolesKey)
	}
	errorsBefore := len(f.Errors)
	q.ID = f.nodeID()
	own := f.controllerEndpoint()
	if len(f.Errors) > errorsBefore {
		return q
	}

	q.Listen = net.JoinHostPort(own.host, own.port)
	q.TLS = f.controllerTLS(own.name)
	key := votersKey
	q.Voters = split(f.Value(key), ",")
	if len(q.Voters) == 0 {
		key = bootstrapKey
		q.Voters = f.soleVoter(q.ID, own)
	}
	if len(q.Voters) == 0 {
		return q // soleVoter has recorded the error
	}

	voters, err := ParseVoters(q.Voters)
	i := slices.IndexFunc(voters, func(v Voter) bool { return v.ID == q.ID })
	switch {
	case err != nil:
		f.Fail(key, "%w", err)
	case i < 0:
		f.Fail(key, "lacks this node, whose node.id is %d", q.ID)
	case int64(voters[i].Port) != number(own.port) && loopback.IsHost(voters[i].Host):
		f.Fail(key, "has this node at port %d, but its listener %s is at port %s", voters[i].Port, own.name, own.port)
	}
	return q
}

// nodeID returns node.id, for which broker.id may stand.
func (f *File) nodeID() int32 {
	node := number(f.Value("node.id"))
	broker := number(f.Value("broker.id"))
	switch {
	case node < 0 && broker < 0:
		f.Fail("node.id", "is missing or negative: it is this node's id in %s", votersKey)
	case node >= 0 && broker >= 0 && node != broker:
		f.Fail("node.id", "is %d, but broker.id is %d: keep one of them", node, broker)
	}
	return int32(max(node, broker))
}

// controllerEndpoint returns the listener that comes first in controller.listener.names, which the voters use.
func (f *File) controllerEndpoint() endpoint {
	names := f.controllerNames()
	if len(names) == 0 {
		f.Fail(controllerNamesKey, "is missing: it names the listener at which the nodes' ensemble talks, such as CONTROLLER")
		return endpoint{}
	}
	if len(names) > 1 {
		f.warn(controllerNamesKey, "only the first, %s, is opened", names[0])
	}
	errorsBefore := len(f.Errors)
	_, bound := f.boundEndpoints()
	if i := slices.IndexFunc(bound, endpoint{name: names[0]}.sameName); i >= 0 {
		return bound[i]
	}
	if len(f.Errors) == errorsBefore {
		f.Fail(controllerNamesKey, "%.60s is not among the listeners", names[0])
	}
	return endpoint{}
}

// controllerTLS returns the TLS configuration of the controller listener, or nil. Voters always verify one another's
// certificates, whatever ssl.client.auth says.
func (f *File) controllerTLS(name string) *tls.Config {
	const key = "listener.security.protocol.map"
	l := Listener{Name: name, Protocol: f.protocolMap()[name]}
	switch l.Protocol {
	case "PLAINTEXT":
		return nil
	case "":
		// Kafka assumes PLAINTEXT, unless the file has a map of its own or a secured listener.
		_, bound := f.boundEndpoints()
		if f.has(key) || slices.ContainsFunc(bound, func(e endpoint) bool { return e.name == "SSL" || strings.HasPrefix(e.name, "SASL") }) {
			f.Fail(key, "has no protocol for the controller listener: add %s:SSL or %[1]s:PLAINTEXT", name)
		}
	case "SSL":
		s := f.listenerScope(&l)
		if s.value("ssl.truststore.location")+s.value("ssl.truststore.certificates") == "" {
			f.Fail(s.key("ssl.truststore.location"), "is missing: on listener %s the nodes verify one another's certificates", name)
			return nil
		}
		if key := s.key("ssl.endpoint.identification.algorithm"); f.Value(key) == "" {
			f.warn(key, "does not hold for listener %s: a node's certificate must name its host in %s", name, votersKey)
		}
		c := s.tls(tls.RequireAndVerifyClientCert)
		if c != nil && len(c.Certificates) == 0 {
			f.Fail(s.key("ssl.keystore.location"), "is missing: listener %s needs a certificate and its key", name)
		}
		return c
	default:
		f.Fail(key, "%s:%s cannot be translated from KRaft: nodes authenticate one another by certificates, so use %[1]s:SSL", name, l.Protocol)
	}
	return nil
}

// soleVoter returns the voters of a dynamic quorum (KIP-853). Its file lists addresses without ids, so only a quorum of
// this node alone can be translated. If the address were another node's, this node would begin a second cluster.
func (f *File) soleVoter(id int32, own endpoint) []string {
	servers := split(f.Value(bootstrapKey), ",")
	if len(servers) == 0 {
		f.Fail(votersKey, "is missing: it lists all nodes, as ID@HOST:PORT")
		return nil
	}

	host, port, err := net.SplitHostPort(servers[0])
	if err != nil {
		f.Fail(bootstrapKey, "%.100q is not HOST:PORT", servers[0])
		return nil
	}

	isOwn := f.advertises(own, host, port) || own.listensAt(host, port)
	if len(servers) == 1 && isOwn {
		return []string{fmt.Sprint(id, "@", servers[0])}
	}
	f.Fail(bootstrapKey, "can be translated from KRaft only if it names this node alone: list all nodes in %s, as ID@HOST:PORT", votersKey)
	return nil
}

// advertises reports whether an address is the one advertised for a listener, or has that listener's port on any
// advertised host.
func (f *File) advertises(listener endpoint, host, port string) bool {
	_, advertised := f.advertisedEndpoints()
	return slices.ContainsFunc(advertised, func(e endpoint) bool {
		isAdvertisedPort := e.sameName(listener) && port == e.port
		return strings.EqualFold(e.host, host) && (isAdvertisedPort || port == listener.port)
	})
}

// listensAt reports whether an address names the endpoint, by the same host or through loopback.
func (e endpoint) listensAt(host, port string) bool {
	listensOnLoopback := e.host == "" || e.isWildcard() || loopback.IsHost(e.host)
	throughLoopback := listensOnLoopback && loopback.IsHost(host)
	return port == e.port && (throughLoopback || strings.EqualFold(e.host, host))
}

// SessionTimeout returns how long a node's broker may be silent, or 0 if the file does not say.
func (f *File) SessionTimeout() time.Duration {
	key := f.firstSet("zookeeper.session.timeout.ms", "broker.session.timeout.ms")
	if f.has(key) && number(f.Value(key)) < 1 {
		f.Fail(key, "is not positive")
	}
	return Find(key).Duration(number(f.values[key]))
}
