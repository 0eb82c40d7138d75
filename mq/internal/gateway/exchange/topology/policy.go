package topology

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// Host is a virtual host that all gateways serve. Its methods accept nil, which is a host without settings.
type Host struct {
	Name string `json:"name"`
	// QueueType is the type of a durable, shared queue whose declaration names no type. Empty means Classic.
	QueueType string   `json:"queueType,omitempty"`
	Policies  []Policy `json:"policies,omitempty"`
}

// Policy gives settings to the queues and exchanges whose names match a pattern.
type Policy struct {
	Name     string  `json:"name"`
	Pattern  Pattern `json:"pattern"`
	ApplyTo  string  `json:"applyTo"` // one of PolicyScopes
	Priority int64   `json:"priority,omitempty"`
	// Definition has the settings. Their names are those of arguments, without "x-".
	Definition Arguments `json:"definition,omitzero"`
}

// PolicyScopes are the values of Policy.ApplyTo.
var PolicyScopes = []string{"all", "exchanges", "queues", Classic + "_queues", Quorum + "_queues"}

// policyKeys has the known keys of a definition, each with the only type of queue that takes it, if there is one.
var policyKeys = map[string]string{
	alternateExchange: "", "consumer-timeout": "", "dead-letter-exchange": "", "dead-letter-routing-key": "",
	"expires": "", "max-length": "", "max-length-bytes": "", "message-ttl": "", "overflow": "", "queue-leader-locator": "",
	"dead-letter-strategy": Quorum, "delivery-limit": Quorum, "target-group-size": Quorum,
	"queue-master-locator": Classic, "queue-mode": Classic, "queue-version": Classic,
}

// mirroringKeys are the keys with which RabbitMQ 3 replicates classic queues.
var mirroringKeys = []string{
	"ha-mode", "ha-params", "ha-sync-mode", "ha-sync-batch-size", "ha-promote-on-shutdown", "ha-promote-on-failure",
}

// DropMirroring removes the mirroringKeys, and reports whether there were any.
//
// The policy must still cover the same queues and outrank the same policies, or a queue could get a time to live that
// it never had. So another key for classic queues, which has no effect and which every release knows, replaces them.
func (p *Policy) DropMirroring() bool {
	var kept amqpfield.Table
	for _, e := range p.Definition.Table {
		if !slices.Contains(mirroringKeys, e.Name) {
			kept = append(kept, e)
		}
	}
	if len(kept) == len(p.Definition.Table) {
		return false
	}

	if _, set := kept.Get("queue-mode"); !set {
		kept = kept.With("queue-mode", amqpfield.String("default"))
	}
	p.Definition.Table = kept
	return true
}

// Check checks the policy's definition.
func (p *Policy) Check() *ArgumentError {
	for _, e := range p.Definition.Table {
		if _, known := policyKeys[e.Name]; !known {
			return &ArgumentError{e.Name, "it is not a supported key of a policy"}
		}
	}

	// Read the values only to validate them: the reader keeps the error.
	r := reader{Table: p.arguments()}
	r.queueOptions()
	r.text("x-" + alternateExchange)
	if r.err != nil {
		r.err.Name = strings.TrimPrefix(r.err.Name, "x-")
	}
	return r.err
}

// arguments returns the definition under the names that a queue's arguments have.
func (p *Policy) arguments() amqpfield.Table {
	arguments := slices.Clone(p.Definition.Table)
	for i := range arguments {
		arguments[i].Name = "x-" + arguments[i].Name
	}
	return arguments
}

func (p *Policy) coversExchanges() bool { return p.ApplyTo == "all" || p.ApplyTo == "exchanges" }

// coversQueues reports whether the policy is for a type of queue. As in RabbitMQ, one key that the type does not take
// rules out the whole policy.
func (p *Policy) coversQueues(queueType string) bool {
	for _, e := range p.Definition.Table {
		if onlyFor := policyKeys[e.Name]; onlyFor != "" && onlyFor != queueType {
			return false
		}
	}
	return p.ApplyTo == "all" || p.ApplyTo == "queues" || p.ApplyTo == queueType+"_queues"
}

// policy returns the matching policy with the highest priority, or nil.
func (h *Host) policy(name string, covers func(*Policy) bool) (best *Policy) {
	if h == nil {
		return nil
	}
	for i := range h.Policies {
		p := &h.Policies[i]
		outranks := best == nil || p.Priority > best.Priority
		if outranks && covers(p) && p.Pattern.Matches(name) {
			best = p
		}
	}
	return best
}

// alternate returns the alternate exchange that a policy gives an exchange, and whether there is one.
func (h *Host) alternate(exchange string) (string, bool) {
	p := h.policy(exchange, (*Policy).coversExchanges)
	if p == nil || exchange == "" { // no policy applies to the default exchange
		return "", false
	}
	v, _ := p.Definition.Get(alternateExchange)
	return v.Text()
}

// effectiveArguments combines the arguments of a queue with its policy. If both set a key, the lower of two limits
// wins, and otherwise the argument. Only for a quorum queue's overflow does the policy always win.
func (h *Host) effectiveArguments(q *Queue) amqpfield.Table {
	arguments := q.Arguments.Table
	p := h.policy(q.Name, func(p *Policy) bool { return p.coversQueues(q.Type()) })
	if p == nil {
		return arguments
	}

	for _, e := range p.arguments() {
		declared, isDeclared := arguments.Get(e.Name)
		overrides := e.Name == "x-overflow" && q.Type() == Quorum
		if !isDeclared || overrides || isLowerLimit(e.Value, declared) {
			arguments = arguments.With(e.Name, e.Value)
		}
	}
	return arguments
}

// isLowerLimit reports whether a is a number that limits more than b. A negative number is no limit.
func isLowerLimit(a, b amqpfield.Value) bool {
	m, isNumber := a.Int()
	n, _ := b.Int()
	if !isNumber || m < 0 {
		return false
	}
	return m < n || n < 0
}

// ApplyQueueType gives a declaration the host's type of queue, if it names none and can have that type.
func (h *Host) ApplyQueueType(q *Queue) {
	if h == nil || h.QueueType != Quorum {
		return
	}
	if _, named := q.Arguments.Get(queueType); !named && q.canBeQuorum() {
		q.Arguments.Table = q.Arguments.With(queueType, amqpfield.String(Quorum))
	}
}

// Updated returns the host with the settings of an update. A policy replaces the one with its name, or removes that if
// its definition is empty.
func (h *Host) Updated(update *Host) *Host {
	next := &Host{Name: update.Name}
	if h != nil {
		next.QueueType = h.QueueType
		next.Policies = slices.Clone(h.Policies)
	}

	next.QueueType = cmp.Or(update.QueueType, next.QueueType)
	for _, p := range update.Policies {
		next.Policies = slices.DeleteFunc(next.Policies, func(other Policy) bool { return other.Name == p.Name })
		if !p.Definition.IsZero() {
			next.Policies = append(next.Policies, p)
		}
	}
	slices.SortFunc(next.Policies, func(a, b Policy) int { return strings.Compare(a.Name, b.Name) })
	return next
}

// Pattern is an unanchored regular expression. Besides Go's syntax it may begin with a negative lookahead, as the
// common ^(?!amq\.) does. The zero value matches nothing.
type Pattern struct {
	text           string
	match, exclude *regexp.Regexp
}

// Matches reports whether a name matches the pattern.
func (p Pattern) Matches(name string) bool {
	if p.exclude != nil && p.exclude.MatchString(name) {
		return false
	}
	return p.match != nil && p.match.MatchString(name)
}

// MarshalText implements encoding.TextMarshaler.
func (p Pattern) MarshalText() ([]byte, error) { return []byte(p.text), nil }

// patternBytesMax bounds a pattern.
const patternBytesMax = 1 << 10

// UnmarshalText implements encoding.TextUnmarshaler.
func (p *Pattern) UnmarshalText(text []byte) (err error) {
	if len(text) > patternBytesMax {
		return fmt.Errorf("the pattern has %d bytes, want %d at most", len(text), patternBytesMax)
	}

	*p = Pattern{text: string(text)}
	rest, looksAhead := strings.CutPrefix(p.text, "^(?!")
	if !looksAhead {
		p.match, err = regexp.Compile(p.text)
		return err
	}

	// Package regexp has no lookahead, so ^(?!EXCLUDED)REQUIRED becomes two expressions.
	excluded, required, closed := cutOutsideGroups(rest, ')')
	_, _, alternates := cutOutsideGroups(required, '|')
	if !closed || alternates {
		return fmt.Errorf("the lookahead of %#q is malformed, or covers only one alternative", p.text)
	}
	p.exclude, err = regexp.Compile("^(?:" + excluded + ")")
	if err != nil {
		return err
	}
	p.match, err = regexp.Compile("^(?:" + required + ")")
	return err
}

// cutOutsideGroups cuts an expression at the first separator that is in no group, class or escape. Only there is the
// text before the separator an expression by itself.
func cutOutsideGroups(expression string, separator rune) (before, after string, found bool) {
	for i, r := range expression {
		if r != separator {
			continue
		}
		if _, err := regexp.Compile(expression[:i]); err == nil {
			return expression[:i], expression[i+1:], true
		}
	}
	return expression, "", false
}
