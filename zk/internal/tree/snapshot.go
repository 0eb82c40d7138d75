package tree

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"slices"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/internal/base/invariant"
)

// In memory an entry holds the versions of one path, and a snapshot reads each entry's version at its zxid. Sessions
// and properties are entries too, below roots of their own.

// The snapshot format. The bytes depend only on the state and on the requested chunk size.
//
//	header: "vivtree" | format u8 = 2 | zxid i64 | digest u64 | CRC-32C of all that u32
//	chunk:  length u32 | CRC-32C of the chunk's number u32 and its payload u32 | payload: whole records
//
// In records, numbers are (u)varints, strings have a length prefix, and data has the prefix length+1, or 0 for null:
//
//	'S' id i64 | timeout | owner u8 | czxid | ctime                          sessions, by id
//	'P' name | value | mzxid                                                 properties, by name
//	'N' bytes shared with the path before | the path's rest | data | acl     znodes, parents first, siblings by name
//	    | kind u8 | czxid | mzxid | pzxid | ctime | mtime | version | creates | aversion | owner
//	'E' sessions | properties | znodes                                       the end, their numbers
//
// acl is 0 for world:anyone with all permissions, 1 for the last list that was written, else the number of entries + 1,
// then entries. Integers are big endian.
const (
	snapshotMagic  = "vivtree\x02"
	headerSize     = len(snapshotMagic) + 20
	chunkHeader    = 8
	chunkBytesMax  = 1 << 30
	chunkBytesMin  = 4 << 10
	recordSession  = 'S'
	recordProperty = 'P'
	recordZnode    = 'N'
	recordEnd      = 'E'
	aclOpen        = 0
	aclRepeated    = 1
)

// ErrDamaged is what Snapshot.Err wraps.
var ErrDamaged = errors.New("tree is damaged in memory")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Snapshot is the state at one zxid, pinned while the tree moves on. Any goroutine may encode it, but only one at a
// time. It retains the versions that it needs until it is closed.
type Snapshot struct {
	t      *Tree
	zxid   int64
	digest uint64
	closed atomic.Bool

	walk          []walkFrame
	started       bool
	done          bool
	chunks        uint32
	encodedDigest uint64 // of what was encoded so far, with every hash recomputed
	lastPath      string // of the last znode
	lastACL       *ACL   // the last one written
	sessions      uint64
	properties    uint64
	znodes        uint64
}

// walkFrame is one level of the depth-first walk. The walk pauses between chunks, which an iteration over a B-tree
// cannot do. So the frame copies up to walkWindow entries at a time, and resumes after the last of them.
type walkFrame struct {
	set    *childSet
	window []*entry
	next   int // index in window
}

const walkWindow = 64

// Snapshot pins the state at Applied, published or not, in O(1). Only the writer may call it.
func (t *Tree) Snapshot() *Snapshot {
	s := &Snapshot{t: t, zxid: t.applied, digest: t.digest}
	t.dropClosedSnapshots()
	t.openSnapshots = append(t.openSnapshots, s)
	t.frozenZxid = t.applied // the versions up to here must no longer be changed in place
	return s
}

// Zxid returns the last transaction that the snapshot contains.
func (s *Snapshot) Zxid() int64 { return s.zxid }

// Err reports, once everything is encoded, whether the digest of the encoded state differs from the one that was
// maintained with each change. If so, memory was corrupted, by hardware or by a stray write, and no Loader accepts the
// bytes. The error wraps ErrDamaged.
func (s *Snapshot) Err() error {
	if s.done && s.encodedDigest != s.digest {
		return fmt.Errorf("%w: digest at %#x is %016x, its contents have %016x", ErrDamaged, s.zxid, s.digest, s.encodedDigest)
	}
	return nil
}

// Close releases the snapshot. It is idempotent and safe for concurrent use, but not with Append.
func (s *Snapshot) Close() { s.closed.Store(true) }

// Append appends the next chunk to dst, and reports whether more follow. A chunk has about chunkBytes, at least 4 KiB;
// the header precedes the first one. A snapshot can be encoded only once.
func (s *Snapshot) Append(dst []byte, chunkBytes int) ([]byte, bool) {
	invariant.Check(!s.closed.Load(), "encoding a closed snapshot")
	if s.done {
		return dst, false
	}
	if !s.started {
		s.started = true
		dst = s.appendHeader(dst)
		s.pushChildren(s.t.sessions, s.t.props)
	}

	start := len(dst)
	dst = append(dst, make([]byte, chunkHeader)...)
	for len(dst)-start-chunkHeader < max(chunkBytes, chunkBytesMin) && !s.done {
		dst = s.appendNext(dst)
	}
	payload := dst[start+chunkHeader:]
	binary.BigEndian.PutUint32(dst[start:], uint32(len(payload)))
	binary.BigEndian.PutUint32(dst[start+4:], chunkChecksum(s.chunks, payload))
	s.chunks++
	return dst, !s.done
}

// chunkChecksum covers the chunk's number too, so that a misplaced chunk is detected.
func chunkChecksum(number uint32, payload []byte) uint32 {
	var b [4]byte
	binary.BigEndian.PutUint32(b[:], number)
	return crc32.Update(crc32.Checksum(b[:], castagnoli), castagnoli, payload)
}

func (s *Snapshot) appendHeader(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, snapshotMagic...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(s.zxid))
	dst = binary.BigEndian.AppendUint64(dst, s.digest)
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// pushChildren schedules the child sets of entries for the walk, in the order given.
func (s *Snapshot) pushChildren(entries ...*entry) {
	for _, e := range slices.Backward(entries) {
		if kids := s.at(e).children; kids.len() > 0 {
			s.walk = append(s.walk, walkFrame{set: kids})
		}
	}
}

func (s *Snapshot) at(e *entry) *version {
	v, _ := e.at(s.zxid)
	if v == nil || v.deleted {
		invariant.Check(false, "snapshot of zxid %#x lost %q", s.zxid, e.path)
	}
	return v
}

// next returns the next entry of the walk, nil at its end.
func (s *Snapshot) next() *entry {
	for len(s.walk) > 0 {
		f := &s.walk[len(s.walk)-1]
		if f.next == len(f.window) {
			var last *entry
			if f.next > 0 {
				last = f.window[f.next-1]
			}
			f.window = f.set.appendAfter(f.window[:0], last, walkWindow)
			f.next = 0
		}
		if f.next < len(f.window) {
			f.next++
			return f.window[f.next-1]
		}
		s.walk = s.walk[:len(s.walk)-1]
	}
	return nil
}

// appendNext appends one record.
func (s *Snapshot) appendNext(dst []byte) []byte {
	e := s.next()
	if e == nil && s.znodes == 0 {
		e = s.t.root // the sessions and properties are done, and the znodes begin
	}
	if e == nil {
		s.done = true
		dst = append(dst, recordEnd)
		dst = binary.AppendUvarint(dst, s.sessions)
		dst = binary.AppendUvarint(dst, s.properties)
		return binary.AppendUvarint(dst, s.znodes)
	}

	v := s.at(e)
	s.encodedDigest += nodeSum(hashBytes(e.path), hashData(v.data), v)
	switch v.kind {
	case kindSession:
		s.sessions++
		dst = append(append(dst, recordSession), e.path[len(sessionsRoot):]...)
		dst = append(binary.AppendVarint(dst, v.sessionTimeout()), v.sessionServer())
		dst = binary.AppendVarint(dst, v.czxid)
		return binary.AppendVarint(dst, v.ctime)
	case kindProperty:
		s.properties++
		dst = appendText(append(dst, recordProperty), e.path[len(propertiesRoot):])
		return binary.AppendVarint(appendBlob(dst, v.data), v.mzxid)
	}

	s.znodes++
	s.pushChildren(e)
	return s.appendZnode(dst, e.path, v)
}

func (s *Snapshot) appendZnode(dst []byte, path string, v *version) []byte {
	shared := 0
	for shared < min(len(path), len(s.lastPath)) && path[shared] == s.lastPath[shared] {
		shared++
	}
	s.lastPath = path

	dst = binary.AppendUvarint(append(dst, recordZnode), uint64(shared))
	dst = appendBlob(appendText(dst, path[shared:]), v.data)
	switch {
	case v.acl == openACL:
		dst = append(dst, aclOpen)
	case v.acl.same(s.lastACL):
		dst = append(dst, aclRepeated)
	default:
		s.lastACL = v.acl
		s.encodedDigest += newACL(v.acl.entries).sum - v.acl.sum // adds 0 unless the list is damaged in memory
		dst = appendACL(dst, v.acl.entries)
	}

	dst = append(dst, byte(v.kind))
	for _, n := range [...]int64{
		v.czxid, v.mzxid, v.pzxid, v.ctime, v.mtime, int64(v.version), int64(v.childrenCreated), int64(v.aversion), v.owner,
	} {
		dst = binary.AppendVarint(dst, n)
	}
	return dst
}

// Znodes iterates over the snapshot's znodes, parents first, as a Builder takes them. Each is valid until the next, and
// what it points to is not to be changed. The iteration may be repeated, by one goroutine at a time, and does not
// affect Append.
func (s *Snapshot) Znodes() iter.Seq[*Znode] {
	return func(yield func(*Znode) bool) {
		walk := &Snapshot{t: s.t, zxid: s.zxid}
		var z Znode
		for e := s.t.root; e != nil; e = walk.next() {
			v := walk.at(e)
			z = Znode{
				Path: e.path, Data: v.data, ACL: v.acl.Entries(), Czxid: v.czxid, Mzxid: v.mzxid, Pzxid: v.pzxid, Ctime: v.ctime, Mtime: v.mtime,
				Version: v.version, Creates: v.childrenCreated, Aver: v.aversion, Container: v.kind == kindContainer,
			}
			switch v.kind {
			case kindEphemeral:
				z.Session = v.owner
			case kindTTL:
				z.TTL = v.ttl()
			}
			if !yield(&z) {
				return
			}
			walk.pushChildren(e)
		}
	}
}
