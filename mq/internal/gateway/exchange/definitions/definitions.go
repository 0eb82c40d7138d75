package definitions

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// File is what a file defines. Its objects have no ids.
type File struct {
	// Hosts has each virtual host that the file lists or uses, by name.
	Hosts     map[string]*topology.Host
	Exchanges []Entry[topology.Exchange]
	Queues    []Entry[topology.Queue]
	Bindings  []Entry[topology.Binding]
	// HasUsers says that the file has users or permissions, which are not read.
	HasUsers bool
	// Skipped has the places of the limits of virtual hosts, which are not read either.
	Skipped []string
	// Mirrored has the places of the policies whose keys for mirroring were dropped.
	Mirrored []string
}

// Entry is an object with its place in the file, such as "queues[3]".
type Entry[T any] struct {
	Place  string
	Object T
}

const (
	// errorsMax bounds the faults that Parse reports.
	errorsMax = 20
	// hostBytesMax keeps a virtual host with its policies well within a znode.
	hostBytesMax = 512 << 10
)

// Parse reads and checks a file. vhosts are those besides "/" that it may use without listing them.
func Parse(data []byte, vhosts []string) (*File, error) {
	doc, err := decodeDocument(data)
	if err != nil {
		return nil, err
	}

	p := parser{
		configured: vhosts, defaultHost: cmp.Or(doc.OriginalVhostName, "/"),
		exchanges: map[topology.Name]*topology.Exchange{}, queues: map[topology.Name]*topology.Queue{},

		Hosts:    map[string]*topology.Host{},
		HasUsers: len(doc.Users)+len(doc.Permissions)+len(doc.TopicPermissions) > 0,
	}
	if doc.OriginalVhostName != "" { // the file is the export of a single virtual host
		if err := p.addHost("", hostEntry{doc.OriginalVhostName, doc.hostSettings}); err != nil {
			return nil, err
		}
	}

	errs := slices.Concat(
		eachEntry("vhosts", doc.Vhosts, p.addHost),
		eachEntry("parameters", doc.Parameters, p.addParameter),
		eachEntry("policies", doc.Policies, p.addPolicy),
		eachEntry("exchanges", doc.Exchanges, p.addExchange),
		eachEntry("queues", doc.Queues, p.addQueue),
	)
	if len(errs) == 0 { // the bindings of a faulty object would only repeat its fault
		errs = eachEntry("bindings", doc.Bindings, p.addBinding)
	}
	if len(errs) > errorsMax {
		errs = append(errs[:errorsMax], fmt.Errorf("and %d more faults", len(errs)-errorsMax))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}

	for name, host := range p.Hosts {
		if size := len(topology.Znode{Host: host}.Encode()); size > hostBytesMax {
			return nil, fmt.Errorf("policies: those of the virtual host %q take %d bytes, want %d at most", name, size, hostBytesMax)
		}
	}
	return &p.File, nil
}

// parser builds a File entry by entry. Its methods wrap errors with at, which adds the name of the faulty JSON field,
// and returns nil for nil.
type parser struct {
	File
	configured  []string // the virtual hosts that the file may use without listing them
	defaultHost string   // of the entries that name none
	exchanges   map[topology.Name]*topology.Exchange
	queues      map[topology.Name]*topology.Queue
}

var errMissing = errors.New("it is missing")

func checkName(name string) error {
	if name == "" {
		return at("name", errMissing)
	}
	if strings.ContainsAny(name, "\r\n") {
		return at("name", fmt.Errorf("%.60q has a line end", name))
	}
	return at("name", topology.CheckName(name))
}

func checkChoice(value string, choices ...string) error {
	if !slices.Contains(choices, value) {
		return fmt.Errorf("%.60q is not one of %s", value, strings.Join(choices, ", "))
	}
	return nil
}

// isReserved reports whether a name is of the kind that only RabbitMQ itself gives out. The parser skips such exchanges
// and queues.
func isReserved(name string) bool { return strings.HasPrefix(name, "amq.") }

func (p *parser) addHost(place string, e hostEntry) error {
	if err := checkName(e.Name); err != nil {
		return err
	}
	if !isEmpty(e.Limits) {
		p.Skipped = append(p.Skipped, strings.TrimPrefix(place+".limits", "."))
	}

	host := &topology.Host{Name: e.Name}
	p.Hosts[e.Name] = host
	queueType := cmp.Or(e.Metadata.DefaultQueueType, e.DefaultQueueType)
	if queueType == "" || queueType == "undefined" {
		return nil
	}
	host.QueueType = queueType
	return at("metadata.default_queue_type", checkChoice(queueType, topology.Classic, topology.Quorum))
}

// host returns the virtual host of an entry.
func (p *parser) host(name string) (*topology.Host, error) {
	name = cmp.Or(name, p.defaultHost)
	if p.Hosts[name] == nil {
		if name != "/" && !slices.Contains(p.configured, name) {
			return nil, at("vhost", fmt.Errorf("the virtual host %.60q is not among the vhosts", name))
		}
		p.Hosts[name] = &topology.Host{Name: name}
	}
	return p.Hosts[name], nil
}

func (p *parser) addParameter(place string, e parameterEntry) error {
	if e.Component != "vhost-limits" {
		return at("component", fmt.Errorf("%.60q of the parameter %.60q is not supported", e.Component, e.Name))
	}
	p.Skipped = append(p.Skipped, place)
	return nil
}

func (p *parser) addPolicy(place string, e policyEntry) error {
	host, err := p.host(e.Vhost)
	switch {
	case err != nil:
		return err
	case e.Pattern == nil:
		return at("pattern", errMissing)
	case e.Definition == nil:
		return at("definition", errMissing)
	}

	policy := topology.Policy{Name: e.Name, ApplyTo: cmp.Or(e.ApplyTo, "all"), Priority: e.Priority}
	if err := cmp.Or(checkName(e.Name), at("apply-to", checkChoice(policy.ApplyTo, topology.PolicyScopes...))); err != nil {
		return err
	}
	if err := policy.Pattern.UnmarshalText([]byte(*e.Pattern)); err != nil {
		return at("pattern", err)
	}
	policy.Definition, err = decodeArguments(e.Definition)
	if err != nil {
		return at("definition", err)
	}
	if policy.DropMirroring() {
		p.Mirrored = append(p.Mirrored, place)
	}
	if invalid := policy.Check(); invalid != nil {
		return at("definition", fmt.Errorf("%w (policy %q)", invalid, e.Name))
	}

	host.Policies = append(host.Policies, policy)
	return nil
}

// object checks what exchanges and queues have in common.
func (p *parser) object(e objectEntry) (*topology.Host, topology.Arguments, error) {
	host, hostErr := p.host(e.Vhost)
	arguments, err := decodeArguments(e.Arguments)
	return host, arguments, cmp.Or(checkName(e.Name), hostErr, at("arguments", err))
}

// repeated returns an error if a second entry for an object differs from the first.
func repeated(name string, d *topology.Difference) error {
	if d == nil {
		return nil
	}
	return fmt.Errorf("an earlier entry defines %q with another %s", name, d.Name)
}

func (p *parser) addExchange(place string, e objectEntry) error {
	if isReserved(e.Name) {
		return nil
	}
	host, arguments, err := p.object(e)
	if err != nil {
		return err
	}

	x := topology.Exchange{
		VirtualHost: host.Name, Name: e.Name, Type: e.Type, Durable: e.isDurable(), AutoDelete: e.AutoDelete,
		Internal: e.Internal, Arguments: arguments,
	}
	if err := checkChoice(x.Type, topology.ExchangeTypes...); err != nil {
		return at("type", fmt.Errorf("%w (exchange %q)", err, e.Name))
	}
	if invalid := x.Check(); invalid != nil {
		return at("arguments", fmt.Errorf("%w (exchange %q)", invalid, e.Name))
	}

	name := topology.Name{VirtualHost: host.Name, Name: e.Name}
	if first := p.exchanges[name]; first != nil {
		return repeated(e.Name, x.Differs(first))
	}
	p.exchanges[name] = &x
	p.Exchanges = append(p.Exchanges, Entry[topology.Exchange]{place, x})
	return nil
}

func (p *parser) addQueue(place string, e objectEntry) error {
	if isReserved(e.Name) {
		return nil
	}
	host, arguments, err := p.object(e)
	if err != nil {
		return err
	}

	q := topology.Queue{VirtualHost: host.Name, Name: e.Name, Durable: e.isDurable(), AutoDelete: e.AutoDelete, Arguments: arguments}
	host.ApplyQueueType(&q)
	if _, invalid := q.Options(host); invalid != nil {
		return at("arguments", fmt.Errorf("%w (queue %q)", invalid, e.Name))
	}

	name := topology.Name{VirtualHost: host.Name, Name: e.Name}
	if first := p.queues[name]; first != nil {
		return repeated(e.Name, q.Differs(first))
	}
	p.queues[name] = &q
	p.Queues = append(p.Queues, Entry[topology.Queue]{place, q})
	return nil
}

// exchange returns an exchange that a binding can have as an end.
func (p *parser) exchange(vhost, name string) (*topology.Exchange, error) {
	if name == "" {
		return nil, errors.New("the default exchange has no bindings")
	}
	x := cmp.Or(p.exchanges[topology.Name{VirtualHost: vhost, Name: name}], topology.Builtin(vhost, name))
	if x == nil {
		return nil, fmt.Errorf("there is no exchange %.255q in the virtual host %q (rabbitmqctl exports no internal exchanges)", name, vhost)
	}
	return x, nil
}

func (p *parser) addBinding(place string, e bindingEntry) error {
	host, err := p.host(e.Vhost)
	if err != nil {
		return err
	}
	source, err := p.exchange(host.Name, e.Source)
	if err != nil {
		return at("source", err)
	}
	if err := checkChoice(e.DestinationType, "queue", "exchange"); err != nil {
		return at("destination_type", err)
	}
	if err := topology.CheckName(e.RoutingKey); err != nil {
		return at("routing_key", err)
	}

	b := topology.Binding{
		VirtualHost: host.Name, Source: e.Source, Destination: e.Destination, Key: e.RoutingKey,
		ToExchange: e.DestinationType == "exchange",
	}
	switch {
	case b.ToExchange:
		_, err = p.exchange(host.Name, e.Destination)
	case isReserved(e.Destination):
		return nil // the queue is skipped too
	case p.queues[topology.Name{VirtualHost: host.Name, Name: e.Destination}] == nil:
		err = fmt.Errorf("there is no queue %.255q in the virtual host %q", e.Destination, host.Name)
	}
	if err != nil {
		return at("destination", err)
	}

	b.Arguments, err = decodeArguments(e.Arguments)
	if err != nil {
		return at("arguments", err)
	}
	if invalid := source.CheckBinding(b.Arguments.Table); invalid != nil {
		return at("arguments", invalid)
	}
	p.Bindings = append(p.Bindings, Entry[topology.Binding]{place, b})
	return nil
}
