package wire

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ReusedTags builds the tagged fields of one message after another. kmsg keeps them in a map, which is costly to make
// and cannot be emptied, so ReusedTags keeps the map for as long as the same tags come. The zero value is ready.
type ReusedTags struct {
	keys, lastKeys []uint32
	values         [][]byte
	last           kmsg.Tags
}

// Set adds a field to the next result of Take.
func (t *ReusedTags) Set(tag uint32, value []byte) {
	t.keys = append(t.keys, tag)
	t.values = append(t.values, value)
}

// Take returns the fields that were set since its last call. They are valid until the next.
func (t *ReusedTags) Take() kmsg.Tags {
	if len(t.keys) == 0 {
		return kmsg.Tags{}
	}
	if !slices.Equal(t.keys, t.lastKeys) {
		t.last = kmsg.Tags{}
	}
	for i, key := range t.keys {
		t.last.Set(key, t.values[i])
	}
	clear(t.values)
	t.values = t.values[:0]
	t.keys, t.lastKeys = t.lastKeys, t.keys
	t.keys = t.keys[:0]
	return t.last
}
