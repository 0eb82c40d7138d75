package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Package kmsg trusts the counts in a message, so a few hostile bytes could make it allocate far more, or loop for
// long. Decode therefore first walks the bytes along the message's layout (tables.go), without allocating. It checks
// each length, and charges what kmsg would allocate against a budget that grows with the message's size.

// Message is a message of kmsg: a request or a response, with its version set, or one of its other encoded types.
type Message interface{ ReadFrom([]byte) error }

// Decoding a message may allocate ExpansionMax times its size, plus ExpansionFree for the sake of small messages. The
// densest messages of real clients, with thousands of short topic names, expand 10 times.
const (
	ExpansionMax  = 16
	ExpansionFree = 64 << 10
)

// unknownTagCost is what the first unknown tagged field of a structure makes kmsg allocate: a map.
const unknownTagCost = 384

// Decode checks b and then decodes it into m. Byte slices in m alias b, and trailing bytes are ignored. It is safe for
// concurrent use.
func Decode(m Message, b []byte) error {
	if _, err := check(m, b); err != nil {
		return err
	}
	return m.ReadFrom(b)
}

// DecodeAlias is like Decode, but strings alias b too if m supports that.
func DecodeAlias(m Message, b []byte) error {
	u, ok := m.(kmsg.UnsafeReadFrom)
	if !ok {
		return Decode(m, b)
	}
	if _, err := check(m, b); err != nil {
		return err
	}
	return u.UnsafeReadFrom(b)
}

// Held checks b, and returns an upper estimate of the bytes that decoding it into m allocates, not counting b itself.
func Held(m Message, b []byte) (int64, error) {
	w, err := walk(m, b)
	return budget(len(b)) - w.budgetLeft, err
}

// SkipTags skips a header's tagged fields at the start of b, and returns the rest.
func SkipTags(b []byte) ([]byte, error) {
	w := walker{b: b, flexible: true, budgetLeft: budget(len(b))}
	if !w.skipTags(nil) {
		return nil, w.err()
	}
	return w.b, nil
}

func budget(n int) int64 { return ExpansionMax*int64(n) + ExpansionFree }

// check returns how long the message at the start of b is. It allocates nothing but errors.
func check(m Message, b []byte) (int, error) {
	w, err := walk(m, b)
	return len(b) - len(w.b), err
}

// SelfChecker is a Message that has no layout here, and checks its own lengths as it decodes.
type SelfChecker interface{ ChecksItself() }

// walk walks through the message at the start of b.
func walk(m Message, b []byte) (walker, error) {
	l, version := layoutOf(m, b)
	if l == nil {
		if _, own := m.(SelfChecker); own { // not one of kmsg's
			return walker{budgetLeft: budget(len(b))}, nil
		}
		return walker{}, fmt.Errorf("wire: no layout of %T", m)
	}
	if version < 0 {
		return walker{}, fmt.Errorf("wire: version %d", version)
	}
	w := walker{b: b, version: version, flexible: version >= l.flexibleFrom, budgetLeft: budget(len(b))}
	fields := l.fields.Get()
	if !w.skipFields(fields) || !w.skipTags(fields) {
		return w, w.err()
	}
	return w, nil
}

// walker validates a message against its layout. Its methods return false at the first error.
type walker struct {
	b        []byte // what is left
	version  int16
	flexible bool // the version has varint lengths and tagged fields (KIP-482)
	// budgetLeft is how many more bytes decoding may allocate.
	budgetLeft int64

	// path and why describe the error.
	path []string // innermost first
	why  string
}

func (w *walker) err() error {
	var path strings.Builder
	for _, name := range slices.Backward(w.path) {
		path.WriteString(name + ": ")
	}
	return errors.New("wire: " + path.String() + w.why)
}

// fail records an error and returns false. why is a format with one verb, for n.
func (w *walker) fail(why string, n int64) bool {
	w.why = fmt.Sprintf(why+", %d bytes left", n, len(w.b))
	return false
}

// failIn adds a field's name to the path of the error, and returns false.
func (w *walker) failIn(name string) bool {
	w.path = append(w.path, name)
	return false
}

// skipFields skips the untagged fields that the message's version has.
func (w *walker) skipFields(fields []field) bool {
	for i := range fields {
		f := &fields[i]
		if w.version < f.from || w.version > f.to || f.tag != untagged {
			continue
		}
		if f.kind == fixed && f.size <= len(w.b) { // the commonest case, without a call
			w.b = w.b[f.size:]
		} else if !w.skipValue(f) {
			return w.failIn(f.name)
		}
	}
	return true
}

// skipValue skips the value of one field, and charges the memory that decoding it takes.
func (w *walker) skipValue(f *field) bool {
	if f.kind == fixed {
		return w.skip(int64(f.size))
	}
	if f.kind == structure {
		if w.version >= f.nullFrom && len(w.b) > 0 { // a nullable structure begins with a byte that is -1 for null
			null := w.b[0] == 0xff
			w.b = w.b[1:]
			if null {
				return true
			}
		}
		return w.skipFields(f.elem) && w.skipTags(f.elem)
	}

	n, ok := w.length(f)
	switch {
	case !ok:
		return false
	case n == 0:
		return true
	case f.kind == blob:
		return w.skip(n)
	case f.kind == text:
		if n > math.MaxInt16 {
			return w.fail("string of %d bytes", n)
		}
		return w.charge(2*n) && w.skip(n) // kmsg copies a string, and the allocator rounds its size up
	}
	return w.skipElements(f, n)
}

// skipElements skips the n elements of an array.
func (w *walker) skipElements(f *field, n int64) bool {
	if n > int64(len(w.b)) { // an element has a byte at least
		return w.fail("array of %d elements", n)
	}
	if !w.charge(n*f.cost + 16) {
		return false
	}
	if f.elem == nil { // an array of numbers
		return w.skip(n * int64(f.size))
	}

	ofStructures := f.kind == array // strings have no tagged fields
	for range n {
		if !w.skipFields(f.elem) {
			return false
		}
		if ofStructures && !w.skipTags(f.elem) {
			return false
		}
	}
	return true
}

// skipTags skips the tagged fields at the end of a structure with the given fields.
func (w *walker) skipTags(fields []field) bool {
	if !w.flexible {
		return true
	}
	if len(w.b) > 0 && w.b[0] == 0 { // nearly always
		w.b = w.b[1:]
		return true
	}

	n, ok := w.uvarint()
	if !ok {
		return false
	}
	if n > int64(len(w.b)/2) { // a tagged field has two bytes at least
		return w.fail("%d tagged fields", n)
	}

	for range n {
		tag, _ := w.uvarint() // a failure consumes nothing, so the next call fails too
		size, ok := w.uvarint()
		if !ok {
			return false
		}
		if size > int64(len(w.b)) {
			return w.fail("tagged field of %d bytes", size)
		}
		if !w.skipTagValue(fields, tag, size) {
			return false
		}
	}
	return true
}

// skipTagValue skips the size bytes of one tagged field. If fields has the tag, its value must fill them exactly.
func (w *walker) skipTagValue(fields []field, tag, size int64) bool {
	for i := range fields {
		f := &fields[i]
		if f.tag != tag {
			continue
		}
		rest := w.b[size:]
		w.b = w.b[:size]
		if !w.skipValue(f) {
			return w.failIn(f.name)
		}
		if len(w.b) > 0 {
			return w.fail("tagged field %d is longer than its value", tag)
		}
		w.b = rest
		return true
	}
	return w.charge(unknownTagCost) && w.skip(size)
}

// length reads the length of a string, a byte array or an array. It returns 0 for a permitted null.
func (w *walker) length(f *field) (n int64, ok bool) {
	switch {
	case w.flexible:
		n, ok = w.uvarint()
		n-- // a compact length is stored plus one, so that 0 is null
	case f.kind == text && len(w.b) >= 2:
		n, ok = int64(int16(binary.BigEndian.Uint16(w.b))), true
		w.b = w.b[2:]
	case f.kind != text && len(w.b) >= 4:
		n, ok = int64(int32(binary.BigEndian.Uint32(w.b))), true
		w.b = w.b[4:]
	}
	if !ok {
		return 0, w.fail("length ends after %d bytes", int64(len(w.b)))
	}
	if n < -1 || (n == -1 && w.version < f.nullFrom) {
		return 0, w.fail("length of %d", n)
	}
	return max(n, 0), true
}

// uvarint takes an unsigned number of up to 32 bits.
func (w *walker) uvarint() (int64, bool) {
	if len(w.b) > 0 && w.b[0] < 0x80 {
		n := int64(w.b[0])
		w.b = w.b[1:]
		return n, true
	}
	u, n := binary.Uvarint(w.b)
	if n == 0 {
		return 0, w.fail("number ends after %d bytes", int64(len(w.b)))
	}
	if n < 0 || n > 5 || u > math.MaxUint32 {
		return 0, w.fail("number of more than %d bits", 32)
	}
	w.b = w.b[n:]
	return int64(u), true
}

func (w *walker) skip(n int64) bool {
	if n > int64(len(w.b)) {
		return w.fail("%d bytes", n)
	}
	w.b = w.b[n:]
	return true
}

// charge takes n bytes of the budget.
func (w *walker) charge(n int64) bool {
	w.budgetLeft -= n
	return w.budgetLeft >= 0 || w.fail("decodes to more than allowed, by %d bytes", -w.budgetLeft)
}
