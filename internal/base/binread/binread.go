// Package binread decodes binary fields from a byte slice. Its Reader keeps the first error, so that a decoder can read
// all fields and then check once. A format embeds the Reader, and adds methods for its own kinds of fields.
//
// Some decoders have their own reader. Those in packages wire, batch, jute and tree run for each request or record, and
// have fast paths for their formats. MQTT's errors name the field and carry a reason code. AMQP's frames are encoded
// and decoded by the same code, and its tables are parts of a string. Apache ZooKeeper's files are read as streams.
package binread

import "encoding/binary"

// Reader takes fields from the front of a slice. After an error it is empty, and all reads return zero values.
// Integers of a fixed width are big-endian.
type Reader struct {
	rest      []byte
	err       error
	malformed error
}

// New returns a Reader of b. malformed, which must not be nil, is its error for a field that is incomplete or invalid.
func New(b []byte, malformed error) Reader { return Reader{rest: b, malformed: malformed} }

// Err returns the first error, or nil.
func (r *Reader) Err() error { return r.err }

// Len returns the number of unread bytes.
func (r *Reader) Len() int { return len(r.rest) }

// Rest returns the unread bytes without taking them.
func (r *Reader) Rest() []byte { return r.rest }

// Fail ends the reading with err, unless an earlier error has ended it.
func (r *Reader) Fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.rest = nil
}

// Require treats the input as malformed unless ok is true. It returns ok.
func (r *Reader) Require(ok bool) bool {
	if !ok {
		r.Fail(r.malformed)
	}
	return ok
}

// Bytes takes n bytes. The result is part of the input, without spare capacity. A negative n is malformed.
func (r *Reader) Bytes(n int64) []byte {
	if uint64(n) > uint64(len(r.rest)) {
		r.Fail(r.malformed)
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// Uint8 takes one byte.
func (r *Reader) Uint8() uint8 {
	if b := r.Bytes(1); b != nil {
		return b[0]
	}
	return 0
}

// Uint16 takes an integer of 2 bytes.
func (r *Reader) Uint16() uint16 {
	if b := r.Bytes(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

// Uint32 takes an integer of 4 bytes.
func (r *Reader) Uint32() uint32 {
	if b := r.Bytes(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

// Uint64 takes an integer of 8 bytes.
func (r *Reader) Uint64() uint64 {
	if b := r.Bytes(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

// Uvarint takes a number that [binary.AppendUvarint] has written.
func (r *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	if !r.Require(n > 0) {
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// Varint takes a number that [binary.AppendVarint] has written.
func (r *Reader) Varint() int64 {
	v := r.Uvarint()
	return int64(v>>1) ^ -int64(v&1) // undoes the zigzag encoding, which keeps the sign in the lowest bit
}

// UpTo takes an unsigned varint that must not exceed most.
func (r *Reader) UpTo(most int64) int64 {
	v := r.Uvarint()
	if !r.Require(most >= 0 && v <= uint64(most)) {
		return 0
	}
	return int64(v)
}

// Count takes the length of a list as an unsigned varint. The rest of the input must have space for that many elements
// of elementBytes each, so the caller may allocate for them.
func (r *Reader) Count(elementBytes int) int64 {
	n := r.Uvarint()
	if !r.Require(n <= uint64(len(r.rest)/elementBytes)) {
		return 0
	}
	return int64(n)
}
