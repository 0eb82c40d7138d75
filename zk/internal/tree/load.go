package tree

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// The Loader decodes a header, and then chunks of records; snapshot.go has the format. Sessions and properties become
// hidden entries of the tree. A session's entry keeps its timeout in the field owner, and its server in aversion.
//
// A property is a named value that the servers replicate for their own use. Hidden entries have paths that no client
// can name.

// ErrCorrupt is wrapped by the errors for an undecodable snapshot.
var ErrCorrupt = errors.New("corrupt snapshot")

// Loader builds a Tree from a stream of snapshot bytes. It allocates in proportion to the bytes received, never to the
// lengths that they declare. It is not safe for concurrent use.
type Loader struct {
	t       *Tree
	buf     []byte // received and not yet decoded
	offset  int64  // of buf in the snapshot
	started bool   // the header has been decoded
	ended   bool   // the end record has been decoded
	err     error
	digest  uint64 // as the header announces it
	chunks  uint32
	path    []byte // of the last znode
	acl     *ACL   // the last list that was spelled out
	aclBuf  []jute.ACL

	sessions, properties, znodes uint64
}

// NewLoader returns a Loader of a tree with this configuration.
func NewLoader(cfg Config) *Loader {
	t := newEmpty(cfg)
	t.frozenZxid = -1 // nobody sees the tree before it is complete, so nothing needs copying
	return &Loader{t: t}
}

// Write takes more of the snapshot, in pieces of any size. Its error, which every later call returns again, wraps
// ErrCorrupt. p is not kept.
func (l *Loader) Write(p []byte) (int, error) {
	if l.err != nil {
		return 0, l.err
	}
	l.buf = append(l.buf, p...)
	used := 0
	for l.err == nil {
		n := l.step(l.buf[used:])
		if n == 0 {
			break
		}
		used += n
	}

	l.buf = l.buf[:copy(l.buf, l.buf[used:])]
	l.offset += int64(used)
	if l.err != nil {
		return 0, l.err
	}
	return len(p), nil
}

// Finish returns the tree, its state published, once the snapshot is complete. The Loader must not be used any more.
func (l *Loader) Finish() (*Tree, error) {
	t := l.t
	switch {
	case l.err != nil:
		return nil, l.err
	case !l.ended:
		l.fail("it ends too early")
	case len(l.buf) > 0:
		l.fail("bytes after its end")
	case t.digest != l.digest:
		l.fail(fmt.Sprintf("digest %016x, its contents have %016x", l.digest, t.digest))
	}

	for _, p := range []string{rootPath, zkPath, quotaPath, configPath} {
		if _, v := t.lookup(p); v == nil && l.err == nil {
			l.fail("no znode " + p)
		}
	}
	if l.err != nil {
		return nil, l.err
	}
	t.frozenZxid = t.zxid
	t.storePublished()
	return t, nil
}

// ForgetConfig clears the stored configuration, for a tree that moves to a different ensemble. Call it only on a
// freshly loaded tree.
func (t *Tree) ForgetConfig() {
	e, _ := t.lookup(configPath)
	v := t.writable(e)
	t.stats.DataBytes -= int64(len(v.data))
	v.data = nil
	v.dataSum = hashData(nil)
	t.updateDigest(e, v)
	t.setProperty(&Txn{Name: ConfigProperty}) // no value: deletes the property
}

// GiveProperty sets a property outside any transaction. Call it only on a freshly loaded or built tree; ForgetConfig
// may precede it.
func (t *Tree) GiveProperty(name string, value []byte) { t.setProperty(&Txn{Name: name, Value: value}) }

func (l *Loader) fail(reason string) {
	if l.err == nil {
		l.err = fmt.Errorf("%w: at byte %d: %s", ErrCorrupt, l.offset, reason)
	}
}

// step decodes the header or chunk at the front of b. It returns the bytes consumed, or 0 if b is too short.
func (l *Loader) step(b []byte) int {
	if !l.started {
		if len(b) < headerSize {
			return 0
		}
		l.header(b[:headerSize])
		return headerSize
	}

	if len(b) < chunkHeader {
		return 0
	}
	size := int64(binary.BigEndian.Uint32(b))
	if l.ended || size > chunkBytesMax {
		l.fail(fmt.Sprintf("a chunk of %d bytes", size))
		return 0
	}
	if int64(len(b)) < chunkHeader+size {
		return 0
	}
	payload := b[chunkHeader : chunkHeader+size]
	if binary.BigEndian.Uint32(b[4:]) != chunkChecksum(l.chunks, payload) {
		l.fail("checksum of a chunk")
		return 0
	}

	l.chunks++
	d := decoder{buf: payload}
	for len(d.buf) > 0 && d.err == nil {
		l.record(&d)
	}
	if d.err != nil {
		l.fail(fmt.Sprintf("record in the chunk of %d bytes, %d before its end: %v", size, d.bytesLeft, d.err))
	}
	return chunkHeader + int(size)
}

func (l *Loader) header(b []byte) {
	l.started = true
	n := len(snapshotMagic) // the magic's last byte is the format's number
	zxid := int64(binary.BigEndian.Uint64(b[n:]))
	checksumOK := binary.BigEndian.Uint32(b[headerSize-4:]) == crc32.Checksum(b[:headerSize-4], castagnoli)
	switch {
	case string(b[:n-1]) != snapshotMagic[:n-1]:
		l.fail("not a snapshot")
	case b[n-1] != snapshotMagic[n-1]:
		l.fail(fmt.Sprintf("format %d, this server knows %d", b[n-1], snapshotMagic[n-1]))
		if checksumOK {
			l.err = fmt.Errorf("%w: %w", l.err, errors.ErrUnsupported) // another release wrote it
		}
	case !checksumOK:
		l.fail("checksum of the header")
	case zxid < 0:
		l.fail("negative zxid")
	default:
		l.t.zxid = zxid
		l.t.applied = zxid
		l.digest = binary.BigEndian.Uint64(b[n+8:])
	}
}

func (l *Loader) record(d *decoder) {
	typ := d.byte()
	switch {
	case l.ended:
		d.fail("record after the end")
	case typ == recordSession:
		l.session(d)
	case typ == recordProperty:
		l.property(d)
	case typ == recordZnode:
		l.znode(d)
	case typ == recordEnd:
		if d.uvarint() != l.sessions || d.uvarint() != l.properties || d.uvarint() != l.znodes {
			d.fail("not as many records as announced")
		}
		l.ended = true
	default:
		d.fail("unknown record")
	}
}

func (l *Loader) session(d *decoder) {
	l.sessions++
	e := l.t.newEntry(sessionsRoot + string(d.bytes(8)))
	v := &version{kind: kindSession, owner: d.varint(), aversion: int32(d.byte()), czxid: d.varint(), ctime: d.varint()}
	timeoutOverflows := v.sessionTimeout() != int64(int32(v.sessionTimeout()))
	if d.err == nil && (timeoutOverflows || sessionID(e.path) == 0) {
		d.fail("impossible session")
	}
	l.insertDecoded(d, e, v)
}

func (l *Loader) property(d *decoder) {
	l.properties++
	e := l.t.newEntry(propertiesRoot + d.text())
	v := &version{kind: kindProperty, data: bytes.Clone(d.blob()), mzxid: d.varint()}
	if d.err == nil && (len(e.path) == len(propertiesRoot) || v.data == nil) {
		d.fail("impossible property")
	}
	l.insertDecoded(d, e, v)
}

// insertDecoded inserts a decoded entry into the tree. A duplicate is an error.
func (l *Loader) insertDecoded(d *decoder, e *entry, v *version) {
	switch {
	case d.err != nil:
		return
	case l.t.table.find(e.path) != nil:
		d.fail("entry twice")
	default:
		l.t.insert(e, v)
	}
}

func (l *Loader) znode(d *decoder) {
	l.znodes++
	// A path is stored as the length of the prefix that it shares with the previous path, and the rest.
	shared := d.uvarint()
	rest := d.bytes(d.uvarint())
	if d.err == nil && (shared > uint64(len(l.path)) || int(shared)+len(rest) > pathBytesMax) {
		d.fail("impossible path")
	}
	if d.err != nil {
		return
	}
	l.path = append(l.path[:shared], rest...)

	v := &version{}
	v.data = bytes.Clone(d.blob())
	v.acl = l.znodeACL(d)
	v.kind = nodeKind(d.byte())
	for _, n := range []*int64{&v.czxid, &v.mzxid, &v.pzxid, &v.ctime, &v.mtime} {
		*n = d.varint()
	}
	v.version = d.int32()
	v.childrenCreated = d.int32()
	v.aversion = d.int32()
	v.owner = d.varint()
	if d.err != nil {
		return
	}

	e := l.t.newEntry(string(l.path))
	if reason := l.invalidReason(e.path, v); reason != "" {
		d.fail(reason)
		return
	}
	l.insertDecoded(d, e, v)
}

// invalidReason returns the reason why a znode cannot be inserted at path, or "".
func (l *Loader) invalidReason(path string, v *version) string {
	if !ValidPath(path) {
		return "impossible path"
	}
	strayOwner := (v.kind == kindPersistent || v.kind == kindContainer) && v.owner != 0
	badTTL := v.kind == kindTTL && (v.ttl() <= 0 || v.ttl() > ttlMax)
	switch {
	case v.kind > kindTTL, strayOwner, badTTL:
		return "impossible kind or owner"
	case v.kind == kindEphemeral && l.t.session(v.owner) == nil:
		return "ephemeral without its session"
	}

	if path == rootPath {
		return ""
	}
	switch _, parent := l.t.lookup(parentPath(path)); {
	case parent == nil:
		return "znode without its parent"
	case parent.kind == kindEphemeral:
		return "child of an ephemeral"
	}
	return ""
}

// znodeACL decodes a znode's ACL. One byte stands for the open ACL, or for the last list that was spelled out.
func (l *Loader) znodeACL(d *decoder) *ACL {
	if len(d.buf) > 0 && d.buf[0] == aclRepeated {
		d.byte()
		if l.acl == nil {
			d.fail("no access control list to repeat")
		}
		return l.acl
	}

	open := len(d.buf) > 0 && d.buf[0] == aclOpen
	l.aclBuf = d.acl(l.aclBuf[:0])
	switch {
	case open:
		return openACL
	case d.err != nil || len(l.aclBuf) == 0 || len(l.aclBuf) > aclEntriesMax:
		d.fail("no access control list")
		return nil
	}
	l.acl = l.t.internACL(l.aclBuf)
	return l.acl
}
