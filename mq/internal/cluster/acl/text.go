package acl

import (
	"bytes"
	"iter"
	"slices"
)

// The parts of what Encode writes. JSON escapes the quotes within a string, so boundary occurs only between entries.
const (
	header   = `{"version":1,"acls":[`
	trailer  = `]}`
	boundary = `,{"principal":`
)

// text is a list together with its value in Kafka's format. It encodes and decodes only the entries that change, and
// merely copies or compares the others.
type text struct {
	List
	value []byte // as Encode writes it
}

// body returns the entries of a value, with commas between them.
func body(value []byte) []byte { return value[len(header) : len(value)-len(trailer)] }

// encodedEntries yields the entries of the value, in its order.
func (t text) encodedEntries() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if t.value == nil {
			return
		}
		for rest := body(t.value); ; {
			i := bytes.Index(rest, []byte(boundary))
			if i < 0 {
				yield(rest)
				return
			}
			if !yield(rest[:i]) {
				return
			}
			rest = rest[i+1:]
		}
	}
}

// edited returns the text after some edits. The entries that stay keep their order, and new ones follow them.
func (t text) edited(edits []edit) text {
	if len(edits) == 0 {
		return t
	}
	next := t.List.edited(edits)
	removed, placed := map[string]bool{}, map[Entry]bool{}
	var added []Entry
	for _, e := range edits {
		if !e.add {
			removed[string(encodeEntry(e.Entry))] = true
		}
	}

	for _, e := range edits {
		unplaced := next.has(e.Entry) && !placed[e.Entry]
		if unplaced && (!t.has(e.Entry) || removed[string(encodeEntry(e.Entry))]) {
			added = append(added, e.Entry)
			placed[e.Entry] = true
		}
	}
	if next.empty() {
		return text{}
	}

	tail := Encode(added)
	value := append(make([]byte, 0, len(t.value)+len(tail)), header...)
	for entry := range t.encodedEntries() {
		if !removed[string(entry)] {
			value = append(append(value, entry...), ',')
		}
	}
	if tail == nil {
		return text{next, append(value[:len(value)-1], trailer...)}
	}
	return text{next, append(value, tail[len(header):]...)}
}

// read returns the text of another value, which it may keep. With an error the list denies everything.
func (t text) read(value []byte) (text, error) {
	if bytes.Equal(value, t.value) {
		return t, nil
	}
	removed, added, ok := t.difference(value)
	var err error
	if !ok {
		added, err = Decode(value)
		t, value = text{}, Encode(added)
	}
	for _, e := range removed {
		t.unindex(e)
	}
	for _, e := range added {
		t.index(e)
	}
	return text{t.List, value}, err
}

// difference returns the entries to remove from t, and those to append, in order to get value. It returns false unless
// value is exactly as Encode writes it.
func (t text) difference(value []byte) (removed, added []Entry, ok bool) {
	if !bytes.HasPrefix(value, []byte(header)) || !bytes.HasSuffix(value, []byte("}"+trailer)) {
		return nil, nil, false
	}
	rest := body(value)
	var gone [][]byte
	for entry := range t.encodedEntries() {
		if after, kept := bytes.CutPrefix(rest, entry); kept && (len(after) == 0 || after[0] == ',') {
			rest = bytes.TrimPrefix(after, []byte(","))
		} else {
			gone = append(gone, entry)
		}
	}
	if added, ok = decodeEntries(rest); ok {
		removed, ok = decodeEntries(bytes.Join(gone, []byte(",")))
	}
	if !ok {
		return nil, nil, false
	}
	return removed, added, true
}

func encodeEntry(e Entry) []byte { return body(Encode([]Entry{e})) }

// decodeEntries parses a part of a body. It returns false unless the part consists of whole entries, exactly as Encode
// writes them.
func decodeEntries(part []byte) ([]Entry, bool) {
	if len(part) == 0 {
		return nil, true
	}
	value := slices.Concat([]byte(header), part, []byte(trailer))
	entries, err := Decode(value)
	return entries, err == nil && bytes.Equal(Encode(entries), value)
}
