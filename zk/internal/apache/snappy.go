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
	headerRead bool
	rest       []byte // the unread part of the decoded block
}

const (
	snappyMagic    = "\x82SNAPPY\x00"
	snappyBlockMax = 1 << 20 // snappy-java writes blocks of 32 KiB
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

// fill reads a block. It returns io.EOF after the last one.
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
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	if size > snappyBlockMax {
		return fmt.Errorf("%w: a block of %d bytes", ErrCorrupt, size)
	}
	r.rest, err = s2.Decode(nil, block)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return nil
}
