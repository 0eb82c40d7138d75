package amqpfield

import (
	"encoding/base64"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// A Kind is the letter that gives a value's type on the wire.
type Kind byte

// The kinds of values.
const (
	KindVoid      Kind = 'V'
	KindBool      Kind = 't'
	KindInt8      Kind = 'b'
	KindUint8     Kind = 'B'
	KindInt16     Kind = 's'
	KindUint16    Kind = 'u'
	KindInt32     Kind = 'I'
	KindUint32    Kind = 'i'
	KindInt64     Kind = 'l'
	KindFloat32   Kind = 'f'
	KindFloat64   Kind = 'd'
	KindDecimal   Kind = 'D'
	KindTimestamp Kind = 'T'
	KindString    Kind = 'S'
	KindBytes     Kind = 'x'
	KindArray     Kind = 'A'
	KindTable     Kind = 'F'
)

var kindNames = map[Kind]string{
	KindVoid: "void", KindBool: "bool", KindInt8: "byte", KindUint8: "unsignedbyte", KindInt16: "short",
	KindUint16: "unsignedshort", KindInt32: "signedint", KindUint32: "unsignedint", KindInt64: "long",
	KindFloat32: "float", KindFloat64: "double", KindDecimal: "decimal", KindTimestamp: "timestamp",
	KindString: "longstr", KindBytes: "binary", KindArray: "array", KindTable: "table",
}

// String returns the name that RabbitMQ's error texts give the kind, such as "longstr".
func (k Kind) String() string { return kindNames[k] }

// A Value is one value of a table or an array. It is immutable. The zero Value is void.
// Values that are == have the same encoding; [Value.Equal] is more lenient.
type Value struct {
	kind Kind   // zero for void
	bits uint64 // a value of fixed width, as on the wire
	data string // a value of variable width, as on the wire behind its size
}

// Bool returns a value of KindBool.
func Bool(b bool) Value {
	if b {
		return Value{kind: KindBool, bits: 1}
	}
	return Value{kind: KindBool}
}

// Int returns a value of KindInt64.
func Int(n int64) Value { return Value{kind: KindInt64, bits: uint64(n)} }

// Int32 returns a value of KindInt32.
func Int32(n int32) Value { return Value{kind: KindInt32, bits: uint64(uint32(n))} }

// Float returns a value of KindFloat64.
func Float(f float64) Value { return Value{kind: KindFloat64, bits: math.Float64bits(f)} }

// Timestamp returns a value of KindTimestamp, given in seconds since 1970.
func Timestamp(seconds int64) Value { return Value{kind: KindTimestamp, bits: uint64(seconds)} }

// String returns a value of KindString. The string need not be UTF-8.
func String(s string) Value { return Value{kind: KindString, data: s} }

// Array returns a value of KindArray.
func Array(values ...Value) Value {
	var b []byte
	for _, v := range values {
		b = v.append(b)
	}
	return Value{kind: KindArray, data: string(b)}
}

// Nested returns a value of KindTable.
func Nested(t Table) Value { return Value{kind: KindTable, data: string(t.appendEntries(nil))} }

// Kind returns the value's type.
func (v Value) Kind() Kind {
	if v.kind == 0 {
		return KindVoid
	}
	return v.kind
}

// Bool returns the value, and whether it is of KindBool.
func (v Value) Bool() (b, ok bool) { return v.kind == KindBool && v.bits != 0, v.kind == KindBool }

// Int returns the value, and whether it is an integer of any width. A timestamp is not.
func (v Value) Int() (int64, bool) {
	switch v.kind {
	case KindInt8:
		return int64(int8(v.bits)), true
	case KindInt16:
		return int64(int16(v.bits)), true
	case KindInt32:
		return int64(int32(v.bits)), true
	case KindUint8, KindUint16, KindUint32, KindInt64:
		return int64(v.bits), true
	}
	return 0, false
}

// Float returns the value, and whether it is a floating-point number of either width.
func (v Value) Float() (float64, bool) {
	switch v.kind {
	case KindFloat32:
		return float64(math.Float32frombits(uint32(v.bits))), true
	case KindFloat64:
		return math.Float64frombits(v.bits), true
	}
	return 0, false
}

// Text returns the value, and whether it is of KindString or KindBytes.
func (v Value) Text() (string, bool) {
	if v.kind != KindString && v.kind != KindBytes {
		return "", false
	}
	return v.data, true
}

// Array returns the elements in a new slice, and whether the value is of KindArray.
func (v Value) Array() ([]Value, bool) {
	if v.kind != KindArray {
		return nil, false
	}
	var values []Value
	for d := (decoder{rest: v.data}); d.more(); {
		values = append(values, d.value())
	}
	return values, true
}

// Table returns the entries in a new table, and whether the value is of KindTable.
func (v Value) Table() (Table, bool) {
	if v.kind != KindTable {
		return nil, false
	}
	d := decoder{rest: v.data}
	return d.entries(), true
}

// Equal reports whether two values mean the same, as a headers exchange and a repeated declaration compare them.
// Numbers are equal whatever their widths, a string equals the same bytes, and the order in a table does not count.
func (v Value) Equal(w Value) bool {
	return v == w || v.canonical() == w.canonical()
}

// canonical returns the one value that stands for all that are Equal to v.
func (v Value) canonical() Value {
	if n, ok := v.Int(); ok {
		return Int(n)
	}
	if f, ok := v.Float(); ok {
		return Value{kind: KindFloat64, bits: math.Float64bits(f)}
	}

	switch v.kind {
	case KindBool:
		return Bool(v.bits != 0)
	case KindBytes:
		return String(v.data)
	case KindArray:
		values, _ := v.Array()
		for i := range values {
			values[i] = values[i].canonical()
		}
		return Array(values...)
	case KindTable:
		t, _ := v.Table()
		return Nested(t.Canonical())
	}
	return v
}

// String returns the value as the text of a Kafka or STOMP header: strings and bytes as they are, void as nothing,
// numbers and timestamps in decimal, arrays and tables as JSON.
func (v Value) String() string {
	if s, ok := v.Text(); ok || v.kind == 0 {
		return s
	}
	if f, ok := v.Float(); ok {
		return formatFloat(f, v.kind)
	}
	return string(v.appendJSON(nil))
}

func formatFloat(f float64, k Kind) string { return strconv.FormatFloat(f, 'g', -1, 8*width(k)) }

// appendJSON appends the value as JSON, which needs quotes around NaN and infinities.
func (v Value) appendJSON(b []byte) []byte {
	if n, ok := v.Int(); ok {
		return strconv.AppendInt(b, n, 10)
	}
	if f, ok := v.Float(); ok {
		text := formatFloat(f, v.kind)
		if math.IsNaN(f) || math.IsInf(f, 0) {
			return appendQuoted(b, text)
		}
		return append(b, text...)
	}

	switch v.kind {
	case KindBool:
		return strconv.AppendBool(b, v.bits != 0)
	case KindTimestamp:
		return strconv.AppendUint(b, v.bits, 10)
	case KindDecimal: // one byte of scale, and then 32 bits of value
		return appendDecimal(b, int(v.bits>>32), int32(v.bits))
	case KindString, KindBytes:
		return appendQuoted(b, v.data)
	case KindArray:
		values, _ := v.Array()
		b = append(b, '[')
		for i, element := range values {
			b = element.appendJSON(appendComma(b, i))
		}
		return append(b, ']')
	case KindTable:
		t, _ := v.Table()
		return t.appendJSON(b)
	}
	return append(b, "null"...)
}

func appendComma(b []byte, index int) []byte {
	if index == 0 {
		return b
	}
	return append(b, ',')
}

// appendDecimal appends n divided by ten to the power of scale. A great scale is written as an exponent, so that six
// bytes do not become hundreds.
func appendDecimal(b []byte, scale int, n int32) []byte {
	digits := strconv.Itoa(int(n))
	if scale > 18 {
		return append(b, digits+"e-"+strconv.Itoa(scale)...)
	}
	if n < 0 {
		b = append(b, '-')
		digits = digits[1:]
	}
	b = append(b, strings.Repeat("0", max(0, scale+1-len(digits)))+digits...)
	if scale == 0 {
		return b
	}
	return slices.Insert(b, len(b)-scale, '.')
}

// appendQuoted appends s as a string of JSON, in base64 if it is not UTF-8.
func appendQuoted(b []byte, s string) []byte {
	if !utf8.ValidString(s) {
		s = base64.StdEncoding.EncodeToString([]byte(s))
	}
	const hex = "0123456789abcdef"
	b = append(b, '"')
	for _, c := range []byte(s) {
		switch {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c < ' ':
			b = append(b, '\\', 'u', '0', '0', hex[c>>4], hex[c&15])
		default:
			b = append(b, c)
		}
	}
	return append(b, '"')
}
