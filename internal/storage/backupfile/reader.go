package backupfile

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/klauspost/compress/s2"
)

// A frame's buffer starts with at most growBytes, and then grows by up to growFactor times the bytes received. A false
// length in a header thus cannot force a large allocation.
const growBytes, growFactor = 2 << 20, 15

// Damaged returns an error that wraps ErrDamaged.
func Damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// Reader reads the frames of a backup stream, and checks their checksums and their order.
type Reader struct {
	// Header is that of the last frame of KindHeader.
	Header Header

	r          *bufio.Reader
	offset     int64
	chain      uint32 // the running checksum of all frame headers so far
	last       Kind
	compressed []byte // a buffer for a payload before its decompression
}

// NewReader returns a reader of a stream that ends where r does.
func NewReader(r io.Reader) *Reader { return &Reader{r: bufio.NewReader(r)} }

// Offset returns how many bytes have been read.
func (r *Reader) Offset() int64 { return r.offset }

// Next returns the next frame, for whose payload it reuses buf. It returns io.EOF once the whole stream has proved
// complete. The reader must not be used after an error.
func (r *Reader) Next(buf []byte) (kind Kind, payload []byte, err error) {
	if r.offset == 0 {
		if err := r.readMagic(); err != nil {
			return 0, nil, err
		}
	}

	at := r.offset
	if kind, payload, err = r.readFrame(buf[:0]); err != nil {
		return 0, nil, err
	}
	r.last = kind
	switch kind {
	case KindHeader:
		r.Header = Header{}
		if err := json.Unmarshal(payload, &r.Header); err != nil {
			return 0, nil, Damaged("the header at byte %d: %v", at, err)
		}
	case kindEnd:
		if _, err := r.r.ReadByte(); err != nil {
			return kind, payload, err // io.EOF, if the stream ends here as it should
		}
		return kind, payload, Damaged("there are bytes after its end, at byte %d", r.offset)
	}
	return kind, payload, nil
}

// follows reports whether a frame of this kind may come after one of the kind last, which is 0 at the start.
func (k Kind) follows(last Kind) bool {
	switch k {
	case KindHeader:
		return true
	case KindZnodes:
		return last == KindHeader || last == KindZnodes
	case KindBatches:
		return last == KindPartition || last == KindBatches
	case KindPartition, kindEnd:
		return last != 0
	}
	return false
}

func (r *Reader) readMagic() error {
	b, err := r.append(nil, len(Magic)+1)
	switch {
	case err != nil:
		return err
	case string(b[:len(Magic)]) != Magic:
		return Damaged("it begins with %q, not with %q", b[:len(Magic)], Magic)
	case b[len(Magic)] != version:
		return Damaged("it is of version %d, and this release reads version %d", b[len(Magic)], version)
	}
	r.chain = crc32.Checksum(b, castagnoli)
	return nil
}

// readFrame reads and checks one frame, and returns its payload in buf.
func (r *Reader) readFrame(buf []byte) (Kind, []byte, error) {
	at := r.offset
	head, err := r.append(make([]byte, 0, frameHeader), frameHeader)
	if err != nil {
		return 0, nil, err
	}

	field := func(position int) uint32 { return binary.BigEndian.Uint32(head[position:]) }
	r.chain = crc32.Update(r.chain, castagnoli, head[:chainAt])
	if r.chain != field(chainAt) {
		return 0, nil, Damaged("the checksum of the frame's header at byte %d is wrong", at)
	}

	kind := Kind(head[kindAt])
	codec := head[codecAt]
	stored := int64(field(storedAt)) // the payload's size in the stream
	length := int64(field(lengthAt)) // its size after decompression
	plain := codec == codecNone && stored == length
	// No Snappy block expands by more than expansionMax, so a greater length is false.
	compressed := codec == codecSnappy && stored < length && length <= stored*expansionMax
	switch {
	case !kind.follows(r.last):
		return 0, nil, Damaged("the frame at byte %d is of kind %q, after one of kind %q", at, byte(kind), byte(r.last))
	case length > kind.bytesMax():
		return 0, nil, Damaged("the frame at byte %d has %d bytes, and one of kind %q has %d at most", at, length, byte(kind), kind.bytesMax())
	case !plain && !compressed:
		return 0, nil, Damaged("the frame at byte %d has codec %d, and %d bytes for %d", at, codec, stored, length)
	}

	if plain {
		payload, err := r.readStored(buf, int(stored), field(checksumAt), at)
		return kind, payload, err
	}
	if r.compressed, err = r.readStored(r.compressed, int(stored), field(checksumAt), at); err != nil {
		return 0, nil, err
	}
	payload, ok := decompress(buf, r.compressed, int(length))
	if !ok {
		return 0, nil, Damaged("the frame at byte %d cannot be decompressed", at)
	}
	return kind, payload, nil
}

// readStored reads the n stored bytes of a frame into buf, and verifies their checksum.
func (r *Reader) readStored(buf []byte, n int, checksum uint32, frameAt int64) ([]byte, error) {
	buf, err := r.append(buf[:0], n)
	if err != nil {
		return nil, err
	}
	if crc32.Checksum(buf, castagnoli) != checksum {
		return nil, Damaged("the checksum of the frame at byte %d is wrong", frameAt)
	}
	return buf, nil
}

// decompress decodes a Snappy block into buf. It fails, before it allocates, if the block announces another length.
func decompress(buf, block []byte, length int) (payload []byte, ok bool) {
	if n, err := s2.DecodedLen(block); err != nil || n != length {
		return nil, false
	}
	payload, err := s2.Decode(grow(buf, length)[:length], block)
	return payload, err == nil
}

// append appends n bytes of the stream. Memory grows with what has arrived.
func (r *Reader) append(b []byte, n int) ([]byte, error) {
	for n > 0 {
		step := min(n, max(growBytes, growFactor*len(b)))
		b = grow(b, step)
		got, err := io.ReadFull(r.r, b[len(b):len(b)+step])
		b = b[:len(b)+got]
		n -= got
		r.offset += int64(got)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return nil, Damaged("it is cut off at byte %d", r.offset)
		} else if err != nil {
			return nil, err
		}
	}
	return b, nil
}

// grow is slices.Grow that adds no spare capacity to a large buffer.
func grow(b []byte, n int) []byte {
	if len(b)+n <= max(cap(b), LargeBytes/2) {
		return slices.Grow(b, n)
	}
	return append(make([]byte, 0, len(b)+n), b...)
}
