package frame

import (
	"encoding/binary"
	"fmt"
	"io"
	"strings"
)

// A frame is its type (1 byte), its channel (2), the size of its payload (4), the payload, and an end marker (1). Error
// texts imitate those of RabbitMQ, hence their Erlang syntax.

// Protocol is what a client sends first, and what a server answers to a protocol that it does not speak.
const Protocol = "AMQP\x00\x00\x09\x01"

const (
	// Overhead is the number of bytes in a frame besides its payload.
	Overhead = 8
	// SizeMin is the size of the frames that every peer must take.
	SizeMin = 4096

	headBytes = 7
	end       = 0xCE
)

// Type is the type of a frame.
type Type uint8

// The types of frames.
const (
	TypeMethod    Type = 1
	TypeHeader    Type = 2
	TypeBody      Type = 3
	TypeHeartbeat Type = 8
)

// A Frame is a frame whose payload is not decoded.
type Frame struct {
	Type    Type
	Channel uint16
	Payload []byte
}

// Error is input that is not AMQP. Its reply code is 501, FRAME_ERROR.
type Error struct {
	Text   string
	Method ID // zero if the input is not a method
}

func (e *Error) Error() string { return e.Text }

// String describes the frame as RabbitMQ's reply texts do.
func (f Frame) String() string {
	which, octets := "all", f.Payload
	if len(octets) > 16 {
		which, octets = "first 16", octets[:16]
	}
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(octets), "[]"), " ", ",")
	return fmt.Sprintf("type %d, %s octets = <<%s>>", f.Type, which, list)
}

func (f Frame) fault(format string, args ...any) *Error {
	return &Error{Text: f.String() + ": " + fmt.Sprintf(format, args...)}
}

// A Reader reads frames. What it returns is valid until its next call, except for strings.
type Reader struct {
	// Source is read in large pieces, and only when the buffer has no whole frame.
	Source io.Reader
	// SizeMax bounds a frame's payload. The specification counts the Overhead too, but some clients do not, and
	// RabbitMQ allows that.
	SizeMax int

	// Buffers lends the memory for frames of more than SizeMin bytes. If it refuses, Read returns its error. If Buffers
	// is nil, the Reader allocates that memory.
	Buffers Buffers

	buffer      []byte // own, or a larger one while it has unread bytes
	own         []byte // the Reader's permanent buffer
	borrowed    bool   // buffer comes from Buffers
	start, stop int    // the unread part of the buffer

	// Most methods of a busy connection are publishes and acks, so these values are reused to avoid allocations.
	publish Publish
	ack     Ack
	coder   coder
}

// Protocol reads the first eight bytes of a connection.
func (r *Reader) Protocol() (string, error) {
	if err := r.fill(len(Protocol)); err != nil {
		return "", err
	}
	r.start += len(Protocol)
	return string(r.buffer[r.start-len(Protocol) : r.start]), nil
}

// Read returns the next frame, an *Error, or the Source's error. After an *Error the next frame cannot be found.
func (r *Reader) Read() (Frame, error) {
	if err := r.fill(headBytes); err != nil {
		return Frame{}, err
	}
	head := r.buffer[r.start:]
	f := Frame{Type: Type(head[0]), Channel: binary.BigEndian.Uint16(head[1:])}
	size := binary.BigEndian.Uint32(head[3:])
	if uint64(size) > uint64(r.SizeMax) {
		return Frame{}, f.fault("{frame_too_large,%d,%d}", size, r.SizeMax-Overhead)
	}

	if err := r.fill(int(size) + Overhead); err != nil {
		return Frame{}, err
	}
	last := r.start + headBytes + int(size)
	f.Payload = r.buffer[r.start+headBytes : last : last]
	r.start = last + 1
	switch {
	case r.buffer[last] != end:
		return Frame{}, f.fault("{invalid_frame_end_marker,%d}", r.buffer[last])
	case !f.hasKnownType():
		return Frame{}, f.fault("unknown_frame")
	}
	return f, nil
}

// Method decodes a frame of TypeMethod. The result is an ID if the method has no arguments, and otherwise a pointer.
// The error is an *Error.
func (r *Reader) Method(f Frame) (Method, error) {
	if len(f.Payload) < 4 { // the ids of the class and the method
		return nil, f.fault("unknown_frame")
	}

	id := ID(binary.BigEndian.Uint32(f.Payload))
	var m Method
	switch id {
	case r.publish.id():
		m = &r.publish
	case r.ack.id():
		m = &r.ack
	default:
		if m = newMethod(id); m == nil {
			return nil, &Error{Text: fmt.Sprintf("unknown method %d of class %d", id.Index(), id.Class()), Method: id}
		}
	}

	r.coder = coder{b: f.Payload[4:], decoding: true}
	m.code(&r.coder)
	if r.coder.truncated || len(r.coder.b) > 0 {
		return nil, &Error{Text: "cannot decode the arguments of " + id.String(), Method: id}
	}
	if r.coder.notUTF8 {
		return nil, &Error{Text: "Malformed UTF-8 in shortstr", Method: id}
	}
	return m, nil
}

// A Header is the payload of a frame of TypeHeader.
type Header struct {
	Class      uint16
	BodySize   uint64
	Properties []byte // with their flags
}

// Header decodes a frame of TypeHeader. The error is an *Error.
func (f Frame) Header() (Header, error) {
	// The payload has the class (2 bytes), an unused weight (2), the body's size (8), and at least the flags of the
	// properties (2).
	if len(f.Payload) < 14 {
		return Header{}, f.fault("unknown_frame")
	}
	return Header{binary.BigEndian.Uint16(f.Payload), binary.BigEndian.Uint64(f.Payload[4:]), f.Payload[12:]}, nil
}

// A Writer encodes frames into memory. The zero Writer is ready.
type Writer struct{ coder coder }

// Len returns the number of bytes written since the last Swap.
func (w *Writer) Len() int { return len(w.coder.b) }

// Swap returns the bytes written so far. Later frames reuse the memory of spare, which may be nil.
func (w *Writer) Swap(spare []byte) (written []byte) {
	written = w.coder.b
	w.coder.b = spare[:0]
	return written
}

// begin writes a frame's head with a size of zero, and returns where the payload starts.
func (w *Writer) begin(t Type, channel uint16) (start int) {
	w.coder.b = append(w.coder.b, byte(t), byte(channel>>8), byte(channel), 0, 0, 0, 0)
	return w.Len()
}

// finish fills in the size of the payload that begins at start, and writes the end marker.
func (w *Writer) finish(start int) {
	binary.BigEndian.PutUint32(w.coder.b[start-4:], uint32(w.Len()-start))
	w.coder.b = append(w.coder.b, end)
}

// Frame writes a frame as it is.
func (w *Writer) Frame(f Frame) {
	start := w.begin(f.Type, f.Channel)
	w.coder.b = append(w.coder.b, f.Payload...)
	w.finish(start)
}

// Method writes a method, which it neither keeps nor changes. It cuts a short string to 255 bytes, between runes.
func (w *Writer) Method(channel uint16, m Method) {
	start := w.begin(TypeMethod, channel)
	w.coder.b = binary.BigEndian.AppendUint32(w.coder.b, uint32(m.id()))
	m.code(&w.coder)
	w.finish(start)
}

// Header writes the content header of a message. The protocol has no way to split the properties. Nil stands for none.
// Frames of TypeBody must follow, unless the body is empty.
func (w *Writer) Header(channel uint16, bodySize int, properties []byte) {
	start := w.begin(TypeHeader, channel)
	w.coder.b = append(w.coder.b, 0, ClassBasic, 0, 0) // the class, and the unused weight
	w.coder.b = binary.BigEndian.AppendUint64(w.coder.b, uint64(bodySize))
	w.coder.b = append(w.coder.b, properties...)
	if len(properties) == 0 {
		w.coder.b = append(w.coder.b, 0, 0) // flags that name no property
	}
	w.finish(start)
}

// Body writes as much of a body as fits into a frame of sizeMax bytes with its Overhead, and returns the rest.
func (w *Writer) Body(channel uint16, body []byte, sizeMax int) (rest []byte) {
	n := min(len(body), sizeMax-Overhead)
	w.Frame(Frame{TypeBody, channel, body[:n]})
	return body[n:]
}

func (f Frame) hasKnownType() bool {
	return f.Type == TypeMethod || f.Type == TypeHeader || f.Type == TypeBody || f.Type == TypeHeartbeat
}
