package packfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"strings"
)

// kind is what a change does. Journals store these numbers.
type kind byte

const (
	begin    kind = 1 // the directory is there, and empty
	drop     kind = 2 // it has left the journal
	mkdir    kind = 3
	create   kind = 4
	write    kind = 5 // data at offset
	truncate kind = 6 // to offset
	rename   kind = 7 // to data
	remove   kind = 8
)

// fileBytesMax bounds a packed file, far above the size at which its directory is unpacked.
const fileBytesMax = 16 << 20

// change is one step of a directory. name is relative to it, with slashes.
type change struct {
	kind   kind
	name   string
	offset int64
	data   []byte
}

func appendText[T string | []byte](b []byte, text T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

func appendRecord(b []byte, dir string, changes ...change) []byte {
	b = appendText(b, dir)
	for _, c := range changes {
		b = appendText(append(b, byte(c.kind)), c.name)
		b = appendText(binary.AppendUvarint(b, uint64(c.offset)), c.data)
	}
	return b
}

// fields is a sticky reader of a record.
type fields struct {
	rest []byte
	bad  bool
}

func (f *fields) number() int {
	v, n := binary.Uvarint(f.rest)
	if n <= 0 || v > fileBytesMax {
		f.rest, f.bad = nil, true
		return 0
	}
	f.rest = f.rest[n:]
	return int(v)
}

func (f *fields) text() (text []byte) {
	n := f.number()
	if n > len(f.rest) {
		f.rest, f.bad = nil, true
		return nil
	}
	text, f.rest = f.rest[:n], f.rest[n:]
	return text
}

// parseRecord appends a record's changes to changes. Their data is part of b.
func parseRecord(b []byte, changes []change) (dir string, _ []change, err error) {
	f := fields{rest: b}
	dir = string(f.text())
	for len(f.rest) > 0 {
		c := change{kind: kind(f.rest[0])}
		if c.kind < begin || c.kind > remove {
			return "", nil, fmt.Errorf("a change of kind %d, which this version does not know", c.kind)
		}
		f.rest = f.rest[1:]
		c.name, c.offset, c.data = string(f.text()), int64(f.number()), f.text()
		badName := c.kind > drop && !fs.ValidPath(c.name)
		badTarget := c.kind == rename && !fs.ValidPath(string(c.data))
		f.bad = f.bad || badName || badTarget
		changes = append(changes, c)
	}
	if f.bad || !fs.ValidPath(dir) || strings.Count(dir, "/") != 1 {
		return "", nil, errors.New("a malformed record")
	}
	return dir, changes, nil
}
