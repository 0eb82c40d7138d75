package tree

import (
	"encoding/binary"
	"math/bits"
)

// The digest is a sum modulo 2^64 of one hash per znode, session and property, like AdHash: order does not matter and a
// change costs one subtraction and one addition. It finds servers that differ by mistake; it is no defence against
// somebody who searches for collisions. Its definition is part of the snapshot format and of what servers compare.

const (
	mixA = 0xa0761d6478bd642f
	mixB = 0xe7037ed1a0b428db
	mixC = 0x8ebc6af09c88c6e3
)

func mix(a, b uint64) uint64 {
	hi, lo := bits.Mul64(a, b)
	return hi ^ lo
}

// hashBytes hashes s, in the manner of wyhash: 16 bytes a multiplication.
func hashBytes[T string | []byte](s T) uint64 {
	h := uint64(len(s)) ^ mixC
	for len(s) > 16 {
		b := []byte(s[:16])
		h = mix(binary.LittleEndian.Uint64(b)^mixA, binary.LittleEndian.Uint64(b[8:])^h)
		s = s[16:]
	}
	var tail [16]byte
	copy(tail[:], s)
	return mix(binary.LittleEndian.Uint64(tail[:8])^mixA^h, binary.LittleEndian.Uint64(tail[8:])^mixB)
}

// hashData hashes a znode's data. Null and empty data hash differently.
func hashData(b []byte) uint64 {
	if b == nil {
		return mixB
	}
	return hashBytes(b)
}

// nodeSum hashes everything about v that two servers must agree on, given the hashes of its path and its data. Children
// count through their own sums.
func nodeSum(pathSum, dataSum uint64, v *version) uint64 {
	h := mix(pathSum^mixA, dataSum^mixB)
	h = mix(h^uint64(v.czxid), uint64(v.mzxid)^mixA)
	h = mix(h^uint64(v.pzxid), uint64(v.ctime)^mixB)
	h = mix(h^uint64(v.mtime), uint64(v.owner)^mixC)
	h = mix(h^(uint64(uint32(v.version))<<32|uint64(uint32(v.childrenCreated))), uint64(uint32(v.aversion))<<8|uint64(v.kind)^mixA)
	if v.acl != nil {
		h = mix(h^v.acl.sum, mixC)
	}
	return h
}

// updateDigest brings the digest up to date with a change of v, the newest version of e.
func (t *Tree) updateDigest(e *entry, v *version) {
	sum := nodeSum(e.pathSum, v.dataSum, v)
	t.digest += sum - v.sum
	v.sum = sum
}
