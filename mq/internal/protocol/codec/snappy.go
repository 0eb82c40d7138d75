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

// hasS2Repeat reports whether a block uses the one element that S2 adds to snappy: a short copy with offset 0. Other
// faults are left to the decoder.
func hasS2Repeat(b []byte) bool {
	_, at := binary.Uvarint(b) // the decoded length
	for at >= 0 && at+1 < len(b) {
		tag := b[at]
		if tag&0xe3 == 1 && b[at+1] == 0 {
			return true
		}
		size := int(snappyElementSize[tag])
		if size == 0 { // literals, whose length less one is in the next 1 to 4 bytes
			var length [4]byte
			n := copy(length[:tag>>2-59], b[at+1:])
			size = 2 + n + int(min(int64(binary.LittleEndian.Uint32(length[:])), int64(len(b))))
		}
		at += size
	}
	return false
}

// snappyElementSize is the size of an element by its tag, 0 if the tag does not tell.
var snappyElementSize = func() (sizes [256]uint8) {
	for tag := range sizes {
		switch kind, n := tag&3, tag>>2; {
		case kind != 0:
			sizes[tag] = [...]uint8{1: 2, 2: 3, 3: 5}[kind]
		case n < 60:
			sizes[tag] = uint8(2 + n)
		}
	}
	return sizes
}()
