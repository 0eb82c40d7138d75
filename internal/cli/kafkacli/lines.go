package kafkacli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"unicode/utf16"

	"github.com/vivarium-go/vivarium/mq"
)

// This file reads standard input line by line, and parses the lines of console-producer into records.

// scanLines reads lines that end in LF, CRLF or CR, until ctx ends. A read of standard input cannot be interrupted, so
// a goroutine does the reading, and exits when its first read after stop returns.
func scanLines(ctx context.Context, in io.Reader) (lines *bufio.Scanner, stop func()) {
	r, w := io.Pipe()
	go func() { w.CloseWithError(copyText(w, bufio.NewReader(in))) }()
	ctx, stop = context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { r.Close() })

	lines = bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), recordBytesMax)
	afterCR := false // a line is handed out at its CR, without waiting to see whether LF follows
	lines.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		skip := 0
		if afterCR && len(data) > 0 && data[0] == '\n' {
			skip = 1
		}
		rest := data[skip:]
		if i := bytes.IndexAny(rest, "\r\n"); i >= 0 {
			afterCR = rest[i] == '\r'
			return skip + i + 1, rest[:i], nil
		}
		if atEOF && len(rest) > 0 {
			return len(data), rest, nil
		}
		return 0, nil, nil
	})
	return lines, stop
}

// copyText copies bytes as they are, but leaves out a byte-order mark, and turns UTF-16 that has one into UTF-8.
func copyText(w io.Writer, r *bufio.Reader) error {
	first, err := r.Peek(1)
	if err != nil {
		return err
	}

	mark := skipByteOrderMark(r, first[0])
	switch mark {
	case markUTF16LE:
		return copyUTF16(w, r, binary.LittleEndian)
	case markUTF16BE:
		return copyUTF16(w, r, binary.BigEndian)
	}
	_, err = r.WriteTo(w)
	return err
}

const markUTF16LE, markUTF16BE, markUTF8 = "\xff\xfe", "\xfe\xff", "\xef\xbb\xbf"

// skipByteOrderMark consumes and returns the mark at the start of r, or returns "".
func skipByteOrderMark(r *bufio.Reader, firstByte byte) string {
	for _, mark := range []string{markUTF16LE, markUTF16BE, markUTF8} {
		if firstByte != mark[0] {
			continue // Peek would wait for more to be typed
		}
		if b, _ := r.Peek(len(mark)); string(b) == mark {
			_, _ = r.Discard(len(mark))
			return mark
		}
	}
	return ""
}

// copyUTF16 converts UTF-16 to UTF-8. At the end of the input it returns io.EOF.
func copyUTF16(w io.Writer, r *bufio.Reader, order binary.ByteOrder) error {
	var units []uint16
	for {
		var readErr error
		units, readErr = readUTF16(units[:0], r, order)
		_, writeErr := io.WriteString(w, string(utf16.Decode(units)))
		if err := cmp.Or(readErr, writeErr); err != nil {
			return err
		}
	}
}

// readUTF16 appends a chunk of code units. The chunk ends when r has no more buffered, so that a typed line is passed
// on at once, but it does not end inside a surrogate pair.
func readUTF16(units []uint16, r *bufio.Reader, order binary.ByteOrder) ([]uint16, error) {
	const chunkUnits = 1024
	b := make([]byte, 2)
	for {
		if _, err := io.ReadFull(r, b); err != nil {
			return units, err
		}
		unit := order.Uint16(b)
		units = append(units, unit)

		isHighSurrogate := unit&0xfc00 == 0xd800
		moreBuffered := len(units) < chunkUnits && r.Buffered() > 0
		splitsPair := len(units) < 2*chunkUnits && isHighSurrogate // bounded, since bad input may never end the pair
		if !moreBuffered && !splitsPair {
			return units, nil
		}
	}
}

// lineParser parses a line into headers, key and value. The properties say whether a line has headers and a key.
type lineParser struct {
	keys, headers                          bool
	lenient                                bool   // a missing separator is no error
	afterKey, afterHeaders, afterHeaderKey []byte // separators
	betweenHeaders                         *regexp.Regexp
	null                                   []byte // the text that means null; nil if there is none
}

func newLineParser(s *settings) (*lineParser, error) {
	tokens := map[string]string{"key.separator": "\t", "headers.delimiter": "\t", "headers.separator": ",", "headers.key.separator": ":"}
	for key, otherwise := range tokens {
		tokens[key] = s.untrimmed(key, otherwise)
	}

	p := &lineParser{
		keys: s.boolean("parse.key", false), headers: s.boolean("parse.headers", false), lenient: s.boolean("ignore.error", false),
		afterKey: []byte(tokens["key.separator"]), afterHeaders: []byte(tokens["headers.delimiter"]), afterHeaderKey: []byte(tokens["headers.key.separator"]),
	}

	if s.has("null.marker") {
		tokens["null.marker"] = s.untrimmed("null.marker", "")
		p.null = []byte(tokens["null.marker"])
	}

	// All tokens must differ, except that key.separator may equal a separator of the headers. The test a < b takes each
	// pair once.
	for a := range tokens {
		for b := range tokens {
			mayBeEqual := strings.HasPrefix(a, "headers.") && b == "key.separator"
			if a < b && !mayBeEqual && tokens[a] == tokens[b] {
				return nil, usagef("%s and %s are both %q", a, b, tokens[a])
			}
		}
	}

	var err error
	if p.betweenHeaders, err = regexp.Compile(tokens["headers.separator"]); err != nil {
		s.refuse("headers.separator", "is not a regular expression")
	}
	return p, s.err
}

func (p *lineParser) orNull(b []byte) []byte {
	if p.null != nil && bytes.Equal(b, p.null) {
		return nil
	}
	return b
}

// parse fills in r. Its key and value alias line.
func (p *lineParser) parse(line []byte, r *mq.Record) (err error) {
	var headers []byte
	if p.headers {
		if headers, line, err = p.cut(line, p.afterHeaders, "headers.delimiter"); err != nil {
			return err
		}
	}

	if p.keys {
		if r.Key, line, err = p.cut(line, p.afterKey, "key.separator"); err != nil {
			return err
		}
	}

	r.Value = p.orNull(line)
	if headers == nil {
		return nil
	}

	pairs := p.betweenHeaders.Split(string(headers), -1)
	for len(pairs) > 1 && pairs[len(pairs)-1] == "" { // Java's String.split drops trailing empty items
		pairs = pairs[:len(pairs)-1]
	}

	for _, pair := range pairs {
		key, value, found := bytes.Cut([]byte(pair), p.afterHeaderKey)
		switch {
		case !found && !p.lenient:
			return fmt.Errorf("no headers.key.separator %q in %.80q", p.afterHeaderKey, pair)
		case found && p.orNull(key) == nil:
			return errors.New("the key of a header cannot be null")
		}
		r.Headers = append(r.Headers, mq.Header{Key: string(key), Value: p.orNull(value)})
	}
	return nil
}

// cut splits a line at a separator. name is the separator's property, for the error.
func (p *lineParser) cut(line, separator []byte, name string) (before, rest []byte, _ error) {
	before, rest, found := bytes.Cut(line, separator)
	switch {
	case found:
		return p.orNull(before), rest, nil
	case p.lenient:
		return nil, line, nil
	}
	return nil, nil, fmt.Errorf("no %s %q in %.80q", name, separator, line)
}
