package selector

import (
	"cmp"
	"math"

	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
)

type kind uint8

const (
	kindUnknown kind = iota
	kindBool
	kindInt
	kindFloat
	kindText
)

// value is the result of a term. The zero value is SQL's unknown.
type value struct {
	kind    kind
	truth   bool
	integer int64
	float   float64 // also of an integer
	text    string
}

func boolValue(b bool) value   { return value{kind: kindBool, truth: b} }
func intValue(n int64) value   { return value{kind: kindInt, integer: n, float: float64(n)} }
func textValue(s string) value { return value{kind: kindText, text: s} }

func floatValue(f float64) value {
	if math.IsNaN(f) {
		return value{}
	}
	return value{kind: kindFloat, float: f}
}

// valueOf returns the value of a header. A type that JMS does not have is unknown.
func valueOf(header amqpfield.Value) value {
	if b, ok := header.Bool(); ok {
		return boolValue(b)
	}
	if n, ok := header.Int(); ok {
		return intValue(n)
	}
	if f, ok := header.Float(); ok {
		return floatValue(f)
	}
	if s, ok := header.Text(); ok {
		return textValue(s)
	}
	return value{}
}

func (v value) isNumber() bool { return v.kind == kindInt || v.kind == kindFloat }
func (v value) isFalse() bool  { return v.kind == kindBool && !v.truth }

func not(v value) value {
	if v.kind != kindBool {
		return value{}
	}
	return boolValue(!v.truth)
}

// and follows SQL's three-valued logic: false wins over unknown.
func and(a, b value) value {
	switch {
	case a.isFalse() || b.isFalse():
		return boolValue(false)
	case a.truth && b.truth:
		return boolValue(true)
	}
	return value{}
}

func or(a, b value) value { return not(and(not(a), not(b))) }

// compare applies a comparison. Strings and booleans have no order.
func compare(op operator, a, b value) value {
	var order int
	switch {
	case a.kind == kindUnknown || b.kind == kindUnknown:
		return value{}
	case a.kind == kindInt && b.kind == kindInt:
		order = cmp.Compare(a.integer, b.integer)
	case a.isNumber() && b.isNumber():
		order = cmp.Compare(a.float, b.float)
	case a.kind != b.kind: // neither equal nor unequal
		return boolValue(false)
	case a == b:
		return boolValue(op == "=")
	default:
		return boolValue(op == "<>")
	}

	switch {
	case order < 0:
		return boolValue(op == "<" || op == "<=" || op == "<>")
	case order > 0:
		return boolValue(op == ">" || op == ">=" || op == "<>")
	}
	return boolValue(op == "=" || op == "<=" || op == ">=")
}

// calculate applies an arithmetic operator. As in RabbitMQ, a quotient keeps its fraction and integers do not overflow.
func calculate(op operator, a, b value) value {
	if !a.isNumber() || !b.isNumber() {
		return value{}
	}

	var integer int64
	var float float64
	switch op {
	case "+":
		integer, float = a.integer+b.integer, a.float+b.float
	case "-":
		integer, float = a.integer-b.integer, a.float-b.float
	case "*":
		integer, float = a.integer*b.integer, a.float*b.float
	default:
		return floatValue(a.float / b.float)
	}

	overflowed := math.Abs(float-float64(integer)) > math.MaxInt64 // a wrapped result is off by 2^64 or more
	if a.kind == kindInt && b.kind == kindInt && !overflowed {
		return intValue(integer)
	}
	return floatValue(float)
}
