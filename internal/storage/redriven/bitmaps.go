package redriven

import (
	"encoding/base64"
	"encoding/binary"
	"math"
	"strings"
)

// Erasing one tenant's dead letters among those of many others leaves a range for each letter. The second format then
// needs about one bit for each offset. After bitmapFormat it has a list of items in base64. An item is:
//
//	uvarint  its distance from the end of the item before it, or from the committed offset
//	uvarint  twice the number of offsets that it covers, plus 1 for a bitmap
//	bytes    only for a bitmap: a bit for each of those offsets, the lowest first
//
// An item without a bitmap is a range. The ranges within one chunk of offsets become a bitmap if that is shorter.
//
// Dots pad the text to more than RangesBytesMax. So its length alone tells the format, and a broker that does not know
// the format refuses it as too long.

const (
	bitmapFormat = "v2."
	padding      = "."
	chunkOffsets = 1 << 16
)

func (r *Set) encodeBitmaps() string {
	var items []byte
	at := r.start
	for rest := r.bounds; len(rest) > 0; {
		chunkEnd := rest[0] | (chunkOffsets - 1) // its last offset
		n := 2
		for n < len(rest) && rest[n+1]-1 <= chunkEnd {
			n += 2
		}
		items = appendChunk(items, at, rest[:n])
		at = rest[n-1]
		rest = rest[n:]
	}

	text := bitmapFormat + base64.RawURLEncoding.EncodeToString(items)
	return text + strings.Repeat(padding, max(RangesBytesMax+1-len(text), 0))
}

// appendChunk appends the items of some ranges. at is the end of the item before them.
func appendChunk(items []byte, at int64, bounds []int64) []byte {
	first := bounds[0]
	length := bounds[len(bounds)-1] - first
	items = binary.AppendUvarint(items, uint64(first-at))
	begin := len(items)

	for i := 0; i < len(bounds); i += 2 {
		if i > 0 {
			items = binary.AppendUvarint(items, uint64(bounds[i]-bounds[i-1]))
		}
		items = binary.AppendUvarint(items, uint64(bounds[i+1]-bounds[i])<<1)
	}
	const lengthBytesMax = 3 // of a bitmap
	if int64(len(items)-begin) <= lengthBytesMax+length/8+1 {
		return items
	}

	bitmap := make([]byte, (length+7)/8)
	for i := 0; i < len(bounds); i += 2 {
		for bit := bounds[i] - first; bit < bounds[i+1]-first; bit++ {
			bitmap[bit/8] |= 1 << (bit % 8)
		}
	}
	items = binary.AppendUvarint(items[:begin], uint64(length)<<1|1)
	return append(items, bitmap...)
}

// parseBitmaps adds the items in the text after bitmapFormat, and reports whether they are valid.
func (r *Set) parseBitmaps(text string) bool {
	items, err := base64.RawURLEncoding.DecodeString(strings.TrimRight(text, padding))
	if err != nil || len(items) == 0 {
		return false
	}

	for at := r.start; len(items) > 0; {
		distance, n := binary.Uvarint(items)
		if n <= 0 || distance > uint64(math.MaxInt64-at) {
			return false
		}
		at += int64(distance)
		size, m := binary.Uvarint(items[n:])
		length := int64(size >> 1)
		if m <= 0 || length == 0 || length > math.MaxInt64-at {
			return false
		}
		items = items[n+m:]

		if isRange := size&1 == 0; isRange {
			r.extend(at, at+length)
		} else if length > chunkOffsets || length > 8*int64(len(items)) {
			return false
		} else {
			r.extendByBitmap(at, length, items)
			items = items[(length+7)/8:]
		}
		at += length
	}
	return true
}

func (r *Set) extendByBitmap(first, length int64, bitmap []byte) {
	for bit := range length {
		if bitmap[bit/8]&(1<<(bit%8)) != 0 {
			r.extend(first+bit, first+bit+1)
		}
	}
}
