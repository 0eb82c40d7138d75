package apache

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/adler32"
	"io"
)

// A transaction log has no marker for its end. The records are followed by preallocated zeros, and perhaps by a torn
// tail: part of a record that the server was writing when it died. Damage can look like either. So an empty or
// unfinished record counts as the end only if no intact transaction follows it. A wrong checksum is always damage.

const (
	headerBytes       = 4 + 4 + 8                  // magic, version and dbid
	recordPrefixBytes = 8 + 4                      // checksum and length
	recordBytesMin    = recordPrefixBytes + 32 + 1 // with a transaction's header, no body, and the end marker
)

// errTornTail is wrapped by the error for a log with a torn tail.
var errTornTail = errors.New("nothing follows it")

// ReadLog applies a log to an image. last means that no other log follows, in which case a torn tail is allowed.
func ReadLog(in io.ReaderAt, size int64, im *Image, last bool) error {
	err := applyRecords(in, size, im)
	if last && errors.Is(err, errTornTail) {
		return nil
	}
	return err
}

func applyRecords(in io.ReaderAt, size int64, im *Image) error {
	torn, err := hasTornHeader(in, size)
	if err != nil {
		return err
	}
	if torn {
		return fmt.Errorf("%w: an incomplete header: %w", ErrCorrupt, errTornTail)
	}

	r := newReader(io.NewSectionReader(in, 0, size))
	r.header(logMagic)
	for r.err == nil && r.at < size {
		start := r.at
		checksum := r.int64()
		txn := r.buffer()
		if r.err == nil && len(txn) == 0 {
			if !holdsTransaction(in, start+1, size) {
				return nil // the rest is preallocated space
			}
			r.failAt(start, "a transaction without a length, and intact ones after it")
			return r.err
		}

		endMarker := r.int8() // 0 after a read error, which failAt does not overwrite
		switch {
		case endMarker != endOfRecord:
			r.failAt(start, "a transaction without its end")
			if errors.Is(r.err, ErrCorrupt) && !holdsTransaction(in, start+1, size) {
				return fmt.Errorf("%w: %w", r.err, errTornTail)
			}
		case checksum != int64(adler32.Checksum(txn)):
			r.failAt(start, "checksum of a transaction")
		default:
			if err := im.Apply(txn); err != nil {
				r.failAt(start, "%v", err)
			}
		}
	}
	return r.err
}

// hasTornHeader reports whether a log holds at most part of its header, followed by zeros. That happens if the server
// was killed, or its disk filled up, before the first transaction.
func hasTornHeader(in io.ReaderAt, size int64) (bool, error) {
	magicAndVersion := binary.BigEndian.AppendUint32(nil, logMagic)
	magicAndVersion = binary.BigEndian.AppendUint32(magicAndVersion, fileVersion)
	first := make([]byte, min(size, headerBytes))
	if _, err := in.ReadAt(first, 0); err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	complete := size >= headerBytes && bytes.HasPrefix(first, magicAndVersion)
	beginsLikeHeader := bytes.HasPrefix(magicAndVersion, bytes.TrimRight(first, "\x00"))
	if complete || !beginsLikeHeader {
		return false, nil
	}
	wholeLog, err := io.ReadAll(io.NewSectionReader(in, 0, size))
	return len(bytes.TrimRight(wholeLog, "\x00")) <= len(magicAndVersion), err
}

// holdsTransaction reports whether an intact transaction begins between two offsets of a log. After a read error it
// returns true, so that the import fails instead of dropping transactions.
func holdsTransaction(in io.ReaderAt, from, to int64) bool {
	rest := make([]byte, to-from)
	if n, _ := in.ReadAt(rest, from); n < len(rest) {
		return true
	}

	rest = bytes.TrimRight(rest, "\x00")
	for ; len(rest) >= recordBytesMin; rest = rest[1:] {
		length := int64(binary.BigEndian.Uint32(rest[8:]))
		end := recordPrefixBytes + length
		if length == 0 || end >= int64(len(rest)) || rest[end] != endOfRecord {
			continue
		}
		if binary.BigEndian.Uint64(rest) == uint64(adler32.Checksum(rest[recordPrefixBytes:end])) {
			return true
		}
	}
	return false
}
