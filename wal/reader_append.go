package wal

import (
	"hash/crc32"
	"io"
	"slices"
	"sync"
)

// This file has the reads that put a payload into the caller's buffer, which saves a copy of long payloads. The
// reader's position in the file is bufOffset+bufPos, and buf[bufPos:bufEnd] holds the bytes that were read ahead from
// there.

const (
	// After a record of longBytes or more, AppendNext expects another long one and reads little ahead.
	longBytes = 16 << 10
	// pieceBytes are read at a time, so that the processor's cache still has them for the checksum.
	pieceBytes = 256 << 10
	// For a payload of extentMin or more, AppendHead appends only headBytes. Copying a shorter payload is faster than a
	// separate sendfile.
	headBytes = 512
	extentMin = 128 << 10
)

// pieces holds buffers for bytes that are only checked.
var pieces = sync.Pool{New: func() any { return new([pieceBytes]byte) }}

// AppendNext is Next for a caller that would copy the payload: it appends the payload to dst, reading a long one
// straight from the file, and returns the extended slice and the key. If the payload is longer than bytesMax it returns
// io.ErrShortBuffer, and the reader stays before that record. With any error it returns dst as it was; its spare
// capacity may have been overwritten. A reader that uses only AppendNext holds no buffer at the end of the log.
func (r *Reader) AppendNext(dst []byte, bytesMax int) (out []byte, key uint64, err error) {
	return r.appendNext(dst, bytesMax, nil)
}

// AppendHead is AppendNext for a caller that sends the payload to a TCP connection. For a long payload in a file that
// the kernel can send, it appends only the first 512 bytes and returns the rest as an Extent.
//
// It verifies the whole payload, except that it may skip the checksum of a long payload that this Log appended in the
// last 30 s. Use it only for payloads that carry their own checksum for the receiver.
func (r *Reader) AppendHead(dst []byte, bytesMax int) (out []byte, rest Extent, key uint64, err error) {
	out, key, err = r.appendNext(dst, bytesMax, &rest)
	return out, rest, key, err
}

// appendNext implements AppendHead or, if rest is nil, AppendNext. It starts over if a truncation or a replacement
// changes the log during the read.
func (r *Reader) appendNext(dst []byte, bytesMax int, rest *Extent) (out []byte, key uint64, err error) {
	defer r.releaseDrainedBuffer()
	for {
		if r.seg == nil || r.logChanged() || r.fileOffset() >= r.visibleEnd {
			if err := r.advanceToRecord(); err != nil {
				return dst, 0, err
			}
		}
		h, ok, err := r.peekHeader()
		if err != nil {
			return dst, 0, err
		}
		if !ok { // the log has changed
			continue
		}
		if h.len > bytesMax {
			return dst, 0, io.ErrShortBuffer
		}

		asExtent := rest != nil && r.sendable && h.len >= extentMin
		if asExtent {
			out, ok, err = r.appendPayloadHead(dst, &h, rest)
		} else {
			out, ok, err = r.appendPayload(dst, &h)
		}
		if err != nil {
			return dst, 0, err
		}
		if ok {
			r.advancePast(&h)
			return out, h.key, nil
		}
	}
}

// releaseDrainedBuffer gives a borrowed buffer back when nothing in it is left to return.
func (r *Reader) releaseDrainedBuffer() {
	if r.pooledBuf != nil && r.bufPos >= r.bufEnd {
		scanBufs.Put(r.pooledBuf)
		r.bufOffset += int64(r.bufPos)
		r.pooledBuf = nil
		r.buf = nil
		r.bufPos = 0
		r.bufEnd = 0
	}
}

// peekHeader returns the header at the position; false without an error if the log changed.
func (r *Reader) peekHeader() (h recHeader, ok bool, err error) {
	if r.bufEnd-r.bufPos < recHeaderBytes {
		if r.buf == nil {
			r.pooledBuf = scanBufs.Get().(*[]byte)
			r.buf = *r.pooledBuf
		}
		ahead := scanBufBytes
		if r.lastWasLong {
			ahead = readBufMin
		}
		if ok, err := r.fill(recHeaderBytes, ahead); !ok {
			return h, false, err
		}
	}

	at := r.fileOffset()
	if h, ok = parseRecordHeader(r.buf[r.bufPos:r.bufEnd], r.seg.crcSeed, at); !ok {
		return h, false, r.corruptUnlessChanged(at, badHeader)
	}
	if at+h.size() > r.visibleEnd {
		return h, false, r.corruptUnlessChanged(at, beyondEnd)
	}
	return h, true, nil
}

// appendPayload appends the payload of the record at the position, from the buffer and then from the file. It returns
// false without an error if the log changed.
func (r *Reader) appendPayload(dst []byte, h *recHeader) ([]byte, bool, error) {
	at := r.fileOffset()
	n := padded(h.len)
	if cap(dst)-len(dst) < n {
		dst = slices.Grow(dst, max(n, len(dst)/2))
	}
	body := dst[len(dst):][:n]
	buffered := copy(body, r.buf[r.bufPos+recHeaderBytes:r.bufEnd])
	sum := crc32.Update(initialCRC(r.seg.crcSeed, at), castagnoli, body[:buffered])
	for done := buffered; done < n; done += pieceBytes {
		piece := body[done:min(done+pieceBytes, n)]
		if _, ok, err := r.readAt(piece, at+recHeaderBytes+int64(done), len(piece)); !ok {
			return nil, false, err
		}
		sum = crc32.Update(sum, castagnoli, piece)
	}

	if sum != h.payloadCRC {
		return nil, false, r.corruptUnlessChanged(at, badPayload)
	}
	return dst[:len(dst)+h.len], true, nil
}

// appendPayloadHead appends the first headBytes of the payload at the position, and sets rest to the remainder. It
// verifies the whole payload, unless the record was appended recently. It returns false without an error if the log
// changed.
func (r *Reader) appendPayloadHead(dst []byte, h *recHeader, rest *Extent) ([]byte, bool, error) {
	buf := pieces.Get().(*[pieceBytes]byte)
	defer pieces.Put(buf)
	at := r.fileOffset()
	n := padded(h.len)
	sum := initialCRC(r.seg.crcSeed, at)
	trusted := r.l.appendedRecently(r.seg, at)
	if trusted {
		n = headBytes
	}

	for done := 0; done < n; done += pieceBytes {
		piece := buf[:min(pieceBytes, n-done)]
		if _, ok, err := r.readAt(piece, at+recHeaderBytes+int64(done), len(piece)); !ok {
			return nil, false, err
		}
		sum = crc32.Update(sum, castagnoli, piece)
		if done == 0 {
			dst = append(dst, piece[:headBytes]...)
		}
	}

	if !trusted && sum != h.payloadCRC {
		return nil, false, r.corruptUnlessChanged(at, badPayload)
	}
	*rest = Extent{r.l, r.seg, at + recHeaderBytes + headBytes, int64(h.len - headBytes)}
	return dst, true, nil
}

// advancePast advances past the record at the position.
func (r *Reader) advancePast(h *recHeader) {
	r.bufPos += int(h.size())
	if r.bufPos > r.bufEnd { // the record reached beyond the buffer
		r.bufOffset = r.fileOffset()
		r.bufPos = 0
		r.bufEnd = 0
	}
	r.fromKey = h.key + 1
	r.lastWasLong = h.len >= longBytes
}
