package apache

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/adler32"
	"io"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// This file decodes Apache ZooKeeper's snapshots, with a reader that log.go uses too. The package documentation draws
// the formats.

const (
	snapshotMagic = 0x5a4b534e // ZKSN
	logMagic      = 0x5a4b4c47 // ZKLG
	fileVersion   = 2
	endOfRecord   = 'B'

	// fieldBytesMax bounds a string, data or a transaction. Nothing in a file can be
	// longer than what a server took from a client, with jute.maxbuffer at its widest.
	fieldBytesMax = 1 << 30
	growStep      = 1 << 20 // how much of a field is allocated before any of it is read
)

// ErrCorrupt is wrapped by the errors for an undecodable file.
var ErrCorrupt = errors.New("corrupt file")

// reader decodes values from a file and computes their checksum. After the first error it returns zeros.
type reader struct {
	r       *bufio.Reader
	sum     hash.Hash32
	at      int64 // the offset in the file
	err     error
	scratch [8]byte
}

func newReader(r io.Reader) *reader {
	return &reader{r: bufio.NewReaderSize(r, 256<<10), sum: adler32.New()}
}

func (r *reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: at byte %d: %s", ErrCorrupt, r.at, fmt.Sprintf(format, args...))
	}
}

// failAt is fail for a fault that begins at an earlier offset.
func (r *reader) failAt(offset int64, format string, args ...any) {
	r.at = offset
	r.fail(format, args...)
}

func (r *reader) read(b []byte) bool {
	if r.err != nil {
		return false
	}
	n, err := io.ReadFull(r.r, b)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		r.failAt(r.at+int64(n), "it ends too early")
		return false
	}
	if err != nil {
		r.err = err
		return false
	}
	r.sum.Write(b)
	r.at += int64(n)
	return true
}

func (r *reader) int32() int32 {
	if !r.read(r.scratch[:4]) {
		return 0
	}
	return int32(binary.BigEndian.Uint32(r.scratch[:]))
}

func (r *reader) int8() byte {
	if !r.read(r.scratch[:1]) {
		return 0
	}
	return r.scratch[0]
}

func (r *reader) int64() int64 {
	if !r.read(r.scratch[:8]) {
		return 0
	}
	return int64(binary.BigEndian.Uint64(r.scratch[:]))
}

// buffer reads a byte array, or nil for null. It allocates as bytes arrive, and does not trust the declared length.
func (r *reader) buffer() []byte {
	n := r.int32()
	if n < 0 || r.err != nil {
		return nil
	}
	if n > fieldBytesMax {
		r.fail("a length of %d", n)
		return nil
	}

	b := make([]byte, 0, min(int(n), growStep))
	for len(b) < int(n) {
		from := len(b)
		b = append(b, make([]byte, min(int(n)-from, max(from, growStep)))...)
		if !r.read(b[from:]) {
			return nil
		}
	}
	return b
}

func (r *reader) string() string { return string(r.buffer()) }

// count takes the length of a list, which may be null.
func (r *reader) count() int32 { return max(0, r.int32()) }

func (r *reader) header(magic int32) {
	if got := r.int32(); r.err == nil && got != magic {
		r.failAt(0, "it begins with %08x, not %08x", uint32(got), uint32(magic))
	}
	if got := r.int32(); r.err == nil && got != fileVersion {
		r.fail("version %d, want %d", got, fileVersion)
	}
	r.int64() // dbid
}

// ReadSnapshot reads a snapshot whose name bears zxid. Memory is bounded by the
// bytes read.
func ReadSnapshot(in io.Reader, zxid int64) (*Image, error) {
	r := newReader(in)
	r.header(snapshotMagic)
	im := newImage(zxid)

	for range r.count() {
		if r.err != nil {
			break
		}
		id := r.int64()
		im.Sessions[id] = r.int32() // its timeout
	}

	lists := r.readACLs()
	for r.err == nil {
		path := r.string()
		if path == "/" || r.err != nil { // "/" ends the znodes; the root is written as ""
			break
		}
		r.node(im, path, lists)
	}

	at := r.at
	sum := r.sum.Sum32()
	if got := r.int64(); r.err == nil && got != int64(sum) {
		r.failAt(at, "checksum %x, its contents have %x", got, sum)
	}
	if r.err == nil && im.Nodes["/"] == nil {
		r.fail("no root")
	}
	return im, r.err
}

// readACLs reads a snapshot's table of ACLs, to which znodes refer by index. The open ACL has a fixed index, openList.
func (r *reader) readACLs() map[int64][]jute.ACL {
	lists := map[int64][]jute.ACL{openList: jute.OpenACL()}
	for range r.count() {
		index := r.int64()
		var acl []jute.ACL
		for range r.count() {
			acl = append(acl, jute.ACL{Perms: r.int32(), ID: jute.ID{Scheme: r.string(), ID: r.string()}})
			if r.err != nil {
				return lists
			}
		}
		if r.err != nil {
			return lists
		}
		lists[index] = acl
	}
	return lists
}

// node reads the fields that follow the path of a znode, and adds the znode to im. Parents precede their children.
func (r *reader) node(im *Image, path string, lists map[int64][]jute.ACL) {
	n := &Node{Data: r.buffer()}
	aclIndex := r.int64()
	n.Czxid = r.int64()
	n.Mzxid = r.int64()
	n.Ctime = r.int64()
	n.Mtime = r.int64()
	n.Version = r.int32()
	n.Cversion = r.int32()
	n.Aversion = r.int32()
	n.Owner = r.int64()
	n.Pzxid = r.int64()
	if r.err != nil {
		return
	}

	n.ACL = lists[aclIndex]
	if path == "" {
		path = "/"
	} else if path[0] != '/' || im.Nodes[parent(path)] == nil {
		r.fail("znode %.200q has no parent", path)
		return
	}
	im.add(path, n)
}
