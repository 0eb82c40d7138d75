// Package crcfix finds the one wrong byte that explains a CRC-32C mismatch.
//
// If exactly one of some thousand bytes is wrong, the result is right. If more are wrong, about one call in 2^24/n for
// n bytes finds an explanation by chance, and that is wrong. So the result serves for small structures that are
// validated further, and as a hint; it must never be handed out as a user's data.
package crcfix

import "hash/crc32"

// bytesMax is the greatest length at which find searches.
const bytesMax = 1 << 20

var (
	table = crc32.MakeTable(crc32.Castagnoli)
	// byTop maps the top byte of a table entry, which is unique, to its index.
	byTop = func() (index [256]byte) {
		for i, entry := range table {
			index[entry>>24] = byte(i)
		}
		return index
	}()
)

// find takes the checksum that n bytes have and the one that is stored with them. It returns the position of a byte and
// the mask to XOR it with so that the two agree. ok is false if no such byte exists, or more than one.
func find(n int, computed, stored uint32) (at int, mask byte, ok bool) {
	syndrome := computed ^ stored
	if syndrome == 0 || n > bytesMax {
		return 0, 0, false
	}
	// A CRC is linear: the syndrome is the checksum of the error alone. Run the register backwards over the zeros that
	// follow the wrong byte, until it holds that byte's table entry.
	for i := n - 1; i >= 0; i-- {
		b := byTop[syndrome>>24]
		if table[b] == syndrome {
			if ok {
				return 0, 0, false
			}
			at = i
			mask = b
			ok = true
		}
		syndrome = (syndrome^table[b])<<8 | uint32(b)
	}
	return at, mask, ok
}

// Mend corrects one wrong byte in body or in its stored checksum, and reports whether body is then right. computed is
// the checksum of body as it is.
func Mend(body []byte, computed, stored uint32) bool {
	for shift := 0; shift < 32; shift += 8 {
		if (computed^stored)&^(0xff<<shift) == 0 {
			return true // the checksums differ in one byte at most, so the stored one is damaged and body is right
		}
	}
	at, mask, ok := find(len(body), computed, stored)
	if ok {
		body[at] ^= mask
	}
	return ok
}
