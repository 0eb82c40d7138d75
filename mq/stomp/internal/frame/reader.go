package frame

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
)

// The limits of what comes before a body.
const (
	HeadBytesMax = 64 << 10 // the command and the headers, with their line ends
	HeadersMax   = 256
)

// headStepBytes is how much memory a Reader reserves at a time for the command and the headers. It reserves nothing for
// their first headStepBytes.
const headStepBytes = 4 << 10

// Error says why bytes are not a frame, or which limit they exceed. The stream cannot be read any further.
type Error struct {
	Text     string
	TooLarge bool // the body exceeds Reader.BodyBytesMax
}

func (e *Error) Error() string { return e.Text }

func errorf(format string, args ...any) error { return &Error{Text: fmt.Sprintf(format, args...)} }

// Reader reads frames from a stream. Its fields may change between two frames.
type Reader struct {
	Source       *bufio.Reader
	Version      Version
	BodyBytesMax int
	// Reserve, unless it is nil, is called before a body or a long head grows by some bytes. Read fails with its error.
	Reserve func(bytes int) error
}

// Read skips heartbeats and returns the next frame, which the caller owns. The error is an *Error or that of the
// source. io.EOF comes only between two frames.
func (r *Reader) Read() (*Frame, error) {
	for {
		next, err := r.Source.Peek(1)
		if err != nil {
			return nil, err
		}
		if c := next[0]; c != '\n' && c != '\r' && c != 0 { // some clients end a frame with several NULs
			break
		}
		_, _ = r.Source.Discard(1) // it is buffered
	}

	f, err := r.readFrame()
	if errors.Is(err, io.EOF) {
		return nil, io.ErrUnexpectedEOF
	}
	return f, err
}

func (r *Reader) readFrame() (*Frame, error) {
	f, err := r.readHead()
	if err != nil {
		return nil, err
	}
	if err := r.readBody(f); err != nil {
		return nil, err
	}
	return f, nil
}

func (r *Reader) readHead() (f *Frame, err error) {
	f = &Frame{}
	headBytes := 0
	if f.Command, err = r.readLine(&headBytes); err != nil {
		return nil, err
	}
	for count := 0; ; count++ {
		line, err := r.readLine(&headBytes)
		if err != nil || line == "" {
			return f, err
		}
		if count == HeadersMax {
			return nil, errorf("the frame has more than %d headers", HeadersMax)
		}
		h, err := r.parseHeader(f.Command, line)
		if err != nil {
			return nil, err
		}
		f.Add(h.Name, h.Value)
	}
}

// readLine returns a line without its end, and adds its size to headBytes.
func (r *Reader) readLine(headBytes *int) (string, error) {
	line := make([]byte, 0, 128)
	for {
		c, err := r.Source.ReadByte()
		if err != nil {
			return "", err
		}
		*headBytes++
		if *headBytes%headStepBytes == 0 {
			if err := r.reserve(headStepBytes); err != nil {
				return "", err
			}
		}

		switch {
		case *headBytes > HeadBytesMax:
			return "", errorf("the command and the headers have more than %d bytes", HeadBytesMax)
		case c == 0:
			return "", errorf("the frame ends before the empty line that follows the headers")
		case c == '\n':
			return strings.TrimSuffix(string(line), "\r"), nil
		}
		line = append(line, c)
	}
}

// parseHeader splits a line. Its errors quote no value, which may be a password.
func (r *Reader) parseHeader(command, line string) (Header, error) {
	name, value, found := strings.Cut(line, ":")
	login := command == "CONNECT" || command == "STOMP"
	switch {
	case !found:
		return Header{}, errorf("a header has no colon")
	case r.Version == V10 && !login:
		// The examples of 1.0 have a space behind the colon. Cloning keeps the trimmed spaces from staying in memory.
		return Header{strings.Clone(name), strings.Clone(strings.TrimLeft(value, " "))}, nil
	}
	name, nameOK := unescape(name)
	value, valueOK := unescape(value)
	// The specification gives CONNECT no escapes, but clients that are made for RabbitMQ send them. So its headers are
	// unescaped where that is possible, and otherwise taken literally.
	if !login && (!nameOK || !valueOK) {
		return Header{}, errorf(`header %.64q has a backslash that is not one of \\, \c, \n and \r`, name)
	}
	return Header{name, value}, nil
}

func (r *Reader) readBody(f *Frame) error {
	text, sized := f.Get(contentLength)
	if !sized {
		return r.readToNUL(f)
	}

	f.Headers = slices.DeleteFunc(f.Headers, func(h Header) bool { return h.Name == contentLength })
	size, err := strconv.ParseUint(strings.TrimSpace(text), 10, 63)
	if err != nil {
		return errorf("content-length is %.64q, want a number of bytes", text)
	}
	if size > uint64(r.BodyBytesMax) {
		return r.tooLarge()
	}

	for len(f.Body) < int(size) { // grow in steps, so that a false content-length takes little memory
		from := len(f.Body)
		more := min(int(size)-from, max(from, 64<<10))
		if err := r.reserve(more); err != nil {
			return err
		}
		f.Body = append(f.Body, make([]byte, more)...)
		if _, err := io.ReadFull(r.Source, f.Body[from:]); err != nil {
			return err
		}
	}

	end, err := r.Source.ReadByte()
	if err != nil {
		return err
	}
	if end != 0 {
		return errorf("no NUL follows the %d bytes that content-length announces", size)
	}
	return nil
}

func (r *Reader) readToNUL(f *Frame) error {
	for {
		part, err := r.Source.ReadSlice(0)
		part = bytes.TrimSuffix(part, []byte{0})
		if len(f.Body)+len(part) > r.BodyBytesMax {
			return r.tooLarge()
		}
		if err := r.reserve(len(part)); err != nil {
			return err
		}
		f.Body = append(f.Body, part...)
		if !errors.Is(err, bufio.ErrBufferFull) {
			return err
		}
	}
}

func (r *Reader) reserve(n int) error {
	if r.Reserve == nil {
		return nil
	}
	return r.Reserve(n)
}

func (r *Reader) tooLarge() error {
	return &Error{Text: fmt.Sprintf("the body has more than %d bytes", r.BodyBytesMax), TooLarge: true}
}
