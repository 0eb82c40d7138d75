package kafkacli

import (
	"io"

	"github.com/vivarium-go/vivarium/internal/base/binread"
)

// wireReader decodes values in Kafka's wire encoding.
type wireReader struct {
	binread.Reader
	flexible bool // lengths are varints, and structures end in tagged fields (KIP-482)
}

func newWireReader(b []byte) *wireReader {
	return &wireReader{Reader: binread.New(b, io.ErrUnexpectedEOF)}
}

// number reads a big-endian signed integer of size bytes.
func (r *wireReader) number(size int64) (n int64) {
	for _, b := range r.Bytes(size) {
		n = n<<8 | int64(b)
	}
	return n << (64 - 8*size) >> (64 - 8*size) // extends the sign
}

func (r *wireReader) varint() int64 { return int64(r.Uvarint()) }

// length reads the length of a string, byte array or array, which is negative for null. size is the width of the length
// in bytes, where it is not a varint.
func (r *wireReader) length(size int64) int64 {
	if r.flexible {
		return r.varint() - 1
	}
	return r.number(size)
}

// text returns a string, or nil for null.
func (r *wireReader) text() any {
	if n := r.length(2); n >= 0 {
		return string(r.Bytes(n))
	}
	return nil
}

func (r *wireReader) bytes() []byte {
	if n := r.length(4); n >= 0 {
		return r.Bytes(n)
	}
	return nil
}

func (r *wireReader) array(item func() any) (items []any) {
	n := r.length(4)
	if n >= 0 {
		items = []any{} // only a null array is nil
	}
	for ; n > 0 && r.Err() == nil; n-- {
		items = append(items, item())
	}
	return items
}

// tags reads the tagged fields at the end of a structure.
func (r *wireReader) tags() map[int64][]byte {
	if !r.flexible {
		return nil
	}
	all := make(map[int64][]byte)
	for n := r.varint(); n > 0 && r.Err() == nil; n-- {
		tag := r.varint()
		all[tag] = r.Bytes(r.varint())
	}
	return all
}
