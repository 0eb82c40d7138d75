package topology

import (
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/selector"
)

// This file routes as RabbitMQ does. A binding leads from an exchange to a queue or to another exchange. A message that
// matches no binding of an exchange goes to its alternate exchange, if there is one. Bindings hold ids as well as
// names, so that they do not apply to a later queue or exchange of the same name.

// Name names an exchange or a queue.
type Name struct{ VirtualHost, Name string }

// index has sets of bindings.
type index[K comparable] map[K]map[*Binding]struct{}

func (x index[K]) set(key K, b *Binding, present bool) {
	if !present {
		delete(x[key], b)
		if len(x[key]) == 0 {
			delete(x, key)
		}
		return
	}
	if x[key] == nil {
		x[key] = map[*Binding]struct{}{}
	}
	x[key][b] = struct{}{}
}

type sourceKey struct{ sourceID, key string }

// Table routes messages. Its owner keeps Hosts, Exchanges and Queues up to date. Queues has only Ready queues.
type Table struct {
	Hosts     map[string]*Host
	Exchanges map[Name]*Exchange
	Queues    map[Name]*Queue
	// OnSlowSelector is told of a binding that misses a message because its selector has run out of steps.
	OnSlowSelector func(*Binding)

	bySource          index[string] // sources and destinations go by their ids
	byDestination     index[string]
	patternsBySource  index[string] // the bindings with a wildcard in their key
	bySourceAndKey    index[sourceKey]
	selectors         map[*Binding]*selector.Selector
	selectorStepsLeft int // for the message that is being routed
}

// NewTable returns a table that has only the built-in exchanges of some virtual hosts.
func NewTable(vhosts []string) *Table {
	t := &Table{
		Hosts: map[string]*Host{}, Exchanges: map[Name]*Exchange{}, Queues: map[Name]*Queue{},
		bySource: index[string]{}, byDestination: index[string]{}, patternsBySource: index[string]{}, bySourceAndKey: index[sourceKey]{},
		selectors: map[*Binding]*selector.Selector{}, OnSlowSelector: func(*Binding) {},
	}
	for _, vhost := range vhosts {
		t.AddVirtualHost(vhost)
	}
	return t
}

// AddVirtualHost adds the built-in exchanges of a virtual host, unless the table has them.
func (t *Table) AddVirtualHost(vhost string) {
	if t.Exchanges[Name{vhost, ""}] != nil {
		return
	}
	for _, name := range BuiltinNames {
		t.Exchanges[Name{vhost, name}] = Builtin(vhost, name)
	}
}

// SetBinding adds a binding, or removes one that was added.
func (t *Table) SetBinding(b *Binding, present bool) {
	t.bySource.set(b.SourceID, b, present)
	t.byDestination.set(b.DestinationID, b, present)
	t.bySourceAndKey.set(sourceKey{b.SourceID, b.Key}, b, present)
	if strings.ContainsAny(b.Key, "*#") {
		t.patternsBySource.set(b.SourceID, b, present)
	}

	if !present {
		delete(t.selectors, b)
	} else if s, err := selectorOf(b.Arguments.Table); err == nil {
		t.selectors[b] = s
	}
}

// WithIDs returns a binding with the ids of its source and its destination, as far as those exist.
func (t *Table) WithIDs(b Binding) *Binding {
	if x := t.Exchanges[Name{b.VirtualHost, b.Source}]; x != nil {
		b.SourceID = x.ID
	}
	if x := t.Exchanges[Name{b.VirtualHost, b.Destination}]; x != nil && b.ToExchange {
		b.DestinationID = x.ID
	}
	if q := t.Queues[Name{b.VirtualHost, b.Destination}]; q != nil && !b.ToExchange {
		b.DestinationID = q.ID
	}
	return &b
}

// Bindings returns the bindings from and to the exchange or queue with an id.
func (t *Table) Bindings(id string) (all []*Binding) {
	for b := range t.bySource[id] {
		all = append(all, b)
	}
	for b := range t.byDestination[id] {
		all = append(all, b)
	}
	return all
}

// IsSource reports whether a binding leads from an exchange to something that exists.
func (t *Table) IsSource(x *Exchange) bool {
	for b := range t.bySource[x.ID] {
		if !t.hop(b).leadsNowhere() {
			return true
		}
	}
	return false
}

// Hop is a step of a message, to an exchange or to a queue.
type Hop struct {
	Exchange *Exchange
	Queue    *Queue
	// Delegated says that Principal has created the hop, by a binding or an alternate exchange, and so delegates its
	// right to write the destination. The hops of the default exchange have no creator.
	Delegated bool
	Principal string
}

func (h Hop) leadsNowhere() bool { return h.Exchange == nil && h.Queue == nil }

// hop returns where a binding leads, which may be nowhere.
func (t *Table) hop(b *Binding) Hop {
	h := Hop{Delegated: true, Principal: b.Principal}
	name := Name{b.VirtualHost, b.Destination}
	if x := t.Exchanges[name]; b.ToExchange && x != nil && x.ID == b.DestinationID {
		h.Exchange = x
	} else if q := t.Queues[name]; q != nil && q.ID == b.DestinationID {
		h.Queue = q
	}
	return h
}

// Route returns the queues that a message reaches from an exchange, each once. keys are its routing key and those of
// CC and BCC. The message takes only the hops that are open. It stops at the exchanges that delay it.
func (t *Table) Route(from *Exchange, keys []string, headers amqpfield.Table, open func(Hop) bool) (queues []*Queue, delaying []*Exchange) {
	t.selectorStepsLeft = SelectorSteps
	exchanges := []*Exchange{from} // all that the message has reached
	routed := false                // the message has taken a hop from the current exchange
	follow := func(h Hop) {
		if h.leadsNowhere() || !open(h) {
			return
		}
		routed = true
		if h.Queue != nil {
			queues = append(queues, h.Queue)
		} else if !slices.Contains(exchanges, h.Exchange) {
			exchanges = append(exchanges, h.Exchange)
		}
	}

	for i := 0; i < len(exchanges); i++ { // follow appends to exchanges
		x := exchanges[i]
		if x.Type == Delayed && asksForDelay(headers) {
			delaying = append(delaying, x)
			continue
		}

		routed = false
		t.match(x, keys, headers, follow)
		if !routed {
			follow(t.alternate(x))
		}
	}
	slices.SortFunc(queues, func(a, b *Queue) int { return strings.Compare(a.Name, b.Name) })
	return slices.Compact(queues), delaying
}

// alternate returns the hop to an exchange's alternate exchange, which may lead nowhere.
func (t *Table) alternate(x *Exchange) Hop {
	if name, ok := x.Alternate(); ok {
		return Hop{Exchange: t.Exchanges[Name{x.VirtualHost, name}], Delegated: true, Principal: x.Principal}
	}
	if name, ok := t.Hosts[x.VirtualHost].alternate(x.Name); ok {
		return Hop{Exchange: t.Exchanges[Name{x.VirtualHost, name}], Delegated: true}
	}
	return Hop{}
}

// selects applies a binding of a type of exchange that ignores routing keys.
func (t *Table) selects(routingType string, b *Binding, headers amqpfield.Table) bool {
	switch routingType {
	case Headers:
		return matchHeaders(b.Arguments.Table, headers)
	case JMSTopic:
		return t.selectors[b] != nil && t.applySelector(b, headers)
	}
	return routingType == Fanout
}

// Steps measure the work of evaluating JMS selectors. A gateway routes one message at a time, so all selectors share a
// budget of SelectorSteps for that message. Once it is used up, each further selector still gets selectorStepsMin.
const (
	SelectorSteps    = 4 << 20
	selectorStepsMin = 4 << 10
)

func (t *Table) applySelector(b *Binding, headers amqpfield.Table) (matches bool) {
	matches, t.selectorStepsLeft = t.selectors[b].Matches(headers, max(t.selectorStepsLeft, selectorStepsMin))
	if t.selectorStepsLeft < 0 {
		t.OnSlowSelector(b)
	}
	return matches
}

// match calls follow with the hop of each binding from x that a message matches.
func (t *Table) match(x *Exchange, keys []string, headers amqpfield.Table, follow func(Hop)) {
	routingType := x.routingType()
	if routingType != Direct && routingType != Topic {
		for b := range t.bySource[x.ID] {
			if t.selects(routingType, b, headers) {
				follow(t.hop(b))
			}
		}
		return
	}

	for _, key := range keys {
		if x.Name == "" { // the default exchange routes to the queue that the key names
			follow(Hop{Queue: t.Queues[Name{x.VirtualHost, key}]})
			continue
		}
		for b := range t.bySourceAndKey[sourceKey{x.ID, key}] {
			follow(t.hop(b))
		}
		if routingType != Topic {
			continue
		}
		for b := range t.patternsBySource[x.ID] {
			if matchTopic(b.Key, key) {
				follow(t.hop(b))
			}
		}
	}
}

// words is what is left of a key. An empty key has no words, but a word may be empty.
type words struct {
	rest string
	more bool
}

func (w words) next() (word string, after words) {
	word, after.rest, after.more = strings.Cut(w.rest, ".")
	return word, after
}

// matchTopic reports whether a key matches a pattern, in which * stands for one word and # for any number. After a
// mismatch only the last # takes another word, so the time is at most the product of the two lengths.
func matchTopic(pattern, key string) bool {
	p, k := words{pattern, pattern != ""}, words{key, key != ""}
	var patternAfterHash, keyAfterHash words // what follows the last #, and what follows the words that it has taken
	for p.more || k.more {
		want, restP := p.next()
		word, restK := k.next()
		bothHaveWord := p.more && k.more
		switch {
		case p.more && want == "#":
			p = restP
			patternAfterHash = restP
			keyAfterHash = k
		case bothHaveWord && (want == "*" || want == word):
			p, k = restP, restK
		case keyAfterHash.more: // a mismatch: the last # takes one more word
			_, keyAfterHash = keyAfterHash.next()
			p, k = patternAfterHash, keyAfterHash
		default:
			return false
		}
	}
	return true
}

// matchHeaders applies a binding of a headers exchange. A void value asks only for the header's presence.
//
// The argument x-match says whether "all" (the default) or "any" of the other arguments must match. Those that begin
// with "x-" count only if x-match ends in "-with-x".
func matchHeaders(arguments, headers amqpfield.Table) bool {
	v, _ := arguments.Get("x-match")
	mode, _ := v.Text()
	mode, withX := strings.CutSuffix(mode, "-with-x")
	for _, e := range arguments {
		if e.Name == "x-match" || (!withX && strings.HasPrefix(e.Name, "x-")) {
			continue
		}
		got, ok := headers.Get(e.Name)
		matches := ok && (e.Value.Kind() == amqpfield.KindVoid || got.Equal(e.Value))
		if mode == "any" && matches {
			return true
		}
		if mode != "any" && !matches {
			return false
		}
	}
	return mode != "any"
}

// asksForDelay is true for an invalid delay too, so that the caller can refuse the message.
func asksForDelay(headers amqpfield.Table) bool {
	millis, err := ParseDelay(headers)
	return millis > 0 || err != nil
}
