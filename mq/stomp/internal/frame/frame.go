// Package frame reads and writes the frames of STOMP 1.0, 1.1 and 1.2. It is pure.
//
//	COMMAND EOL (name:value EOL)* EOL body NUL EOL*
//
// EOL is LF or CR LF. The header content-length gives the size of a body, which may then have NULs. Line ends between
// frames are heartbeats.
package frame

import (
	"slices"
	"strconv"
	"strings"
)

// Version is a version of the protocol. The zero value is 1.0.
type Version uint8

// The versions.
const (
	V10 Version = iota // has no escapes
	V11                // escapes \, LF and : in headers
	V12                // escapes CR too
)

func (v Version) String() string { return "1." + strconv.Itoa(int(v)) }

// Header is a name with a value, without escapes.
type Header struct{ Name, Value string }

// Frame is a frame. No two of its headers have one name, and content-length is not among them.
type Frame struct {
	Command string
	Headers []Header
	Body    []byte
}

const contentLength = "content-length"

// Get returns the value of a header, and whether the frame has it.
func (f *Frame) Get(name string) (string, bool) {
	if i := slices.IndexFunc(f.Headers, func(h Header) bool { return h.Name == name }); i >= 0 {
		return f.Headers[i].Value, true
	}
	return "", false
}

// Add appends a header, unless the frame has one of that name: the first counts.
func (f *Frame) Add(name, value string) {
	if _, found := f.Get(name); !found {
		f.Headers = append(f.Headers, Header{name, value})
	}
}

// Append appends the frame's encoding in version v, and a line end.
//
// A header's text must not be able to end its line or its frame. So a header with a NUL, which no version can escape,
// is left out. Version 1.0 has no escapes, but gets those of later versions for LF, and for a colon in a name.
func (f *Frame) Append(b []byte, v Version) []byte {
	if f.Command == "CONNECT" || f.Command == "CONNECTED" { // their reader does not know the version yet
		v = V10
	}
	inName, inValue := "\n:", "\n" // the bytes to escape
	switch v {
	case V11:
		inName, inValue = "\n:\\", "\n:\\"
	case V12:
		inName, inValue = "\n:\\\r", "\n:\\\r"
	}

	b = append(append(b, f.Command...), '\n')
	for _, h := range f.Headers {
		if h.Name != contentLength && !strings.Contains(h.Name, "\x00") && !strings.Contains(h.Value, "\x00") {
			b = append(appendEscaped(b, h.Name, inName), ':')
			b = append(appendEscaped(b, h.Value, inValue), '\n')
		}
	}

	if len(f.Body) > 0 {
		b = append(strconv.AppendInt(append(b, contentLength+":"...), int64(len(f.Body)), 10), '\n')
	}
	return append(append(append(b, '\n'), f.Body...), 0, '\n')
}

// A backslash and a byte of escapeLetters stand for the byte at the same place in escapedBytes.
const escapedBytes, escapeLetters = "\n:\\\r", `nc\r`

func appendEscaped(b []byte, s, special string) []byte {
	for {
		i := strings.IndexAny(s, special)
		if i < 0 {
			return append(b, s...)
		}
		b = append(append(b, s[:i]...), '\\', escapeLetters[strings.IndexByte(escapedBytes, s[i])])
		s = s[i+1:]
	}
}

// unescape returns s without its escapes. If one of them is undefined, it returns s and false.
func unescape(s string) (string, bool) {
	if !strings.Contains(s, `\`) {
		return s, true
	}
	plain := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		c := s[i]
		if c == '\\' {
			i++
			if i == len(s) || strings.IndexByte(escapeLetters, s[i]) < 0 {
				return s, false
			}
			c = escapedBytes[strings.IndexByte(escapeLetters, s[i])]
		}
		plain = append(plain, c)
	}
	return string(plain), true
}
