package configkeys

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// This file combines Kafka's keys listeners, advertised.listeners and listener.security.protocol.map, or the older
// host.name and port, into one list of listeners. Errors are recorded in the File.
//
// firstSet chooses between a key and its older forms: it returns the first that the file sets, or else the last.

// listenerPrefix begins a key that applies to one listener only.
const listenerPrefix = "listener.name."

// protocols are Kafka's security protocols.
var protocols = []string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}

// Listener is one entry of the key listeners, with its security protocol and advertised address.
type Listener struct {
	Name, Protocol      string
	Address, Advertised string
}

// endpoint is a parsed NAME://host:port.
type endpoint struct{ name, host, port string }

var endpointSyntax = lazy.Regexp{Expr: `^([\w.-]+)://\[?([\w.:%-]*)\]?:([0-9]+)$`}

// endpoints parses a list of endpoints and reports errors under key.
func (f *File) endpoints(key, value string) (all []endpoint) {
	for _, v := range split(value, ",") {
		m := endpointSyntax.Get().FindStringSubmatch(v)
		if m == nil {
			f.Fail(key, "%.100q is not NAME://host:port, such as PLAINTEXT://:9092", v)
			continue
		}
		e := endpoint{strings.ToUpper(m[1]), m[2], m[3]}
		if _, err := strconv.ParseUint(e.port, 10, 16); err != nil {
			f.Fail(key, "%.20s is not a port", e.port)
		}
		if slices.ContainsFunc(all, e.sameName) {
			f.Fail(key, "there are two listeners of the name %s", e.name)
		}
		all = append(all, e)
	}
	return all
}

func (e endpoint) sameName(other endpoint) bool { return e.name == other.name }

// isWildcard reports whether the host is a wildcard address, such as 0.0.0.0.
func (e endpoint) isWildcard() bool {
	ip, err := netip.ParseAddr(e.host)
	return err == nil && ip.IsUnspecified()
}

// boundEndpoints returns the endpoints that the broker listens on, and the key that sets them.
func (f *File) boundEndpoints() (key string, all []endpoint) {
	if key = f.firstSet("listeners", "port", "host.name"); key == "listeners" {
		return key, f.endpoints(key, f.Value(key))
	}
	return key, f.endpoints(key, "PLAINTEXT://"+f.Value("host.name")+":"+f.Value("port"))
}

// advertisedEndpoints returns the endpoints that the broker advertises to clients, and the key that sets them.
func (f *File) advertisedEndpoints() (key string, all []endpoint) {
	switch key = f.firstSet("advertised.listeners", "advertised.port", "advertised.host.name"); {
	case key == "advertised.listeners":
		return key, f.endpoints(key, f.Value(key))
	case f.has(key):
		return key, f.endpoints(key, "PLAINTEXT://"+f.Value(f.firstSet("advertised.host.name", "host.name"))+":"+f.Value(f.firstSet("advertised.port", "port")))
	}
	return f.boundEndpoints()
}

// Listeners returns the broker's listeners and the name of the inter-broker listener. Controller listeners are not
// among them. It calls hostname for a listener that has no host to advertise.
func (f *File) Listeners(hostname func() string) (all []Listener, interBroker string) {
	before := len(f.Errors)
	key, bound := f.boundEndpoints()
	advertisedKey, advertised := f.advertisedEndpoints()
	protocolOf := f.protocolMap()
	if len(f.Errors) > before {
		return nil, ""
	}

	if !f.KRaft() && slices.ContainsFunc(bound, f.isControllerListener) {
		f.warn(controllerNamesKey, "these listeners are not opened: they serve no client")
	}
	bound = slices.DeleteFunc(bound, f.isControllerListener)
	advertised = slices.DeleteFunc(advertised, f.isControllerListener)
	if len(bound) == 0 {
		f.Fail(key, "names no listener for clients")
		return nil, ""
	}

	for _, e := range advertised {
		if !slices.ContainsFunc(bound, e.sameName) {
			f.Fail(advertisedKey, "%s is not among the listeners", e.name)
		}
		if e.isWildcard() {
			f.Fail(advertisedKey, "clients cannot connect to %s: name this machine in advertised.listeners", e.host)
		}
	}

	for _, e := range bound {
		public := e
		if i := slices.IndexFunc(advertised, e.sameName); i >= 0 {
			public = advertised[i]
		}
		if public.host == "" || public.isWildcard() {
			public.host = hostname()
		}
		if protocolOf[e.name] == "" {
			f.Fail(key, "%s has no protocol in listener.security.protocol.map", e.name)
		}
		all = append(all, Listener{e.name, protocolOf[e.name], net.JoinHostPort(e.host, e.port), net.JoinHostPort(public.host, public.port)})
	}
	return all, f.interBrokerListener(advertisedKey, advertised)
}

// interBrokerListener returns the name of the listener at which brokers reach one another. It must be advertised.
func (f *File) interBrokerListener(advertisedKey string, advertised []endpoint) string {
	const byName, byProtocol = "inter.broker.listener.name", "security.inter.broker.protocol"
	if f.has(byName) && f.has(byProtocol) {
		f.Fail(byName, "%s is set too: keep one of them", byProtocol)
	}

	interBroker := strings.ToUpper(f.Value(f.firstSet(byName, byProtocol)))
	if !slices.ContainsFunc(advertised, endpoint{name: interBroker}.sameName) {
		f.Fail(f.firstSet(byName, byProtocol, advertisedKey), "brokers are to reach one another at the listener %.60q, which is not advertised: set %s to one that is", interBroker, byName)
	}
	return interBroker
}

// WarnOfLoopback says that a listener without a host listens on loopback only, and how to open it.
func (f *File) WarnOfLoopback(name, port string) {
	f.warn(f.firstSet("listeners", "advertised.listeners"), "%s has no login and is advertised at loopback, so it listens only there: "+
		"to open it, as a container's published port needs, write %[1]s://0.0.0.0:%s in listeners, or pass -allow-insecure", name, port)
}

// CheckPorts records an error if two listeners would listen at the same address.
func (f *File) CheckPorts() {
	key, bound := f.boundEndpoints()
	for i, e := range bound {
		for _, other := range bound[:i] {
			everywhere := e.host == "" || other.host == "" || e.isWildcard() || other.isWildcard()
			samePort := number(e.port) != 0 && number(e.port) == number(other.port)
			if samePort && (everywhere || strings.EqualFold(e.host, other.host)) {
				f.Fail(key, "%s and %s are both at port %s", other.name, e.name, e.port)
			}
		}
	}
}

// protocolMap returns the security protocol of each listener name.
func (f *File) protocolMap() map[string]string {
	const key = "listener.security.protocol.map"
	all := map[string]string{}
	for _, pair := range split(strings.ToUpper(f.Value(key)), ",") {
		parts := split(pair, ":")
		if len(parts) != 2 || !slices.Contains(protocols, parts[1]) {
			f.Fail(key, "%.100q is not NAME:PROTOCOL, with one of %s", pair, strings.Join(protocols, ", "))
			continue
		}
		all[parts[0]] = parts[1]
	}
	return all
}

// lookupTimeout bounds the DNS lookup of the machine's fully qualified name.
const lookupTimeout = 2 * time.Second

// Hostname returns this machine's name, with its domain if the resolver knows one.
func Hostname() string {
	short, err := os.Hostname()
	if err != nil {
		return "localhost"
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	full, _ := net.DefaultResolver.LookupCNAME(ctx, short)
	if strings.HasPrefix(full, "localhost") {
		return short
	}
	return cmp.Or(strings.TrimSuffix(full, "."), short)
}
