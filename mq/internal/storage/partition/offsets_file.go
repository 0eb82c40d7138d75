package partition

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// Offset is an offset of some partition, as SaveOffsets keeps it.
type Offset struct {
	TopicID   [16]byte
	Partition int32
	Offset    int64
}

// offsetBytes is the size of a stored Offset.
const offsetBytes = 16 + 4 + 8

// SaveOffsets writes offsets, such as a data directory's high watermarks, to a file, atomically and durably.
func SaveOffsets(fsys vfs.FS, name string, offsets []Offset) error {
	return vfs.WriteFile(fsys, name, frameFile(offsetsMagic, formatV1, func(b []byte) []byte {
		b = slices.Grow(b, len(offsets)*offsetBytes+4)
		for _, o := range offsets {
			b = append(b, o.TopicID[:]...)
			b = binary.BigEndian.AppendUint32(b, uint32(o.Partition))
			b = binary.BigEndian.AppendUint64(b, uint64(o.Offset))
		}
		return b
	}))
}

// LoadOffsets reads what SaveOffsets wrote. A missing file holds none; a damaged one gives an ErrCorrupt.
func LoadOffsets(fsys vfs.FS, name string) ([]Offset, error) {
	b, err := vfs.ReadFile(fsys, name, stateFileMax)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if _, b, err = unframeFile(offsetsMagic, formatV1, b); err != nil {
		return nil, err
	}
	if len(b)%offsetBytes != 0 {
		return nil, fmt.Errorf("%w: offsets file of %d bytes", ErrCorrupt, len(b))
	}
	out := make([]Offset, 0, len(b)/offsetBytes)
	for ; len(b) > 0; b = b[offsetBytes:] {
		o := Offset{Partition: int32(binary.BigEndian.Uint32(b[16:])), Offset: int64(binary.BigEndian.Uint64(b[20:]))}
		copy(o.TopicID[:], b)
		if o.Offset < 0 || o.Partition < 0 || o.Offset == math.MaxInt64 {
			return nil, fmt.Errorf("%w: offset %d of partition %d", ErrCorrupt, o.Offset, o.Partition)
		}
		out = append(out, o)
	}
	return out, nil
}
