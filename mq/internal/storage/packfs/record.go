package packfs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

// kind is what a change does. Journals store these numbers.
type kind byte

const (
	beginDir kind = 1 // the directory is there, and empty
	dropDir  kind = 2 // it has left the journal
	mkdir    kind = 3
	create   kind = 4
	write    kind = 5 // data at offset
	truncate kind = 6 // offset is the new size
	rename   kind = 7 // data is the new name
	remove   kind = 8
)

// fileBytesMax bounds a packed file, far above the size at which its directory is unpacked.
const fileBytesMax = 16 << 20

// change is one operation on a packed directory. name is relative to the directory, with slashes.
type change struct {
	kind   kind
	name   string
	offset int64
	data   []byte
	dataAt int // where parseRecord has found data in the record
}

func appendText[T string | []byte](b []byte, text T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

// appendRecord encodes a record of the journal: a directory's name, and changes that apply to it atomically.
func appendRecord(b []byte, dir string, changes ...change) []byte {
	b = appendText(b, dir)
	for _, c := range changes {
		b = appendText(append(b, byte(c.kind)), c.name)
		b = appendText(binary.AppendUvarint(b, uint64(c.offset)), c.data)
	}
	return b
}

var errMalformed = errors.New("a malformed record")

func readText(r *binread.Reader) []byte { return r.Bytes(r.UpTo(fileBytesMax)) }

// parseRecord appends a record's changes to changes. Their data is part of b.
func parseRecord(b []byte, changes []change) (dir string, _ []change, err error) {
	r := binread.New(b, errMalformed)
	validPaths := true
	dir = string(readText(&r))
	for r.Len() > 0 {
		c := change{kind: kind(r.Uint8())}
		if c.kind < beginDir || c.kind > remove {
			return "", nil, fmt.Errorf("a change of kind %d, which this version does not know", c.kind)
		}
		c.name = string(readText(&r))
		c.offset = r.UpTo(fileBytesMax)
		c.data = readText(&r)
		c.dataAt = len(b) - r.Len() - len(c.data)
		hasName := c.kind > dropDir // beginDir and dropDir concern the whole directory
		badName := hasName && !fs.ValidPath(c.name)
		badTarget := c.kind == rename && !fs.ValidPath(string(c.data))
		validPaths = validPaths && !badName && !badTarget
		changes = append(changes, c)
	}

	validDir := fs.ValidPath(dir) && strings.Count(dir, "/") == 1 // packed directories lie two levels below the root
	if r.Err() != nil || !validPaths || !validDir {
		return "", nil, errMalformed
	}
	return dir, changes, nil
}
