package codec

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/klauspost/compress/s2"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// The xerial framing (snappy-java's SnappyOutputStream): a header, then blocks,
// each with its compressed length.
//
//	82 'S' 'N' 'A' 'P' 'P' 'Y' 00 | version int32 = 1 | compatible int32 = 1
//	{ length int32 | snappy block }
var (
	xerialMagic  = []byte{0x82, 'S', 'N', 'A', 'P', 'P', 'Y', 0}
	xerialHeader = append(bytes.Clone(xerialMagic), 0, 0, 0, 1, 0, 0, 0, 1)
)

// xerialBlock is how much is compressed at a time: snappy-java's block size.
const xerialBlock = 32 << 10

func compressXerial(dst, src []byte) []byte {
	dst = append(dst, xerialHeader...)
	for len(src) > 0 {
		block := src[:min(xerialBlock, len(src))]
		src = src[len(block):]
		at := len(dst)
		need := 4 + s2.MaxEncodedLen(len(block))
		dst = grow(dst, need)
		// EncodeSnappy writes into the capacity it is given: no allocation.
		out := s2.EncodeSnappy(dst[at+4:at+need], block)
		binary.BigEndian.PutUint32(dst[at:at+4], uint32(len(out)))
		dst = dst[:at+4+len(out)]
	}
	return dst
}

// grow returns dst with n more bytes of length.
func grow(dst []byte, n int) []byte {
	if cap(dst)-len(dst) >= n {
		return dst[:len(dst)+n]
	}
	out := make([]byte, len(dst)+n, max(2*cap(dst), len(dst)+n))
	copy(out, dst)
	return out
}

var (
	errShort  = errors.New("ends early")
	errLength = errors.New("bad length")
	errS2     = errors.New("a copy with offset 0: that is S2, not snappy")
)

// decompressSnappy appends at most limit decoded bytes to dst. Producers send either the xerial framing or one bare
// block. With portableOnly it refuses input that Java's decoder could not read.
func decompressSnappy(dst, src []byte, limit int, strict strictness) ([]byte, error) {
	if !bytes.HasPrefix(src, xerialMagic) {
		return snappyBlock(dst, src, limit, strict)
	}
	if len(src) < len(xerialHeader) {
		return dst, corrupt(batch.Snappy, errShort)
	}

	src = src[len(xerialHeader):]
	start := len(dst)
	for len(src) > 0 {
		if len(src) < 4 {
			return dst, corrupt(batch.Snappy, errShort)
		}
		n := binary.BigEndian.Uint32(src)
		src = src[4:]
		if uint64(n) > uint64(len(src)) {
			return dst, corrupt(batch.Snappy, errLength)
		}
		var err error
		if dst, err = snappyBlock(dst, src[:n], limit-(len(dst)-start), strict); err != nil {
			return dst, err
		}
		src = src[n:]
	}
	return dst, nil
}

func snappyBlock(dst, src []byte, limit int, strict strictness) ([]byte, error) {
	n, err := s2.DecodedLen(src)
	if errors.Is(err, s2.ErrTooLarge) { // the length does not fit into an int of 32 bits
		return dst, ErrTooLarge
	}
	if err != nil {
		return dst, corrupt(batch.Snappy, err)
	}
	if n > limit {
		return dst, ErrTooLarge
	}
	if strict == portableOnly && hasS2Repeat(src) {
		return dst, corrupt(batch.Snappy, errS2)
	}
	at := len(dst)
	out := grow(dst, n)
	if _, err := s2.Decode(out[at:at+n:at+n], src); err != nil {
		return dst, corrupt(batch.Snappy, err)
	}
	return out, nil
}

// A snappy block is its decoded length and then elements. The low two bits of an element's first byte, the tag, give
// its kind: literal bytes, or a copy of earlier output whose offset follows in 1, 2 or 4 bytes.
const (
	snappyLiteral = iota
	snappyCopy1
	snappyCopy2
	snappyCopy4
)

// snappyLongLiteral is the first value of a literal tag's upper six bits that is not the length less one. The values 60
// to 63 say that this number follows in 1 to 4 bytes.
const snappyLongLiteral = 60

// hasS2Repeat reports whether a block has a short copy with offset 0. Our decoder reads S2, an extension of snappy that
// allows this element, but Java's decoder does not. Other faults are left to the decoder.
func hasS2Repeat(b []byte) bool {
	const kindAndOffsetBits = 0b1110_0011 // the tag of a snappyCopy1 holds the offset's three high bits

	_, at := binary.Uvarint(b) // the decoded length
	for at >= 0 && at+1 < len(b) {
		tag := b[at]
		if tag&kindAndOffsetBits == snappyCopy1 && b[at+1] == 0 {
			return true
		}
		size := int(snappyElementSize[tag])
		if size == 0 { // a long literal
			var length [4]byte
			width := copy(length[:(tag>>2)-snappyLongLiteral+1], b[at+1:])
			literals := 1 + int(min(int64(binary.LittleEndian.Uint32(length[:])), int64(len(b))))
			size = 1 + width + literals
		}
		at += size
	}
	return false
}

// snappyElementSize is the size of an element by its tag, or 0 for a long literal.
var snappyElementSize = func() (sizes [256]uint8) {
	for tag := range sizes {
		switch kind, n := tag&3, tag>>2; {
		case kind != snappyLiteral:
			sizes[tag] = [...]uint8{snappyCopy1: 2, snappyCopy2: 3, snappyCopy4: 5}[kind]
		case n < snappyLongLiteral:
			sizes[tag] = uint8(2 + n) // the tag and n+1 bytes
		}
	}
	return sizes
}()
