package batch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
)

// A leader validates every record that a producer sends, so this file does that without decoding them. A record is its
// length, a byte of attributes, a timestamp delta, an offset delta, key, value and headers. All numbers and lengths are
// zigzag varints: n is stored as 2n, and negative numbers are odd.

// Inspect reads every record in section, which is [Section] of a batch with header h, decompressed if the batch is
// compressed, and returns their earliest and latest timestamps (milliseconds). It accepts only what a producer may
// send: at least one record, with offset deltas from 0 on without a gap, as many as the header says. Every error wraps
// ErrCorrupt.
func Inspect(h *Header, section []byte) (earliest, latest int64, err error) {
	if h.Count <= 0 || int64(h.Count) != int64(h.LastOffsetDelta)+1 {
		return 0, 0, fmt.Errorf("%w: %d records, last offset delta %d", ErrCorrupt, h.Count, h.LastOffsetDelta)
	}
	low, high, ok := walk(section, int64(h.Count))
	if !ok || sumOverflows(h.BaseTimestamp, low) || sumOverflows(h.BaseTimestamp, high) {
		return 0, 0, h.explain(section)
	}
	if h.IsLogAppendTime() {
		return h.MaxTimestamp, h.MaxTimestamp, nil
	}
	return h.BaseTimestamp + low, h.BaseTimestamp + high, nil
}

// sumOverflows reports whether base+delta does not fit an int64.
func sumOverflows(base, delta int64) bool {
	if delta < 0 {
		return base < math.MinInt64-delta
	}
	return base > math.MaxInt64-delta
}

// LargestRecord returns the size of the largest record, without its length prefix, in a section that Inspect accepts.
func LargestRecord(section []byte) (size int) {
	for at := 0; at < len(section); {
		n, body := longVarint(section, at)
		at = skipBytes(section, body, n)
		size = max(size, at-body)
	}
	return size
}

// explain returns a detailed error for records that Inspect has rejected, by reading them again with a Reader.
func (h *Header) explain(section []byte) error {
	r := NewReader(*h, section)
	for want := h.BaseOffset; r.Next(); want++ {
		if got := r.rec.Offset; got != want {
			return fmt.Errorf("%w: offset delta %d, want %d", ErrCorrupt, got-h.BaseOffset, want-h.BaseOffset)
		}
	}
	if r.err == nil {
		return fmt.Errorf("%w: records", ErrCorrupt)
	}
	return r.err
}

// Intact reports whether buf begins with a complete batch whose CRC matches. If so, an invalid header is the sender's
// fault and not corruption.
func Intact(buf []byte) bool {
	if len(buf) < HeaderLen {
		return false
	}
	end := int64(int32(binary.BigEndian.Uint32(buf[lengthAt:]))) + prefixLen
	return end >= HeaderLen && end <= int64(len(buf)) &&
		crc32.Checksum(buf[crcFrom:end], castagnoli) == binary.BigEndian.Uint32(buf[crcAt:])
}

// walk validates count records, which must fill b, and returns the lowest and highest timestamp delta. It takes a
// quarter of a Reader's time, which matters because a leader validates every record that it appends.
//
// Varints stay zigzag encoded where possible. An overrun is detected only at the end of a record, which is safe because
// positions only grow, and the helpers tolerate a position beyond b. Each field tries shortVarint and then longVarint
// in place, because the compiler would not inline a function that combines them.
func walk(b []byte, count int64) (low, high int64, ok bool) {
	low, high = math.MaxInt64, math.MinInt64
	recordEnd := 0
	for index := range uint64(count) {
		length, bodyAt := shortVarint(b, recordEnd)
		if bodyAt == notShort {
			length, bodyAt = longVarint(b, recordEnd)
		}
		recordEnd = skipBytes(b, bodyAt, length)
		if length == nullLength || recordEnd > len(b) {
			return 0, 0, false
		}

		timeDelta, offsetAt := shortVarint(b, bodyAt+1) // after the attributes, which are unused
		if offsetAt == notShort {
			timeDelta, offsetAt = longVarint(b, bodyAt+1)
		}
		offsetDelta, offsetEnd := shortVarint(b, offsetAt)
		if offsetEnd == notShort {
			offsetDelta, offsetEnd = longVarint(b, offsetAt)
		}
		if offsetDelta != index*2 {
			return 0, 0, false
		}
		millis := int64(timeDelta>>1) ^ -int64(timeDelta&1) // undoes the zigzag
		low, high = min(low, millis), max(high, millis)

		keyLength, keyAt := shortVarint(b, offsetEnd)
		if keyAt == notShort {
			keyLength, keyAt = longVarint(b, offsetEnd)
		}
		keyEnd := skipBytes(b, keyAt, keyLength)

		valueLength, valueAt := shortVarint(b, keyEnd)
		if valueAt == notShort {
			valueLength, valueAt = longVarint(b, keyEnd)
		}
		valueEnd := skipBytes(b, valueAt, valueLength)

		headerCount, headersEnd := shortVarint(b, valueEnd)
		if headersEnd == notShort {
			headerCount, headersEnd = longVarint(b, valueEnd)
		}
		if headerCount != 0 {
			headersEnd = skipHeaders(b, headersEnd, headerCount)
		}
		if headersEnd != recordEnd {
			return 0, 0, false
		}
	}
	return low, high, recordEnd == len(b)
}

// nullLength is the length of a null, -1, zigzag encoded.
const nullLength = 1

// skipBytes returns the end of a field that begins at b[at] and has the zigzag-encoded length n. For an invalid length
// it returns a position beyond b.
func skipBytes(b []byte, at int, n uint64) int {
	if n&1 == 0 && n/2 <= uint64(len(b)) {
		return at + int(n/2)
	}
	if n == nullLength {
		return at
	}
	return len(b) + 1
}

// skipHeaders is like skipBytes for record headers, whose zigzag-encoded count is n.
func skipHeaders(b []byte, at int, n uint64) int {
	if n&1 != 0 || n/2 > uint64(len(b)) {
		return len(b) + 1
	}
	for range n / 2 {
		keyLength, keyAt := longVarint(b, at)
		if keyLength == nullLength || keyAt > len(b) {
			return len(b) + 1
		}
		valueLength, valueAt := longVarint(b, skipBytes(b, keyAt, keyLength))
		at = skipBytes(b, valueAt, valueLength)
	}
	return at
}

// notShort is the position that shortVarint returns if the varint is too long for it, or too near the end of b.
const notShort = 0

// shortVarint reads a varint of one or two bytes at b[at], and returns where it ends, or notShort. It is small enough
// to be inlined.
func shortVarint(b []byte, at int) (v uint64, next int) {
	if at+1 < len(b) {
		v, next = uint64(b[at]), at+1
		if v >= 0x80 {
			v, next = v&0x7f|uint64(b[next])<<7, at+2
			if v >= 1<<14 { // the second byte has its continuation bit set too
				next = notShort
			}
		}
	}
	return v, next
}

// longVarint reads any varint at b[at] and returns where it ends, or a place
// beyond the end of b if there is none.
func longVarint(b []byte, at int) (v uint64, next int) {
	if at >= len(b) {
		return 0, len(b) + 1
	}
	v, n := binary.Uvarint(b[at:])
	if n <= 0 {
		return 0, len(b) + 1
	}
	return v, at + n
}
