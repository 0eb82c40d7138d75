package tree

import (
	"encoding/binary"
	"errors"
	"fmt"
	"unsafe"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// ErrMalformed is wrapped by the errors for an undecodable transaction.
var ErrMalformed = errors.New("malformed transaction")

// ErrUnknownVersion is what DecodeTxn's error wraps if the transaction needs a newer Apply than this one. A server that
// meets it must not go on without the transaction.
var ErrUnknownVersion = errors.New("transaction of an unknown apply version")

// A transaction in the log, its numbers as (u)varints unless it says otherwise, strings and lists with their length
// before them:
//
//	version u8 | kind u8 | features u8, below 128 | session i64 | time i64 | path max | auth list of (scheme, id) | body
//
//	body: error: code | createSession, attachSession: timeout, owner u8 | op: op | multi: list of op | setProperty: name, value
//	op:   type u8 | path | the fields that jute.Op names for the type
//	data and values: length+1, or 0 for null; an ACL list: length+1 and entries, or 0 for world:anyone with all permissions

// AppendTxn appends the transaction's bytes. Its operations must be of types that a transaction can carry.
func AppendTxn(dst []byte, t *Txn) []byte {
	version := t.Version
	if version == 0 {
		version = ApplyVersion
	}

	dst = append(dst, version, byte(t.Kind), byte(t.Features))
	dst = binary.BigEndian.AppendUint64(dst, uint64(t.Session))
	dst = binary.BigEndian.AppendUint64(dst, uint64(t.Time))
	dst = binary.AppendUvarint(dst, uint64(t.PathMax))
	dst = binary.AppendUvarint(dst, uint64(len(t.Auth)))
	for i := range t.Auth {
		dst = appendText(appendText(dst, t.Auth[i].Scheme), t.Auth[i].ID)
	}

	switch t.Kind {
	case KindError:
		dst = binary.AppendVarint(dst, int64(t.Code))
	case KindCreateSession, KindAttachSession:
		dst = append(binary.AppendVarint(dst, int64(t.Timeout)), t.Owner)
	case KindOp:
		dst = appendOp(dst, &t.Op)
	case KindMulti:
		dst = binary.AppendUvarint(dst, uint64(len(t.Ops)))
		for i := range t.Ops {
			dst = appendOp(dst, &t.Ops[i])
		}
	case KindSetProperty:
		dst = appendBlob(appendText(dst, t.Name), t.Value)
	}
	return dst
}

// The offsets of two fixed fields in an encoded transaction.
const (
	featuresOffset = 2
	timeOffset     = 11
)

// The least sizes of encoded list elements, by which the decoder rejects an impossible length.
const (
	authBytesMin = 2 // two empty strings
	opBytesMin   = 2 // a type and an empty path
	aclBytesMin  = 3 // permissions and two empty strings
)

// StampTxn changes the features and the time of a transaction's bytes, which DecodeTxn has accepted.
func StampTxn(b []byte, f Features, time int64) {
	b[featuresOffset] = byte(f)
	binary.BigEndian.PutUint64(b[timeOffset:], uint64(time))
}

// TxnTime returns the time of a transaction's bytes without decoding the rest; false if they are too few.
func TxnTime(b []byte) (ms int64, ok bool) {
	if len(b) < timeOffset+8 {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(b[timeOffset:])), true
}

func appendText(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// appendBlob keeps nil apart from empty.
func appendBlob(dst, b []byte) []byte {
	if b == nil {
		return append(dst, 0)
	}
	return append(binary.AppendUvarint(dst, uint64(len(b))+1), b...)
}

func appendACL(dst []byte, acl []jute.ACL) []byte {
	if len(acl) == 1 && acl[0] == openACL.entries[0] {
		return append(dst, 0)
	}
	dst = binary.AppendUvarint(dst, uint64(len(acl))+1)
	for i := range acl {
		dst = binary.AppendVarint(dst, int64(acl[i].Perms))
		dst = appendText(appendText(dst, acl[i].ID.Scheme), acl[i].ID.ID)
	}
	return dst
}

func appendOp(dst []byte, o *jute.Op) []byte {
	dst = appendText(append(dst, byte(o.Type)), o.Path)
	switch o.Type {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		dst = binary.AppendVarint(appendACL(appendBlob(dst, o.Data), o.ACL), int64(o.Flags))
		if o.Type == jute.OpCreateTTL {
			dst = binary.AppendVarint(dst, o.TTL)
		}
	case jute.OpSetData:
		dst = binary.AppendVarint(appendBlob(dst, o.Data), int64(o.Version))
	case jute.OpSetACL:
		dst = binary.AppendVarint(appendACL(dst, o.ACL), int64(o.Version))
	case jute.OpDelete, jute.OpCheck:
		dst = binary.AppendVarint(dst, int64(o.Version))
	case jute.OpDeleteContainer:
		dst = binary.AppendVarint(dst, o.TTL) // here: the age at which a container that never had a child may go
	}
	return dst
}

// DecodeTxn overwrites t with the transaction that b holds, whole. t's strings and slices alias b, and the capacity of
// its lists is reused. The error wraps ErrMalformed or ErrUnknownVersion; t is then undefined.
func DecodeTxn(b []byte, t *Txn) error {
	d := decoder{buf: b}
	auth := t.Auth[:0]
	ops := t.Ops[:0]
	acl := t.Op.ACL[:0]
	*t = Txn{} // cleared in place, since a literal that reads t would be built on the stack and copied
	t.Auth = auth
	t.Ops = ops
	t.Op.ACL = acl

	t.Version = d.byte()
	if d.err == nil && (t.Version == 0 || t.Version > ApplyVersion) {
		return fmt.Errorf("%w: %d, this server knows up to %d", ErrUnknownVersion, t.Version, ApplyVersion)
	}
	t.Kind = Kind(d.byte())
	t.Features = Features(d.byte())
	if t.Features >= 1<<7 {
		d.fail("features that do not exist")
	}
	t.Session = d.fixed64()
	t.Time = d.fixed64()
	t.PathMax = d.uint32()
	for range d.count(authBytesMin) {
		t.Auth = append(t.Auth, jute.ID{Scheme: d.text(), ID: d.text()})
	}

	d.body(t)

	if d.err == nil && len(d.buf) > 0 {
		d.fail("bytes left over")
	}
	if d.err != nil {
		return fmt.Errorf("%w, %d bytes before its end: %w", ErrMalformed, d.bytesLeft, d.err)
	}
	return nil
}

// decoder takes values from the front of buf; after the first error it returns zeros. What it returns aliases buf.
type decoder struct {
	buf       []byte
	bytesLeft int // bytes not yet taken at the error
	err       error
}

func (d *decoder) fail(reason string) {
	if d.err == nil {
		d.err = errors.New(reason)
		d.bytesLeft = len(d.buf)
		d.buf = nil
	}
}

func (d *decoder) byte() byte {
	if len(d.buf) == 0 {
		d.fail("too short")
		return 0
	}
	v := d.buf[0]
	d.buf = d.buf[1:]
	return v
}

func (d *decoder) fixed64() int64 {
	if len(d.buf) < 8 {
		d.fail("too short")
		return 0
	}
	v := binary.BigEndian.Uint64(d.buf)
	d.buf = d.buf[8:]
	return int64(v)
}

func (d *decoder) uvarint() uint64 {
	if b := d.buf; len(b) > 0 && b[0] < 0x80 {
		d.buf = d.buf[1:]
		return uint64(b[0])
	}
	v, n := binary.Uvarint(d.buf)
	if n <= 0 {
		d.fail("bad number")
		return 0
	}
	d.buf = d.buf[n:]
	return v
}

func (d *decoder) varint() int64 {
	v, n := binary.Varint(d.buf)
	if n <= 0 {
		d.fail("bad number")
		return 0
	}
	d.buf = d.buf[n:]
	return v
}

func (d *decoder) uint32() uint32 {
	v := d.uvarint()
	if v > 0xffffffff {
		d.fail("number out of range")
		return 0
	}
	return uint32(v)
}

func (d *decoder) int32() int32 {
	v := d.varint()
	if v != int64(int32(v)) {
		d.fail("number out of range")
		return 0
	}
	return int32(v)
}

// count takes the length of a list whose elements have at least size bytes each.
func (d *decoder) count(size int) int {
	v := d.uvarint()
	if v > uint64(len(d.buf)/size) {
		d.fail("list longer than what is left")
		return 0
	}
	return int(v)
}

func (d *decoder) bytes(n uint64) []byte {
	if n > uint64(len(d.buf)) {
		d.fail("length beyond the end")
		return nil
	}
	v := d.buf[:n:n]
	d.buf = d.buf[n:]
	return v
}

func (d *decoder) text() string {
	if b := d.buf; len(b) > 1 && b[0] < 0x80 && int(b[0]) < len(b) { // fast path: the length is one byte
		d.buf = d.buf[1+int(b[0]):]
		return unsafe.String(&b[1], b[0])
	}
	b := d.bytes(d.uvarint())
	return unsafe.String(unsafe.SliceData(b), len(b))
}

func (d *decoder) blob() []byte {
	n := d.uvarint()
	if n == 0 {
		return nil
	}
	return d.bytes(n - 1)
}

// acl appends the entries of an ACL to list.
func (d *decoder) acl(list []jute.ACL) []jute.ACL {
	prefix := d.uvarint()
	if d.err != nil {
		return list
	}
	if prefix == aclOpen {
		return append(list, openACL.entries[0])
	}
	entries := prefix - 1
	if entries > uint64(len(d.buf)/aclBytesMin) {
		d.fail("list longer than what is left")
	}
	for ; entries > 0 && d.err == nil; entries-- {
		list = append(list, jute.ACL{Perms: d.int32(), ID: jute.ID{Scheme: d.text(), ID: d.text()}})
	}
	return list
}

// body decodes the part of a transaction that depends on its kind.
func (d *decoder) body(t *Txn) {
	switch t.Kind {
	case KindNone, KindCloseSession:
		return
	case KindError:
		t.Code = jute.Code(d.int32())
	case KindCreateSession, KindAttachSession:
		t.Timeout = d.int32()
		t.Owner = d.byte()
	case KindOp:
		d.op(&t.Op)
	case KindMulti:
		n := d.count(opBytesMin)
		if n > jute.OpsMax {
			d.fail("more operations than a multi may have")
		}
		for i := 0; i < n && d.err == nil; i++ {
			if i < cap(t.Ops) {
				t.Ops = t.Ops[:i+1] // keeps the old operation's ACL slice for reuse
			} else {
				t.Ops = append(t.Ops, jute.Op{})
			}
			d.op(&t.Ops[i])
		}
	case KindSetProperty:
		t.Name = d.text()
		t.Value = d.blob()
	default:
		d.fail("unknown kind")
	}
}

func (d *decoder) op(o *jute.Op) {
	acl := o.ACL[:0]
	*o = jute.Op{}
	o.ACL = acl
	o.Type = jute.OpCode(d.byte())
	o.Path = d.text()
	switch o.Type {
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		o.Data = d.blob()
		o.ACL = d.acl(o.ACL)
		o.Flags = d.int32()
		if o.Type == jute.OpCreateTTL {
			o.TTL = d.varint()
		}
	case jute.OpSetData:
		o.Data = d.blob()
		o.Version = d.int32()
	case jute.OpSetACL:
		o.ACL = d.acl(o.ACL)
		o.Version = d.int32()
	case jute.OpDelete, jute.OpCheck:
		o.Version = d.int32()
	case jute.OpDeleteContainer:
		o.TTL = d.varint()
	default:
		d.fail("operation that no transaction carries")
	}
}
