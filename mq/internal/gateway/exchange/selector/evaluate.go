package selector

import (
	"slices"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

// stepsMax bounds the characters and header names that one evaluation compares. A gateway routes one message at a time,
// so a slow selector would delay all its clients.
const stepsMax = 1 << 20

// Matches reports whether the selector is true for a message's headers. It is false if that takes too many steps.
func (s *Selector) Matches(headers amqpfield.Table) bool {
	e := evaluation{headers: headers}
	result := e.term(s)
	return result.truth && e.steps <= stepsMax
}

type evaluation struct {
	headers amqpfield.Table
	steps   int
}

// spend counts steps, and reports whether the evaluation may take them.
func (e *evaluation) spend(steps int) bool {
	e.steps += steps
	return e.steps <= stepsMax
}

func (e *evaluation) term(s *Selector) value {
	var operands [3]value
	for i, operand := range s.operands {
		operands[i] = e.term(operand)
	}
	a, b, c := operands[0], operands[1], operands[2]

	switch s.operator {
	case "ident":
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
	}
	return boolValue(slices.Contains(s.choices, v.text) == (s.operator == "in"))
}
