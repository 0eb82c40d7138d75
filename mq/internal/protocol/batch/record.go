package batch

import (
	"encoding/binary"
	"fmt"
)

// Record is one record of a batch. Key, Value and what Headers yields alias the
// section that was read; a nil Key or Value is the protocol's null.
type Record struct {
	Offset    int64
	Timestamp int64 // milliseconds
	Key       []byte
	Value     []byte
	Headers   Headers
}

// DataBytes returns how many bytes MoveTo appends.
func (r *Record) DataBytes() int { return len(r.Key) + len(r.Value) + len(r.Headers.raw) }

// MoveTo appends the record's key, value and headers to buf, and makes the record refer to those copies.
func (r *Record) MoveTo(buf []byte) []byte {
	for _, field := range [...]*[]byte{&r.Key, &r.Value, &r.Headers.raw} {
		if *field != nil {
			from := len(buf)
			buf = append(buf, *field...)
			*field = buf[from:len(buf):len(buf)]
		}
	}
	return buf
}

// Headers holds the encoded headers of a record.
type Headers struct {
	count int
	raw   []byte
}

// Len is the number of headers.
func (h Headers) Len() int { return h.count }

// Next returns the first header and the ones after it; ok is false when there is
// none. The Reader has already checked them. A nil value is the protocol's null.
//
//	for k, v, hs, ok := rec.Headers.Next(); ok; k, v, hs, ok = hs.Next() { … }
func (h Headers) Next() (key, value []byte, rest Headers, ok bool) {
	if h.count == 0 {
		return nil, nil, Headers{}, false
	}
	if key, after, isShort := cutShort(h.raw); isShort {
		if value, after, isShort := cutShort(after); isShort {
			return key, value, Headers{count: h.count - 1, raw: after}, true
		}
	}

	d := decoder{b: h.raw}
	key = d.bytes()
	value = d.bytes()
	if d.bad {
		return nil, nil, Headers{}, false
	}
	return key, value, Headers{count: h.count - 1, raw: d.b}, true
}

// cutShort is the fast path of decoder.bytes, for a field of 0 to 63 bytes, whose length takes one byte.
func cutShort(b []byte) (field, after []byte, ok bool) {
	const longOrNegative = 0x81
	if len(b) == 0 || b[0]&longOrNegative != 0 {
		return nil, nil, false
	}
	end := 1 + int(b[0]/2)
	if end > len(b) {
		return nil, nil, false
	}
	return b[1:end:end], b[end:], true
}

// First returns the value of the first header with a key, and whether there is one.
func (h Headers) First(key string) (value []byte, found bool) {
	for k, v, rest, ok := h.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == key {
			return v, true
		}
	}
	return nil, false
}

// Last returns the value of the last header with a key, or nil.
func (h Headers) Last(key string) (value []byte) {
	for k, v, rest, ok := h.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == key {
			value = v
		}
	}
	return value
}

// Reader iterates over the records of a batch without allocating. It is used as
// a value:
//
//	r := batch.NewReader(h, section)
//	for r.Next() {
//		rec := r.Record()
//	}
//	err := r.Err()
type Reader struct {
	h    Header
	d    decoder
	left int32
	last int64 // offset delta of the record before
	rec  Record
	err  error
}

// NewReader returns a Reader over the records in section, which is [Section] of
// a batch with header h, decompressed if the batch is compressed.
func NewReader(h Header, section []byte) Reader {
	return Reader{h: h, d: decoder{b: section}, left: h.Count, last: -1}
}

// Next advances to the next record. It returns false at the end and on bad
// bytes; Err tells them apart.
func (r *Reader) Next() bool {
	if r.err != nil {
		return false
	}
	if r.left == 0 {
		if len(r.d.b) > 0 {
			r.fail("bytes after the last record", int64(len(r.d.b)))
		}
		return false
	}
	r.left--
	return r.readShort() || r.read()
}

// SkipTo passes over the records before an offset by their lengths alone. In a batch with gaps it does nothing.
func (r *Reader) SkipTo(offset int64) {
	if r.err != nil || r.h.Count-1 != r.h.LastOffsetDelta {
		return
	}
	for r.left > 0 && r.h.BaseOffset+r.last+1 < offset {
		n := r.d.varint()
		if r.d.bad || n < 0 || n > int64(len(r.d.b)) {
			r.fail("record length", n)
			return
		}
		r.d.b = r.d.b[n:]
		r.left--
		r.last++
	}
}

// Record returns the record that Next found. It is valid until the section's
// owner reuses its bytes.
func (r *Reader) Record() Record { return r.rec }

// Err returns what ended the iteration early, wrapping ErrCorrupt, or nil.
func (r *Reader) Err() error { return r.err }

// readShort is the fast path of read, for a record without headers whose lengths and timestamp delta are short varints.
// For any other record, or an invalid one, it returns false and changes nothing.
func (r *Reader) readShort() bool {
	b := r.d.b

	// These numbers stay zigzag encoded: twice the value, or odd if the value is negative. Each call also returns the
	// position of the next field, or notShort for a varint of more than two bytes. The calls tolerate a wrong position,
	// so the checks come once, at the end.
	length, bodyAt := shortVarint(b, 0)
	timeDelta, offsetAt := shortVarint(b, bodyAt+1) // after the attributes
	offsetDelta, offsetEnd := shortVarint(b, offsetAt)
	if offsetEnd == notShort {
		offsetDelta, offsetEnd = longVarint(b, offsetAt)
	}
	keyLength, keyAt := shortVarint(b, offsetEnd)
	keyEnd := skipBytes(b, keyAt, keyLength)
	valueLength, valueAt := shortVarint(b, keyEnd)
	valueEnd := skipBytes(b, valueAt, valueLength)

	allShort := bodyAt != notShort && keyAt != notShort && valueAt != notShort && offsetAt != notShort
	negative := (length|timeDelta|offsetDelta)&1 != 0
	if !allShort || negative {
		return false
	}
	noHeaders := valueEnd < len(b) && b[valueEnd] == 0
	recordEnd := valueEnd + 1
	if !noHeaders || recordEnd != bodyAt+int(length/2) {
		return false
	}

	delta := int64(offsetDelta / 2)
	stamp := r.h.BaseTimestamp + int64(timeDelta/2)
	// timeDelta is not negative, so a stamp below the base means an overflow.
	if delta <= r.last || delta > int64(r.h.LastOffsetDelta) || stamp < r.h.BaseTimestamp {
		return false
	}
	if r.h.IsLogAppendTime() {
		stamp = r.h.MaxTimestamp
	}

	rec := &r.rec
	rec.Offset = r.h.BaseOffset + delta
	rec.Timestamp = stamp
	rec.Key = nil
	rec.Value = nil
	rec.Headers = Headers{raw: b[:0]}
	if keyLength != nullLength {
		rec.Key = b[keyAt:keyEnd:keyEnd]
	}
	if valueLength != nullLength {
		rec.Value = b[valueAt:valueEnd:valueEnd]
	}
	r.last = delta
	r.d.b = b[recordEnd:]
	return true
}

func (r *Reader) read() bool {
	n := r.d.varint()
	if r.d.bad || n < 0 || n > int64(len(r.d.b)) {
		return r.fail("record length", n)
	}
	d := decoder{b: r.d.b[:n:n]}
	r.d.b = r.d.b[n:]

	d.skip(1) // attributes, unused
	ts := d.varint()
	delta := d.varint()
	r.rec.Key = d.bytes()
	r.rec.Value = d.bytes()
	count := d.varint()
	if d.bad || count < 0 || count > int64(len(d.b))/2 { // a header takes at least two bytes
		return r.fail("record of length", n)
	}

	r.rec.Headers = Headers{count: int(count), raw: d.b}
	for range count {
		if k := d.bytes(); k == nil {
			return r.fail("header without key in record of length", n)
		}
		d.bytes()
	}
	if d.bad || len(d.b) != 0 {
		return r.fail("record of length", n)
	}

	if delta <= r.last || delta > int64(r.h.LastOffsetDelta) {
		return r.fail("offset delta", delta)
	}
	r.last = delta
	r.rec.Offset = r.h.BaseOffset + delta
	if r.h.IsLogAppendTime() {
		r.rec.Timestamp = r.h.MaxTimestamp
		return true
	}
	if sumOverflows(r.h.BaseTimestamp, ts) {
		return r.fail("timestamp delta", ts)
	}
	r.rec.Timestamp = r.h.BaseTimestamp + ts
	return true
}

func (r *Reader) fail(what string, v int64) bool {
	r.err = fmt.Errorf("%w: %s %d in the batch at offset %d", ErrCorrupt, what, v, r.h.BaseOffset)
	return false
}

// decoder reads zigzag varints and length-prefixed bytes. It is sticky: after
// the first failure everything reads as zero.
type decoder struct {
	b   []byte
	bad bool
}

func (d *decoder) varint() int64 {
	if len(d.b) > 0 && d.b[0] < 0x80 { // the common case: deltas, short lengths
		v := d.b[0]
		d.b = d.b[1:]
		return int64(v>>1) ^ -int64(v&1)
	}
	v, n := binary.Varint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) bytes() []byte {
	n := d.varint()
	if d.bad || n < 0 {
		if n < -1 { // -1 is null
			d.fail()
		}
		return nil
	}
	if n > int64(len(d.b)) {
		d.fail()
		return nil
	}
	b := d.b[:n:n]
	d.b = d.b[n:]
	return b
}

func (d *decoder) skip(n int) {
	if n > len(d.b) {
		d.fail()
		return
	}
	d.b = d.b[n:]
}

func (d *decoder) fail() {
	d.b = nil
	d.bad = true
}

// Rest returns the bytes of the records that Next has not read yet.
func (r *Reader) Rest() []byte { return r.d.b }
