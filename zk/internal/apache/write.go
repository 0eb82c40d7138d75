package apache

import (
	"bufio"
	"hash"
	"hash/adler32"
	"hash/crc32"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

const (
	dbID          = -1 // Apache's servers write this value, and ignore it when reading
	openList      = -1 // the index of the ACL world:anyone with all permissions
	digestVersion = 2

	// undigestedPrefix is what the digest leaves out: quotas' znodes change without a transaction.
	undigestedPrefix = "/zookeeper/"
)

// Owner encodes a znode of kind k as an ephemeral owner. value is the session of an ephemeral, or the time to live in
// ms. Owner is the inverse of Node.Kind.
func (k Kind) Owner(value int64) int64 {
	switch k {
	case Ephemeral:
		return value
	case Container:
		return ownerContainer
	case TTL:
		return -1<<56 | value // a top byte of 0xff marks a time to live
	}
	return 0
}

// WriteSnapshot writes a snapshot in the format of release 3.9, which releases since 3.4 can read. The file's name must
// contain zxid. znodes must yield parents first, and is iterated twice, with the same result. No Node is retained. An
// empty ACL means world:anyone with all permissions.
//
// After the part that ReadSnapshot reads come
//
//	the state's digest: zxid i64 | version i32 = 2 | sum i64 of a CRC-32 for each znode
//	the last zxid i64
//
// Each of the two is followed by the Adler-32 of all earlier bytes, as an i64, and by the string "/".
func WriteSnapshot(to io.Writer, zxid int64, sessions map[int64]int32, znodes iter.Seq2[string, *Node]) error {
	w := &writer{sum: adler32.New()}
	w.out = bufio.NewWriterSize(io.MultiWriter(to, w.sum), 256<<10)
	w.buf = jute.AppendInt32(w.buf, snapshotMagic)
	w.buf = jute.AppendInt32(w.buf, fileVersion)
	w.buf = jute.AppendInt64(w.buf, dbID)

	w.buf = jute.AppendInt32(w.buf, int32(len(sessions)))
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		w.buf = jute.AppendInt64(w.buf, id)
		w.buf = jute.AppendInt32(w.buf, sessions[id])
	}

	aclIndexes := w.appendACLs(znodes)
	if err := w.writeBuf(); err != nil {
		return err
	}

	var digest int64
	for path, n := range znodes {
		digest += w.node(path, n, aclIndexes)
		if err := w.writeBuf(); err != nil {
			return err
		}
	}
	w.buf = jute.AppendString(w.buf, "/")
	if err := w.writeChecksum(); err != nil {
		return err
	}

	w.buf = jute.AppendInt64(w.buf, zxid)
	w.buf = jute.AppendInt32(w.buf, digestVersion)
	w.buf = jute.AppendInt64(w.buf, digest)
	if err := w.writeChecksum(); err != nil {
		return err
	}
	w.buf = jute.AppendInt64(w.buf, zxid)
	return w.writeChecksum()
}

// writer computes the checksum of the bytes that it writes.
type writer struct {
	out     *bufio.Writer // to the file and to sum
	sum     hash.Hash32
	buf     []byte // not yet written
	scratch []byte
}

func (w *writer) writeBuf() error {
	_, err := w.out.Write(w.buf)
	w.buf = w.buf[:0]
	return err
}

// writeChecksum writes the checksum of all so far.
func (w *writer) writeChecksum() error {
	if err := w.writeBuf(); err != nil {
		return err
	}
	if err := w.out.Flush(); err != nil {
		return err
	}
	w.buf = jute.AppendInt64(w.buf, int64(w.sum.Sum32()))
	w.buf = jute.AppendString(w.buf, "/")
	if err := w.writeBuf(); err != nil {
		return err
	}
	return w.out.Flush()
}

// appendACLs appends the access control lists, and returns their indexes by their bytes.
func (w *writer) appendACLs(znodes iter.Seq2[string, *Node]) map[string]int64 {
	aclIndexes := map[string]int64{string(jute.AppendACLs(nil, nil)): openList, string(jute.AppendACLs(nil, jute.OpenACL())): openList}
	var found []string
	for _, n := range znodes {
		w.scratch = jute.AppendACLs(w.scratch[:0], n.ACL)
		if _, ok := aclIndexes[string(w.scratch)]; !ok {
			encoded := string(w.scratch)
			found = append(found, encoded)
			aclIndexes[encoded] = int64(len(found)) // counted from 1
		}
	}
	w.buf = jute.AppendInt32(w.buf, int32(len(found)))
	for i, list := range found {
		w.buf = append(jute.AppendInt64(w.buf, int64(i+1)), list...)
	}
	return aclIndexes
}

// node appends a znode, and returns what it adds to the digest.
func (w *writer) node(path string, n *Node, aclIndexes map[string]int64) int64 {
	if path == "/" {
		path = "" // the name of the root, since "/" ends the list of znodes
	}
	w.scratch = jute.AppendACLs(w.scratch[:0], n.ACL)
	w.buf = jute.AppendBuffer(jute.AppendString(w.buf, path), n.Data)
	w.buf = jute.AppendInt64(w.buf, aclIndexes[string(w.scratch)])
	w.buf = appendInts(w.buf, n.Czxid, n.Mzxid, n.Ctime, n.Mtime)
	w.buf = n.appendVersions(w.buf)
	w.buf = appendInts(w.buf, n.Owner, n.Pzxid)
	if strings.HasPrefix(path, undigestedPrefix) {
		return 0
	}

	// Apache's digest takes the fields in another order than its snapshot does.
	sum := crc32.ChecksumIEEE(append(w.scratch[:0], path...))
	sum = crc32.Update(sum, crc32.IEEETable, n.Data)
	w.scratch = appendInts(w.scratch[:0], n.Czxid, n.Mzxid, n.Pzxid, n.Ctime, n.Mtime)
	w.scratch = appendInts(n.appendVersions(w.scratch), n.Owner)
	return int64(crc32.Update(sum, crc32.IEEETable, w.scratch))
}

func (n *Node) appendVersions(dst []byte) []byte {
	return jute.AppendInt32(jute.AppendInt32(jute.AppendInt32(dst, n.Version), n.Cversion), n.Aversion)
}

func appendInts(dst []byte, ints ...int64) []byte {
	for _, i := range ints {
		dst = jute.AppendInt64(dst, i)
	}
	return dst
}
