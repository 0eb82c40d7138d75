package console

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file converts the values that JSON or a browser would distort: 64-bit numbers, arbitrary bytes, and names that
// are not UTF-8.

// jsonInt64 is a number that travels as a string: JavaScript would round it above 2^53.
type jsonInt64 int64

// unknown stands for an offset or a lag that no broker has told.
const unknown jsonInt64 = -1

// MarshalText implements encoding.TextMarshaler.
func (n jsonInt64) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(n), 10), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (n *jsonInt64) UnmarshalText(text []byte) error {
	parsed, err := strconv.ParseInt(string(text), 10, 64)
	*n = jsonInt64(parsed)
	return err
}

// plus returns the sum of two numbers, leaving out an unknown one.
func (n jsonInt64) plus(m jsonInt64) jsonInt64 {
	if n < 0 || m < 0 {
		return max(n, m)
	}
	return n + m
}

// hexID writes a zxid or a session id as ZooKeeper does.
func hexID(id int64) string { return "0x" + strconv.FormatUint(uint64(id), 16) }

// blob is bytes on their way to or from the page, as Text or as Hex. A nil blob is Kafka's null.
type blob struct {
	Text    string `json:"text,omitempty"`
	Hex     string `json:"hex,omitempty"`
	Size    int    `json:"size"`
	Clipped bool   `json:"clipped,omitempty"`
}

// newBlob copies up to limit bytes. They are text only if a browser shows every one of them.
func newBlob(b []byte, limit int) *blob {
	if b == nil {
		return nil
	}
	out := &blob{Size: len(b), Clipped: len(b) > limit}
	if out.Clipped {
		end := limit // moves back to the start of a character, so that clipped text is still valid UTF-8
		for end > max(limit-utf8.UTFMax+1, 0) && !utf8.RuneStart(b[end]) {
			end--
		}
		b = b[:end]
	}

	if utf8.Valid(b) && !bytes.ContainsFunc(b, isInvisible) {
		out.Text = string(b)
	} else {
		out.Hex = hex.EncodeToString(b)
	}
	return out
}

func isInvisible(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\n\r", r) }

// bytes returns what a viewer has typed into a field.
func (b *blob) bytes(field string) ([]byte, error) {
	switch {
	case b == nil:
		return nil, nil
	case b.Hex == "":
		return []byte(b.Text), nil
	}
	out, err := hex.AppendDecode([]byte{}, []byte(strings.Join(strings.Fields(b.Hex), "")))
	if err != nil {
		return nil, badRequest("the %s is not pairs of hex digits: %s", field, strings.TrimPrefix(err.Error(), "encoding/hex: "))
	}
	return out, nil
}

// displayName quotes a name that JSON could not carry.
func displayName(name string) string {
	if utf8.ValidString(name) {
		return name
	}
	return strconv.Quote(name)
}

// errorText words an error for a viewer; nil is the empty string.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return strings.ReplaceAll(err.Error(), context.DeadlineExceeded.Error(), "no response in time")
	}
	return err.Error()
}

func firstN[T any](list []T, n int) []T { return list[:min(len(list), n)] }
