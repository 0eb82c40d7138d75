// Package properties reads hand-written text files in whichever encoding the editor saved them, and parses Java's
// properties syntax, which the configuration files of ZooKeeper and Kafka use.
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

// ErrTooLong is returned for a file that exceeds the caller's limit.
var ErrTooLong = errors.New("too long")

// The byte-order marks.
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

// Decode returns data as UTF-8, without byte-order marks and with line feeds as line endings. It converts UTF-16 that
// has a byte-order mark. It does not convert data without a mark, which may be in a legacy encoding, so a caller that
// needs characters must check for valid UTF-8. A NUL is an error, because it indicates UTF-16 without a mark.
func Decode(data []byte) (string, error) {
	text := string(data)
	switch {
	case bytes.HasPrefix(data, []byte(markUTF16LE)):
		text = fromUTF16(data, binary.LittleEndian)
	case bytes.HasPrefix(data, []byte(markUTF16BE)):
		text = fromUTF16(data, binary.BigEndian)
	}
	// A byte-order mark inside the text comes from concatenated files.
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n", markUTF8, "").Replace(text)
	if before, _, ok := strings.Cut(text, "\x00"); ok {
		return "", &Error{Line: 1 + strings.Count(before, "\n"), Err: errors.New("has a NUL in it: save the file as UTF-8")}
	}
	return text, nil
}

// HasMark reports whether data starts with a byte-order mark.
func HasMark(data []byte) bool {
	for _, mark := range []string{markUTF8, markUTF16LE, markUTF16BE} {
		if bytes.HasPrefix(data, []byte(mark)) {
			return true
		}
	}
	return false
}

// fromUTF16 converts UTF-16, dropping the byte-order mark and a trailing odd byte.
func fromUTF16(data []byte, order binary.ByteOrder) string {
	var units []uint16
	for i := 2; i+1 < len(data); i += 2 {
		units = append(units, order.Uint16(data[i:]))
	}
	return string(utf16.Decode(units))
}

// Error is an error at a line of a text.
type Error struct {
	Line int    // from 1
	Key  string // empty if the error concerns no key
	Err  error
}

func (e *Error) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("line %d: %v", e.Line, e.Err)
	}
	return fmt.Sprintf("line %d: %s: %v", e.Line, e.Key, e.Err)
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }
