package amqpfield

import (
	"slices"
	"strings"
)

// An Entry is a named value.
type Entry struct {
	Name  string // of at most ShortMax bytes
	Value Value
}

// A Table is a field table, in the order of the wire. If a name occurs twice, its first entry counts.
// No method changes a table, so that the copies of a message can share one.
type Table []Entry

// Get returns the value of a name, and whether the table has the name.
func (t Table) Get(name string) (Value, bool) {
	for _, e := range t {
		if e.Name == name {
			return e.Value, true
		}
	}
	return Value{}, false
}

// With returns a copy of the table in which the name has the value.
func (t Table) With(name string, v Value) Table {
	t = append(make(Table, 0, len(t)+1), t...)
	if i := slices.IndexFunc(t, func(e Entry) bool { return e.Name == name }); i >= 0 {
		t[i].Value = v
		return t
	}
	return append(t, Entry{name, v})
}

// Without returns the table without the name: a copy if it has the name.
func (t Table) Without(name string) Table {
	if _, ok := t.Get(name); !ok {
		return t
	}
	return slices.DeleteFunc(slices.Clone(t), func(e Entry) bool { return e.Name == name })
}

// Canonical returns the one table that stands for all that are Equal to t: sorted, with each name once, and with
// numbers at their greatest width. Its encoding can identify a binding.
func (t Table) Canonical() Table {
	t = slices.Clone(t)
	slices.SortStableFunc(t, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	t = slices.CompactFunc(t, func(a, b Entry) bool { return a.Name == b.Name })
	for i := range t {
		t[i].Value = t[i].Value.canonical()
	}
	return t
}

// Equal reports whether two tables have the same names with [Value.Equal] values, in any order.
func (t Table) Equal(u Table) bool { return slices.Equal(t.Canonical(), u.Canonical()) }

// Size returns the number of bytes that Append appends.
func (t Table) Size() int {
	size := 4
	for _, e := range t {
		size += 2 + len(e.Name) + width(e.Value.kind) // 2 bytes for the name's length and the kind
		if e.Value.hasSizePrefix() {
			size += 4 + len(e.Value.data)
		}
	}
	return size
}

// String returns the table as an object of JSON, for people. It loses the kinds.
func (t Table) String() string { return string(t.appendJSON(nil)) }

func (t Table) appendJSON(b []byte) []byte {
	b = append(b, '{')
	for i, e := range t {
		b = append(appendQuoted(appendComma(b, i), e.Name), ':')
		b = e.Value.appendJSON(b)
	}
	return append(b, '}')
}
