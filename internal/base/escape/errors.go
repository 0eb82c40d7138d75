package escape

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// shownBytesMax is how much of a path or a name an error shows.
const shownBytesMax = 1024

// Brief returns a path or a name as an error prints it: shortened and escaped.
func Brief(text string) string { return Name(Shorten(text)) }

// Shorten replaces the end of an overlong text by its length. It escapes nothing, so print the result with %q.
func Shorten(text string) string {
	if len(text) <= shownBytesMax {
		return text
	}
	end := shownBytesMax
	for end > shownBytesMax-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return fmt.Sprintf("%s… (%d bytes)", text[:end], len(text))
}

// PathIn makes an error safe to print that may repeat path, as those of package os do. For an ordinary path it returns
// err itself.
func PathIn(err error, path string) error {
	if err == nil || Brief(path) == path {
		return err
	}
	return &pathError{err: err, path: path}
}

type pathError struct {
	err  error
	path string
}

func (e *pathError) Error() string {
	return Name(strings.ReplaceAll(e.err.Error(), e.path, Shorten(e.path)))
}

func (e *pathError) Unwrap() error { return e.err }
