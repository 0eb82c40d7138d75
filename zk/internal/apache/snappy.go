package apache

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/klauspost/compress/s2"
)

// snappyReader reads what snappy-java's SnappyOutputStream wrote:
//
//	82 'S' 'N' 'A' 'P' 'P' 'Y' 00 | version int32 | compatible int32
//	{ length int32 | snappy block }
type snappyReader struct {
	in         *bufio.Reader
	headerRead bool   // has been read
	rest       []byte // of the block
}

const (
	snappyMagic    = "\x82SNAPPY\x00"
	snappyBlockMax = 1 << 20 // 32 KiB are written
)

func (r *snappyReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if err := r.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// fill reads a block. It is io.EOF if there is no more.
func (r *snappyReader) fill() error {
	if !r.headerRead {
		var b [len(snappyMagic) + 8]byte
		if _, err := io.ReadFull(r.in, b[:]); err != nil {
			return err
		}
		if string(b[:len(snappyMagic)]) != snappyMagic {
			return fmt.Errorf("%w: no header of snappy-java", ErrCorrupt)
		}
		r.headerRead = true
	}

	var length [4]byte
	if _, err := io.ReadFull(r.in, length[:]); err != nil {
		return err
	}
	n := binary.BigEndian.Uint32(length[:])
	if n > snappyBlockMax {
		return fmt.Errorf("%w: a block of %d bytes", ErrCorrupt, n)
	}
	block := make([]byte, n)
	if _, err := io.ReadFull(r.in, block); err != nil {
		return err
	}

	size, err := s2.DecodedLen(block)
	if err == nil && size > snappyBlockMax {
		return fmt.Errorf("%w: a block of %d bytes", ErrCorrupt, size)
	}
	if err == nil {
		r.rest, err = s2.Decode(nil, block)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}
