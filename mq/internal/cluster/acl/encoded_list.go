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

// encodedList is a resource's ACLs together with the JSON of their znode. A list may have thousands of entries, and
// parsing them all for each change would be slow. So it encodes and decodes only the entries that change, and copies or
// compares the bytes of the others.
type encodedList struct {
	List
	value []byte // as Encode writes it
}

// body returns the entries of a value, with commas between them.
func body(value []byte) []byte { return value[len(header) : len(value)-len(trailer)] }

// encodedEntries yields the entries of the value, in its order.
func (l encodedList) encodedEntries() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if l.value == nil {
			return
		}
		for rest := body(l.value); ; {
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

// edited returns the list after some edits. The entries that stay keep their order, and new ones follow them.
func (l encodedList) edited(edits []edit) encodedList {
	if len(edits) == 0 {
		return l
	}
	next := l.List.edited(edits)
	if next.empty() {
		return encodedList{}
	}

	removed := map[string]bool{} // by the entry's JSON
	for _, e := range edits {
		if !e.add {
			removed[string(encodeEntry(e.Entry))] = true
		}
	}

	var added []Entry
	isAdded := map[Entry]bool{}
	for _, e := range edits {
		if !next.has(e.Entry) || isAdded[e.Entry] {
			continue
		}
		// An entry that was removed and added again loses its place, and counts as new.
		if !l.has(e.Entry) || removed[string(encodeEntry(e.Entry))] {
			added = append(added, e.Entry)
			isAdded[e.Entry] = true
		}
	}
	return encodedList{next, l.splicedValue(removed, added)}
}

// splicedValue returns a copy of l.value without the entries whose JSON is in removed, and with added at its end.
func (l encodedList) splicedValue(removed map[string]bool, added []Entry) []byte {
	tail := Encode(added)
	value := append(make([]byte, 0, len(l.value)+len(tail)), header...)
	for entry := range l.encodedEntries() {
		if !removed[string(entry)] {
			value = append(append(value, entry...), ',')
		}
	}
	if len(added) > 0 {
		value = append(value, body(tail)...)
	}
	return append(bytes.TrimSuffix(value, []byte(",")), trailer...)
}

// read returns the list for a new value of the znode, and may keep that slice. With an error the list denies
// everything.
func (l encodedList) read(value []byte) (encodedList, error) {
	if bytes.Equal(value, l.value) {
		return l, nil
	}
	removed, added, ok := l.difference(value)
	if !ok {
		return decodeList(value)
	}
	for _, e := range removed {
		l.removeOne(e)
	}
	for _, e := range added {
		l.insert(e)
	}
	return encodedList{l.List, value}, nil
}

// decodeList decodes all of a value that is not as Encode writes it, and encodes its entries anew.
func decodeList(value []byte) (encodedList, error) {
	entries, err := Decode(value)
	l := encodedList{value: Encode(entries)}
	for _, e := range entries {
		l.insert(e)
	}
	return l, err
}

// difference returns the entries to remove from l, and those to append, in order to get value. It returns false unless
// value is exactly as Encode writes it.
func (l encodedList) difference(value []byte) (removed, added []Entry, ok bool) {
	if !bytes.HasPrefix(value, []byte(header)) || !bytes.HasSuffix(value, []byte("}"+trailer)) {
		return nil, nil, false
	}

	// Match the old entries, in order, against the front of the new value. Whatever is left over has been appended.
	rest := body(value)
	var gone [][]byte
	for entry := range l.encodedEntries() {
		if after, kept := bytes.CutPrefix(rest, entry); kept && (len(after) == 0 || after[0] == ',') {
			rest = bytes.TrimPrefix(after, []byte(","))
		} else {
			gone = append(gone, entry)
		}
	}
	added, ok = decodeEntries(rest)
	if !ok {
		return nil, nil, false
	}
	removed, ok = decodeEntries(bytes.Join(gone, []byte(",")))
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
