package wire

import (
	"math"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
)

// A layout describes a Kafka message closely enough to check its lengths before it is decoded. This file parses layouts
// from texts such as "Name string? 3+, Items [ID int32]": a nullable string from version 3 on, and an array of
// structures. tables.go has the texts and their whole syntax.

// layout lists the fields of a message in wire order.
type layout struct {
	// flexibleFrom is the first version with compact lengths and tagged fields (KIP-482).
	flexibleFrom int16
	// fields are parsed at their first use. A program needs few layouts, and parsing all would slow down its start.
	fields lazy.Value[[]field]
}

// field is one field of a message or of an array's element.
type field struct {
	name string
	kind kind
	// from and to are the first and last versions that have the field.
	from, to int16
	// nullFrom is the first version in which it may be null.
	nullFrom int16
	// tag is its number if it is a tagged field, else untagged.
	tag int64
	// size is the size in bytes of a number, or of each element in an array of numbers.
	size int
	// elem are the fields of a structure, or of an array's elements.
	elem []field
	// cost is the most bytes that kmsg allocates for the field, or for each element of an array.
	cost int64
}

type kind uint8

const (
	fixed     kind = iota // a number: size bytes
	text                  // a string
	blob                  // bytes
	array                 // of numbers, or of structures
	textArray             // an array of strings
	structure             // fields
)

// untagged is the tag of an ordinary field.
const untagged = -1

// never is higher than any real version.
const never = math.MaxInt16

var sizes = map[string]int{"bool": 1, "int8": 1, "int16": 2, "int32": 4, "int64": 8, "float64": 8, "uuid": 16}

// parse returns the layout that s describes; see the tables.
func parse(flexibleFrom int16, s string) *layout {
	p := &parser{s}
	return &layout{flexibleFrom: flexibleFrom, fields: lazy.Value[[]field]{New: p.message}}
}

// parser consumes the text of a layout.
type parser struct{ s string }

// message consumes the whole text.
func (p *parser) message() []field {
	p.s = strings.Join(strings.Fields(p.s), " ")
	fields := p.fields()
	if p.s != "" {
		panic("wire: layout is cut at " + p.s)
	}
	return fields
}

func (p *parser) consume(prefix string) bool {
	rest, ok := strings.CutPrefix(p.s, prefix)
	p.s = rest
	return ok
}

// word consumes a run of letters and digits.
func (p *parser) word() string {
	rest := strings.TrimLeftFunc(p.s, func(r rune) bool {
		return ('0' <= r && r <= '9') || ('A' <= r && r <= 'Z') || ('a' <= r && r <= 'z')
	})
	w := strings.TrimSuffix(p.s, rest)
	p.s = rest
	return w
}

// number consumes a number, or returns 0 if there is none.
func (p *parser) number() int16 {
	n, err := strconv.ParseInt(p.word(), 10, 16)
	if err != nil {
		return 0
	}
	return int16(n)
}

// fields consumes a comma-separated list of fields.
func (p *parser) fields() []field {
	fields := []field{p.field()}
	for p.consume(", ") {
		fields = append(fields, p.field())
	}
	return fields
}

func (p *parser) field() field {
	f := field{name: p.word(), to: never, nullFrom: never, tag: untagged}
	p.consume(" ")
	p.kind(&f)

	if p.consume("?") { // nullable: "?" or "?6+"
		f.nullFrom = p.number()
		p.consume("+")
	}
	if p.consume(" #") { // a tag: "#2"
		f.tag = int64(p.number())
	} else if p.consume(" ") { // versions: "3+" or "3-7"
		f.from = p.number()
		if p.consume("-") {
			f.to = p.number()
		}
		p.consume("+")
	}
	return f.withCost()
}

// kind consumes a field's type.
func (p *parser) kind(f *field) {
	switch {
	case p.consume("[]string"):
		f.kind = textArray
		f.elem = []field{{kind: text, to: never, nullFrom: never, tag: untagged}}
	case p.consume("[]"):
		f.kind = array
		f.size = sizes[p.word()]
	case p.consume("["):
		f.kind = array
		f.elem = p.fields()
		p.consume("]")
	case p.consume("{"):
		f.kind = structure
		f.elem = p.fields()
		p.consume("}")
	case p.consume("string"):
		f.kind = text
	case p.consume("bytes"):
		f.kind = blob
	default:
		f.kind = fixed
		f.size = sizes[p.word()]
	}
}

// withCost returns f with its cost set. The estimate is high, since every number in a structure counts as at least 8
// bytes.
func (f field) withCost() field {
	goBytes := int64(f.size)
	if f.kind == array || f.kind == structure {
		goBytes += 8 // the unknown tagged fields
	}
	for _, e := range f.elem {
		goBytes += e.structBytes()
	}
	f.cost = goBytes + goBytes/4 // allocations are rounded up
	return f
}

// structBytes returns the bytes that a field adds to its enclosing Go struct, including a value that it points to.
func (f field) structBytes() int64 {
	switch f.kind {
	case fixed:
		return int64(max(8, f.size))
	case text:
		if f.nullFrom == never {
			return 16 // a string header
		}
		return 8 + 16 // a pointer to a string header
	case structure:
		return f.cost
	default:
		return 24 // a slice header
	}
}

// layoutOf returns the layout of m and the version of b. Messages other than requests and responses begin with their
// version.
func layoutOf(m Message, b []byte) (l *layout, version int16) {
	switch m := m.(type) {
	case kmsg.Request:
		return byKey(requests[:], m.Key()), m.GetVersion()
	case kmsg.Response:
		return byKey(responses[:], m.Key()), m.GetVersion()
	case *kmsg.OffsetCommitKey:
		l = offsetCommitKey
	case *kmsg.OffsetCommitValue:
		l = offsetCommitValue
	case *kmsg.GroupMetadataKey:
		l = groupMetadataKey
	case *kmsg.GroupMetadataValue:
		l = groupMetadataValue
	case *kmsg.ConsumerMemberMetadata:
		l = consumerMemberMetadata
	case *kmsg.ConsumerMemberAssignment:
		l = consumerMemberAssignment
	case *kmsg.TxnMetadataKey:
		l = txnMetadataKey
	case *kmsg.TxnMetadataValue:
		l = txnMetadataValue
	}
	if len(b) >= 2 {
		version = int16(b[0])<<8 | int16(b[1])
	}
	return l, version
}

func byKey(layouts []*layout, key int16) *layout {
	if key < 0 || int(key) >= len(layouts) {
		return nil
	}
	return layouts[key]
}
