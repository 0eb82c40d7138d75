// Package properties reads the text files that people write: in the encoding in
// which their editor saved them, and in the syntax of Java's properties, in which
// the configuration files of ZooKeeper and Kafka are written.
package properties

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf16"
)

// ErrTooLong is returned for a file that is longer than its reader allows.
var ErrTooLong = errors.New("too long")

// The marks that tell an encoding, by the byte order of their two or three bytes.
const (
	markUTF8    = "\xef\xbb\xbf"
	markUTF16LE = "\xff\xfe"
	markUTF16BE = "\xfe\xff"
)

// ReadText reads all of a text of at most bytesMax bytes, as Decode does.
func ReadText(r io.Reader, bytesMax int) (string, error) {
	data, err := io.ReadAll(io.LimitReader(r, int64(bytesMax)+1))
	if err != nil {
		return "", err
	}
	if len(data) > bytesMax {
		return "", fmt.Errorf("%w: more than %d bytes", ErrTooLong, bytesMax)
	}
	return Decode(data)
}

// Decode returns a text in UTF-8, without byte-order marks and with a line feed at
// the end of each line. It may be in UTF-16 if its mark says so. Bytes without a
// mark are returned as they are, though they may be in an older encoding: who needs
// characters checks that they are UTF-8. A NUL is an error: no text has one, but UTF-16
// without its mark does.
func Decode(data []byte) (string, error) {
	text := string(data)
	switch {
	case bytes.HasPrefix(data, []byte(markUTF16LE)):
		text = fromUTF16(data, binary.LittleEndian)
	case bytes.HasPrefix(data, []byte(markUTF16BE)):
		text = fromUTF16(data, binary.BigEndian)
	}
	// A mark within a text is that of a file that was appended to another one.
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n", markUTF8, "").Replace(text)
	if before, _, ok := strings.Cut(text, "\x00"); ok {
		return "", &Error{Line: 1 + strings.Count(before, "\n"), Err: errors.New("has a NUL in it: save the file as UTF-8")}
	}
	return text, nil
}

// HasMark says whether data begins as a text in one of the encodings of Unicode.
func HasMark(data []byte) bool {
	for _, mark := range []string{markUTF8, markUTF16LE, markUTF16BE} {
		if bytes.HasPrefix(data, []byte(mark)) {
			return true
		}
	}
	return false
}

// fromUTF16 leaves the mark and a last odd byte away.
func fromUTF16(data []byte, order binary.ByteOrder) string {
	var units []uint16
	for i := 2; i+1 < len(data); i += 2 {
		units = append(units, order.Uint16(data[i:]))
	}
	return string(utf16.Decode(units))
}

// Error is what is wrong in one place of a text.
type Error struct {
	Line int    // from 1
	Key  string // empty: not that of a key
	Err  error
}

func (e *Error) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("line %d: %v", e.Line, e.Err)
	}
	return fmt.Sprintf("line %d: %s: %v", e.Line, e.Key, e.Err)
}

// Unwrap returns what is wrong.
func (e *Error) Unwrap() error { return e.Err }
