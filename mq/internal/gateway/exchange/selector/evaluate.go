package selector

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// Matches reports whether the selector is true for a message's headers. steps bounds the characters and header names
// that it compares. If they do not suffice, the result is false and left is negative.
func (s *Selector) Matches(headers amqpfield.Table, steps int) (matches bool, left int) {
	e := evaluation{headers: headers, steps: steps}
	result := e.term(s)
	return result.truth && e.steps >= 0, e.steps
}

type evaluation struct {
	headers amqpfield.Table
	steps   int // that are left
}

// spend counts steps, and reports whether the evaluation may take them.
func (e *evaluation) spend(steps int) bool {
	e.steps -= steps
	return e.steps >= 0
}

// term evaluates one node of the selector's tree. The zero value is SQL's unknown. It stands for an absent operand, and
// is the result once the steps are used up.
func (e *evaluation) term(s *Selector) value {
	var operands [3]value
	for i, operand := range s.operands {
		operands[i] = e.term(operand)
	}
	a := operands[0]
	b := operands[1]
	c := operands[2]
	// A term costs one step, and one for each character that a comparison of its operands may read.
	if !e.spend(1 + min(len(a.text), len(b.text)+len(c.text))) {
		return value{}
	}

	switch s.operator {
	case "ident": // the name of a header
		return e.header(s.literal.text)
	case "not":
		return not(a)
	case "and":
		return and(a, b)
	case "or":
		return or(a, b)
	case "is_null":
		return boolValue(a.kind == kindUnknown)
	case "not_null":
		return boolValue(a.kind != kindUnknown)
	case "=", "<>", "<", "<=", ">", ">=":
		return compare(s.operator, a, b)
	case "+", "-", "*", "/":
		return calculate(s.operator, a, b)
	case "between":
		return and(compare(">=", a, b), compare("<=", a, c))
	case "not_between":
		return or(compare("<", a, b), compare(">", a, c))
	case "in", "not_in", "like", "not_like":
		return e.matchText(s, a)
	}
	return s.literal
}

func (e *evaluation) header(name string) value {
	if !e.spend(len(e.headers)) {
		return value{}
	}
	header, _ := e.headers.Get(name)
	return valueOf(header)
}

// matchText applies an operator that takes only strings.
func (e *evaluation) matchText(s *Selector, v value) value {
	switch {
	case v.kind == kindUnknown:
		return value{}
	case v.kind != kindText:
		return boolValue(false)
	case s.operator == "like":
		return e.like(v.text, s.pattern)
	case s.operator == "not_like":
		return not(e.like(v.text, s.pattern))
	case s.operator == "in":
		return boolValue(slices.Contains(s.choices, v.text))
	}
	return boolValue(!slices.Contains(s.choices, v.text)) // not_in
}
