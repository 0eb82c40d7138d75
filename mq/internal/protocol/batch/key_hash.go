package batch

import "encoding/binary"

// PartitionOfKey returns the partition among n > 0 to which Kafka's Java client sends a key.
func PartitionOfKey(key []byte, n int32) int32 { return int32(Murmur2(key)&0x7fffffff) % n }

// Murmur2 is the hash of Kafka's clients: MurmurHash2 with Kafka's seed.
func Murmur2(b []byte) uint32 {
	const (
		seed = 0x9747b28c
		m    = 0x5bd1e995
		r    = 24
	)
	h := seed ^ uint32(len(b))
	for ; len(b) >= 4; b = b[4:] {
		k := binary.LittleEndian.Uint32(b)
		k *= m
		k ^= k >> r
		h = h*m ^ k*m
	}

	switch len(b) {
	case 3:
		h ^= uint32(b[2]) << 16
		fallthrough
	case 2:
		h ^= uint32(b[1]) << 8
		fallthrough
	case 1:
		h = (h ^ uint32(b[0])) * m
	}
	h ^= h >> 13
	h *= m
	return h ^ h>>15
}
