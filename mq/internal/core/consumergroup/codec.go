package consumergroup

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/binread"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// This file has the primitives for the groups' records in __consumer_offsets. Their values are flexible (KIP-482):
// lengths are varints, one more than the length where null is possible, and structures end with tagged fields. Their
// keys are not.

// noTags is the count of tagged fields that ends a structure without any.
const noTags = 0

// assignedEpochsTag is the tagged field of a topic that has the epochs in which its partitions were assigned.
const assignedEpochsTag = 0

// newValue begins a record's value with its version, which is always 0.
func newValue() []byte { return []byte{0, 0} }

func appendLen(b []byte, n int) []byte { return binary.AppendUvarint(b, uint64(n)+1) }

func appendText(b []byte, s string) []byte { return append(appendLen(b, len(s)), s...) }

// appendOptional writes null for an empty string.
func appendOptional(b []byte, s string) []byte {
	if s == "" {
		return append(b, 0)
	}
	return appendText(b, s)
}

func appendTexts(b []byte, list []string) []byte {
	b = appendLen(b, len(list))
	for _, s := range list {
		b = appendText(b, s)
	}
	return b
}

func appendInt32(b []byte, n int32) []byte { return binary.BigEndian.AppendUint32(b, uint32(n)) }
func appendInt64(b []byte, n int64) []byte { return binary.BigEndian.AppendUint64(b, uint64(n)) }

// appendTag writes one tagged field. The caller has already written the number of fields.
func appendTag(b []byte, tag uint64, value []byte) []byte {
	b = binary.AppendUvarint(b, tag)
	return append(binary.AppendUvarint(b, uint64(len(value))), value...)
}

// appendOwned writes sorted partitions grouped by topic. appendTags writes the tagged fields that end each topic; it is
// withEpochs or withoutEpochs.
func appendOwned(b []byte, list []ownedPartition, appendTags func([]byte, []ownedPartition) []byte) []byte {
	topics := 0
	for i := range list {
		if i == 0 || list[i].Topic != list[i-1].Topic {
			topics++
		}
	}

	b = appendLen(b, topics)
	for len(list) > 0 {
		n := slices.IndexFunc(list, func(p ownedPartition) bool { return p.Topic != list[0].Topic })
		if n < 0 {
			n = len(list)
		}
		b = appendLen(append(b, list[0].Topic[:]...), n)
		for _, p := range list[:n] {
			b = appendInt32(b, p.Index)
		}
		b = appendTags(b, list[:n])
		list = list[n:]
	}
	return b
}

func withEpochs(b []byte, ofTopic []ownedPartition) []byte {
	epochs := appendLen(nil, len(ofTopic))
	for _, p := range ofTopic {
		epochs = appendInt32(epochs, p.assignedEpoch)
	}
	b = append(b, 1) // the count of tagged fields
	return appendTag(b, assignedEpochsTag, epochs)
}

func withoutEpochs(b []byte, _ []ownedPartition) []byte { return append(b, noTags) }

// errTruncated is returned for a record that is truncated or contains an impossible length.
var errTruncated = errors.New("consumergroup: a record is cut, or damaged")

// reader decodes a record.
type reader struct{ binread.Reader }

func newReader(b []byte) reader { return reader{binread.New(b, errTruncated)} }

func (r *reader) int8() int8   { return int8(r.Uint8()) }
func (r *reader) int16() int16 { return int16(r.Uint16()) }
func (r *reader) int32() int32 { return int32(r.Uint32()) }
func (r *reader) int64() int64 { return int64(r.Uint64()) }

// length reads an array's length, and checks that so many elements of size bytes can follow. It returns 0 for null.
func (r *reader) length(size int) int64 {
	v := r.Uvarint()
	if v == 0 || !r.Require(v-1 <= uint64(r.Len()/size)) {
		return 0
	}
	return int64(v - 1)
}

func (r *reader) text() string { return string(r.Bytes(r.length(1))) }

// keyText reads a string of a key, whose length has 16 bits.
func (r *reader) keyText() string { return string(r.Bytes(int64(r.int16()))) }

func (r *reader) texts() []string {
	var out []string
	for range r.length(1) {
		out = append(out, r.text())
	}
	return out
}

func (r *reader) int32s() []int32 {
	var out []int32
	for range r.length(4) {
		out = append(out, r.int32())
	}
	return out
}

// tags reads tagged fields, and calls fn with each.
func (r *reader) tags(fn func(tag uint64, value *reader)) {
	for n := r.Uvarint(); n > 0 && r.Err() == nil; n-- {
		tag := r.Uvarint()
		value := newReader(r.Bytes(r.Count(1))) // the size is a plain varint, since a field cannot be null
		if r.Err() != nil {
			return
		}
		fn(tag, &value)
		r.Require(value.Err() == nil)
	}
}

func skipTag(uint64, *reader) {}

// owned decodes the output of appendOwned, and returns the partitions sorted and without duplicates.
func (r *reader) owned() []ownedPartition {
	var out []ownedPartition
	for range r.length(18) { // a topic has at least its id of 16 bytes, a length and a count of tags
		var id zklayout.ID
		copy(id[:], r.Bytes(int64(len(id))))
		var epochs []int32
		indexes := r.int32s()
		r.tags(func(tag uint64, value *reader) {
			if tag == assignedEpochsTag {
				epochs = value.int32s()
			}
		})
		for i, index := range indexes {
			p := ownedPartition{Partition: Partition{id, index}}
			if i < len(epochs) {
				p.assignedEpoch = epochs[i]
			}
			if index >= 0 {
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, func(a, b ownedPartition) int { return a.compare(b.Partition) })
	return slices.CompactFunc(out, func(a, b ownedPartition) bool { return a.Partition == b.Partition })
}
