package wire

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The limits of a message that FastDecoder takes: its size, and the elements of one type in all its arrays.
const (
	FastBytesMax    = 8 << 10
	fastElementsMax = 32
)

// FastDecoder decodes the messages that make up most traffic: Produce, Fetch, ShareFetch and ShareAcknowledge. It needs
// one pass and reuses its memory, where Decode needs two and allocates every array.
//
// It takes small messages of flexible versions that have nothing rare in them, such as an error's text. For any other
// bytes, also malformed ones, it returns nil, and the caller turns to Decode. A message may be changed, and is valid
// until the next call. Its strings may be kept, but not pointers to them. Its records alias the input. The zero value
// is ready. It is not safe for concurrent use.
type FastDecoder struct {
	produceRequest      *produceRequest
	fetchRequest        *fetchRequest
	shareFetchRequest   *shareFetchRequest
	acknowledgeRequest  *acknowledgeRequest
	produceResponse     *produceResponse
	fetchResponse       *fetchResponse
	shareFetchResponse  *shareFetchResponse
	acknowledgeResponse *acknowledgeResponse
}

// Request decodes b, which begins with the tagged fields of the request's header.
func (s *FastDecoder) Request(key, version int16, b []byte) (m kmsg.Request) {
	r, ok := scan(key, version, b)
	if !ok {
		return nil
	}
	switch kmsg.Key(key) {
	case kmsg.Produce:
		m = ensureAllocated(&s.produceRequest).read(&r)
	case kmsg.Fetch:
		m = ensureAllocated(&s.fetchRequest).read(&r)
	case kmsg.ShareFetch:
		m = ensureAllocated(&s.shareFetchRequest).read(&r)
	case kmsg.ShareAcknowledge:
		m = ensureAllocated(&s.acknowledgeRequest).read(&r)
	}
	if r.declined {
		return nil
	}
	return m
}

// Response decodes b, which begins with the tagged fields of the response's header.
func (s *FastDecoder) Response(key, version int16, b []byte) (m kmsg.Response) {
	r, ok := scan(key, version, b)
	if !ok {
		return nil
	}
	switch kmsg.Key(key) {
	case kmsg.Produce:
		m = ensureAllocated(&s.produceResponse).read(&r)
	case kmsg.Fetch:
		m = ensureAllocated(&s.fetchResponse).read(&r)
	case kmsg.ShareFetch:
		m = ensureAllocated(&s.shareFetchResponse).read(&r)
	case kmsg.ShareAcknowledge:
		m = ensureAllocated(&s.acknowledgeResponse).read(&r)
	}
	if r.declined {
		return nil
	}
	return m
}

func ensureAllocated[T any](p **T) *T {
	if *p == nil {
		*p = new(T)
	}
	return *p
}

// fastVersion reports whether FastDecoder knows the fields of a version.
func fastVersion(key, version int16) bool {
	switch kmsg.Key(key) {
	case kmsg.Produce:
		return 9 <= version && version <= 13
	case kmsg.Fetch:
		return 12 <= version && version <= 18
	case kmsg.ShareFetch, kmsg.ShareAcknowledge:
		return 1 <= version && version <= 2
	}
	return false
}

// scanner reads the fields of a message. On malformed or unusual input it declines the message, which leaves the
// message to Decode. All later reads then return zero, so the caller checks only once, at the end.
type scanner struct {
	b        []byte
	version  int16
	declined bool
}

// scan returns a scanner that stands behind the header. ok is false if the size or the version rules out the fast path.
func scan(key, version int16, b []byte) (r scanner, ok bool) {
	r = scanner{b: b, version: version}
	r.expect(noTags)
	return r, len(b) <= FastBytesMax && fastVersion(key, version)
}

// The encodings of absent values. A compact length is stored plus one, so that 0 can mean null.
const (
	noTags     = 0
	oneTag     = 1
	null       = 0
	noElements = 1
)

var zeros [16]byte

func (r *scanner) decline() {
	r.b = nil
	r.declined = true
}

// fixed consumes n bytes, at most 16, and returns a slice that begins with them.
func (r *scanner) fixed(n int) []byte {
	b := r.b
	if len(b) < n {
		r.decline()
		return zeros[:]
	}
	r.b = b[n:]
	return b
}

func (r *scanner) int8() int8     { return int8(r.fixed(1)[0]) }
func (r *scanner) int16() int16   { return int16(binary.BigEndian.Uint16(r.fixed(2))) }
func (r *scanner) int32() int32   { return int32(binary.BigEndian.Uint32(r.fixed(4))) }
func (r *scanner) int64() int64   { return int64(binary.BigEndian.Uint64(r.fixed(8))) }
func (r *scanner) uuid() [16]byte { return [16]byte(r.fixed(16)) }

// accept takes the next byte if it is c.
func (r *scanner) accept(c byte) bool {
	if len(r.b) == 0 || r.b[0] != c {
		return false
	}
	r.b = r.b[1:]
	return true
}

func (r *scanner) expect(c byte) {
	if !r.accept(c) {
		r.decline()
	}
}

func (r *scanner) uvarint() uint64 {
	u, n := binary.Uvarint(r.b)
	if n <= 0 || n > binary.MaxVarintLen32 {
		r.decline()
		return 0
	}
	r.b = r.b[n:]
	return u
}

// available returns n if that many bytes remain.
func (r *scanner) available(n uint64) int {
	if n > uint64(len(r.b)) {
		r.decline()
		return 0
	}
	return int(n)
}

// length returns a compact length that is not null, which would wrap around.
func (r *scanner) length() int { return r.available(r.uvarint() - 1) }

func (r *scanner) bytes() []byte { return r.take(r.length()) }

func (r *scanner) take(n int) []byte {
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

// lastTag is the tagged field that onlyTag has read last.
type lastTag struct {
	value []byte
	tags  kmsg.Tags
}

// onlyTag reads the tagged fields of a structure, which may have the given one. It allocates only if the value differs
// from the previous one, so the result must not be changed.
func (r *scanner) onlyTag(tag uint32, last *lastTag) kmsg.Tags {
	if r.accept(noTags) {
		return kmsg.Tags{}
	}
	r.expect(oneTag)
	if r.uvarint() != uint64(tag) {
		r.decline()
	}

	value := r.take(r.available(r.uvarint()))
	if last.tags.Len() == 0 || !slices.Equal(value, last.value) {
		*last = lastTag{value: slices.Clone(value)}
		last.tags.Set(tag, last.value)
	}
	return last.tags
}

// ownTagMin is the lowest of this module's tags, of which kmsg knows none.
const ownTagMin = 10_000

// ownTags reads the tagged fields of a structure, which may have a few of this module's. The values alias the input.
func (r *scanner) ownTags(tags *ReusedTags) kmsg.Tags {
	const tagsMax = 4
	if r.accept(noTags) {
		return kmsg.Tags{}
	}
	n := r.uvarint()
	if n > tagsMax {
		r.decline()
	}
	for ; n > 0 && !r.declined; n-- {
		tag := r.uvarint()
		if tag < ownTagMin || tag > math.MaxInt32 {
			r.decline()
		}
		tags.Set(uint32(tag), r.take(r.available(r.uvarint())))
	}
	return tags.Take()
}

// text reads a string into last, and returns last. It allocates only if the string differs from the previous one.
func (r *scanner) text(last *string) *string {
	if b := r.bytes(); *last != string(b) {
		*last = string(b)
	}
	return last
}

// topic reads the name of a topic in Produce or Fetch, or the id that has replaced it.
func (r *scanner) topic(last *string) (name string, id [16]byte) {
	if r.version >= 13 {
		return "", r.uuid()
	}
	return *r.text(last), id
}

// reusedArray reads the length of an array, and returns that many elements from the spare capacity of store, which all
// arrays of one type in a message share. The elements are not cleared, so the caller must overwrite them.
func reusedArray[T any](r *scanner, store *[]T) []T {
	n := r.length()
	at := len(*store)
	switch {
	case n == 0:
		return nil
	case at+n > fastElementsMax:
		r.decline()
		return nil
	case at+n > cap(*store): // nothing is copied, since the message's earlier arrays keep the old memory
		*store = make([]T, min(at+n+cap(*store), fastElementsMax))
	}
	*store = (*store)[:at+n]
	return (*store)[at : at+n : at+n]
}

// Extend grows a list of a reused message by one element, and returns that element. The element is not cleared, so the
// caller can reuse the memory of its nested lists.
func Extend[T any](list *[]T) *T {
	n := len(*list)
	*list = slices.Grow(*list, 1)[:n+1]
	return &(*list)[n]
}
