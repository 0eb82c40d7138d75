package amqpfield

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// The limits of what is decoded.
const (
	ShortMax = 255     // bytes in a short string, such as the name of an entry
	SizeMax  = 1 << 20 // bytes in a table, or in the properties of a message
	DepthMax = 32      // tables and arrays within one another, the outermost included
)

var errTruncated = errors.New("a field is longer than what contains it")

// width returns the number of bytes in a value of a kind with a fixed width, and otherwise zero.
func width(k Kind) int {
	switch k {
	case KindBool, KindInt8, KindUint8:
		return 1
	case KindInt16, KindUint16:
		return 2
	case KindInt32, KindUint32, KindFloat32:
		return 4
	case KindDecimal:
		return 5
	case KindInt64, KindFloat64, KindTimestamp:
		return 8
	}
	return 0
}

// AppendShort appends a short string. It cuts one of more than ShortMax bytes, so that the encoding stays well-formed.
func AppendShort(b []byte, s string) []byte {
	s = s[:min(len(s), ShortMax)]
	return append(append(b, byte(len(s))), s...)
}

// Append appends the table's encoding, which begins with its size.
func (t Table) Append(b []byte) []byte {
	start := len(b)
	b = t.appendEntries(append(b, 0, 0, 0, 0))
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start-4))
	return b
}

func (t Table) appendEntries(b []byte) []byte {
	for _, e := range t {
		b = e.Value.append(AppendShort(b, e.Name))
	}
	return b
}

// hasSizePrefix reports whether the value has a variable width, so that its size precedes it on the wire.
func (v Value) hasSizePrefix() bool { return v.Kind() != KindVoid && width(v.kind) == 0 }

func (v Value) append(b []byte) []byte {
	b = append(b, byte(v.Kind()))
	if v.hasSizePrefix() {
		return append(binary.BigEndian.AppendUint32(b, uint32(len(v.data))), v.data...)
	}
	for n := width(v.kind) - 1; n >= 0; n-- {
		b = append(b, byte(v.bits>>(8*n)))
	}
	return b
}

// DecodeTable decodes the table at the start of b, as [Table.Append] wrote it, and returns the bytes behind it.
// An empty table is nil.
func DecodeTable(b []byte) (t Table, rest []byte, err error) {
	if len(b) < 4 {
		return nil, nil, errTruncated
	}
	size := binary.BigEndian.Uint32(b)
	if size > SizeMax {
		return nil, nil, fmt.Errorf("a table has %d bytes, more than %d", size, SizeMax)
	}

	end := 4 + int(size)
	if end > len(b) {
		return nil, nil, errTruncated
	}
	if size == 0 {
		return nil, b[end:], nil
	}

	d := decoder{rest: string(b[:end])}
	t = d.table()
	if d.err != nil {
		return nil, nil, d.err
	}
	return t, b[end:], nil
}

// A decoder reads fields from a string, and returns substrings without copying. After an error it reads zeros.
type decoder struct {
	rest string
	err  error
}

func (d *decoder) more() bool { return d.rest != "" }

func (d *decoder) fail(err error) {
	if d.err == nil {
		d.err = err
	}
	d.rest = ""
}

func (d *decoder) take(n uint64) string {
	if n > uint64(len(d.rest)) {
		d.fail(errTruncated)
		return ""
	}
	s := d.rest[:n]
	d.rest = d.rest[n:]
	return s
}

func (d *decoder) uint(width int) (n uint64) {
	for _, c := range []byte(d.take(uint64(width))) {
		n = n<<8 | uint64(c)
	}
	return n
}

func (d *decoder) short() string { return d.take(d.uint(1)) }

// value reads a value. A nested table or array stays encoded and unchecked.
func (d *decoder) value() Value {
	kind := Kind(d.uint(1))
	switch kind {
	case KindVoid:
		return Value{}
	case KindString, KindBytes, KindArray, KindTable:
		return Value{kind: kind, data: d.take(d.uint(4))}
	case 'L': // the specification's letter, which py-amqp sends
		kind = KindInt64
	}
	if width(kind) == 0 {
		d.fail(fmt.Errorf("a field has the unknown type %q", byte(kind)))
		return Value{}
	}
	return Value{kind: kind, bits: d.uint(width(kind))}
}

func (d *decoder) entries() (t Table) {
	for d.more() {
		t = append(t, Entry{d.short(), d.value()})
	}
	return t
}

// table reads a table with its size, once all that is nested in it has proved well-formed.
func (d *decoder) table() Table {
	v := Value{kind: KindTable, data: d.take(d.uint(4))}
	if err := v.check(1); err != nil {
		d.fail(err)
		return nil
	}
	t, _ := v.Table()
	return t
}

// check validates the encoding of a table or array, and of everything nested in it. The outermost table has depth 1.
// It allocates nothing.
func (v Value) check(depth int) error {
	if v.kind != KindArray && v.kind != KindTable {
		return nil
	}
	if depth > DepthMax {
		return fmt.Errorf("tables and arrays are nested more than %d deep", DepthMax)
	}
	d := decoder{rest: v.data}
	for d.more() {
		if v.kind == KindTable {
			d.short()
		}
		if err := d.value().check(depth + 1); err != nil {
			return err
		}
	}
	return d.err
}
