package packet

import (
	"errors"
	"fmt"
	"io"
)

const (
	idleBytes  = 512     // the size of a Reader's buffer between packets
	chunkBytes = 4 << 10 // the smallest buffer for a packet that exceeds idleBytes
)

// A Reader reads the packets of one direction of a connection. It buffers, so Source need not. It must not be copied
// after the first Read.
type Reader struct {
	Source io.Reader
	// Version is the connection's version. A server leaves it 0. The Reader then accepts only a CONNECT, and takes the
	// version from it, even if the rest of that packet is at fault.
	Version Version
	// SizeMax limits a packet, with its fixed header. 0 is the protocol's limit. It may change between calls of Read.
	SizeMax int
	// FromServer is set by a client.
	FromServer bool
	// Reserve, unless it is nil, is called with the size of a packet of over 4 KiB before the buffer grows beyond that.
	// Read returns its error.
	Reserve func(size int) error

	buf        []byte // idle[:], or a larger buffer
	start, end int    // buf[start:end] has been read from Source and not yet decoded
	idle       [idleBytes]byte
}

// Read returns the next packet, which shares no memory with the Reader.
//
// A violation of the protocol gives an [*Error], after which the Reader is of no further use. Any other error is
// Source's, with io.ErrUnexpectedEOF for an end within a packet. After a timeout the next Read resumes the packet.
func (r *Reader) Read() (Packet, error) {
	for {
		data := r.buf[r.start:r.end]
		header, size, err := r.frame(data)
		if err != nil {
			return nil, err
		}
		if size > 0 && size <= len(data) {
			r.start += size
			if r.start == r.end { // drop a large buffer, so that an idle connection holds little memory
				r.buf = nil
				r.start = 0
				r.end = 0
			}
			return r.decode(data[0], data[header:size])
		}
		if err := r.fill(size); err != nil {
			return nil, err
		}
	}
}

// frame checks the fixed header at the start of data, and returns its size and that of the whole packet. Both are 0
// while the header is incomplete.
func (r *Reader) frame(data []byte) (header, size int, err error) {
	if len(data) == 0 {
		return 0, 0, nil
	}
	t := Type(data[0] >> 4)
	if err := r.checkFirstByte(t, data[0]&15); err != nil {
		return 0, 0, err
	}
	length, n := parseVarint(data[1:])
	switch n {
	case varintIncomplete:
		return 0, 0, nil
	case varintOverlong:
		return 0, 0, violation(MalformedPacket, t, "the remaining length is encoded in too many bytes")
	}
	header, size = 1+n, 1+n+int(length)
	if r.SizeMax > 0 && size > r.SizeMax {
		return 0, 0, violation(PacketTooLarge, t, fmt.Sprintf("%d bytes exceed the limit of %d", size, r.SizeMax))
	}
	return header, size, nil
}

func (r *Reader) checkFirstByte(t Type, flags byte) error {
	if r.Version == V31 && t.flags() != 0 {
		flags &^= publishDup // version 3.1 also sets DUP on a repeated PUBREL, SUBSCRIBE or UNSUBSCRIBE
	}
	switch {
	case r.Version == 0 && t != TypeConnect:
		return violation(ProtocolError, t, "the first packet must be CONNECT")
	case t == 0, t == TypeAuth && r.Version != V5:
		return violation(MalformedPacket, t, "the type is reserved")
	case t != TypePublish && flags != t.flags():
		return violation(MalformedPacket, t, fmt.Sprintf("the flags are %04b instead of %04b", flags, t.flags()))
	case r.FromServer && r.isClientOnly(t):
		return violation(ProtocolError, t, "only a client may send it")
	case !r.FromServer && onlyFromServer.has(t):
		return violation(ProtocolError, t, "only a server may send it")
	case r.Version != 0 && t == TypeConnect:
		return violation(ProtocolError, t, "a connection has only one")
	}
	return nil
}

func violation(code ReasonCode, t Type, text string) error {
	return &Error{Code: code, Text: t.String() + ": " + text}
}

// fill reads once from Source, for a packet of size bytes, or of unknown size if that is 0. It first makes space. The
// buffer grows only as bytes arrive: for a packet of 20,000 bytes it has 512, 4,096, 8,192, 16,384 and then 20,000.
func (r *Reader) fill(size int) error {
	data := r.buf[r.start:r.end]
	outgrowsChunk := len(r.buf) == chunkBytes && len(data) == chunkBytes // the buffer is about to grow beyond 4 KiB
	if outgrowsChunk && r.Reserve != nil {
		if err := r.Reserve(size); err != nil {
			return err
		}
	}

	packetFillsBuffer := len(data) == len(r.buf)
	// A read that has filled the small buffer suggests that more is waiting, so the buffer grows then too.
	idleBufferFull := r.end == len(r.buf) && len(r.buf) < chunkBytes
	switch {
	case r.buf == nil:
		r.buf = r.idle[:]
	case packetFillsBuffer, idleBufferFull:
		r.buf = make([]byte, max(chunkBytes, min(size, 2*len(data))))
		r.start = 0
		r.end = copy(r.buf, data)
	case r.start > 0: // reuse the space of the packets that are decoded
		r.start = 0
		r.end = copy(r.buf, data)
	}
	n, err := io.ReadAtLeast(r.Source, r.buf[r.end:], 1)
	r.end += n
	if r.end > 0 && errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (r *Reader) decode(first byte, body []byte) (Packet, error) {
	d := decoder{version: r.Version, fromServer: r.FromServer, packetType: Type(first >> 4), rest: body}
	p := d.packet(first & 15)
	r.Version = d.version
	if len(d.rest) > 0 {
		d.fail(MalformedPacket, "%d bytes follow the last field", len(d.rest))
	}
	if d.err != nil {
		return nil, d.err
	}
	return p, nil
}

// parseVarint returns these in place of a size.
const (
	varintIncomplete = 0
	varintOverlong   = -1 // longer than four bytes, or than the value needs
)

// parseVarint returns the variable byte integer at the start of b and its size.
func parseVarint(b []byte) (value uint32, size int) {
	for i, digit := range b {
		value |= uint32(digit&0x7f) << (7 * i)
		switch {
		case i > 0 && digit == 0, i == 3 && digit >= 0x80:
			return 0, varintOverlong
		case digit < 0x80:
			return value, i + 1
		}
	}
	return 0, varintIncomplete
}

// isClientOnly reports whether only a client may send packets of a type in the reader's version.
func (r *Reader) isClientOnly(t Type) bool {
	return onlyFromClient.has(t) || (t == TypeDisconnect && r.Version != V5)
}
