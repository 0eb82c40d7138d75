package escape

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

const (
	// shownBytesMax is how much of a path or a name an error shows.
	shownBytesMax = 1024
	// detailBytesMax is how much of an explanation an error shows. It suffices for a list of ten names and failures.
	detailBytesMax = 4096
)

// Brief returns a path or a name as an error prints it: shortened and escaped.
func Brief(text string) string { return Name(Shorten(text)) }

// Detail is Brief for an explanation, which may contain several names.
func Detail(text string) string { return Name(shortenTo(text, detailBytesMax)) }

// Shorten replaces the end of an overlong text by its length. It escapes nothing, so print the result with %q.
func Shorten(text string) string { return shortenTo(text, shownBytesMax) }

func shortenTo(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	end := limit
	for end > limit-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return fmt.Sprintf("%s… (%d bytes)", text[:end], len(text))
}

// PathIn makes an error safe to print that may repeat the paths, as those of package os do. For ordinary paths it
// returns err itself.
func PathIn(err error, paths ...string) error {
	isUnsafe := func(path string) bool { return Brief(path) != path }
	if err == nil || !slices.ContainsFunc(paths, isUnsafe) {
		return err
	}
	return &pathError{err: err, paths: paths}
}

type pathError struct {
	err   error
	paths []string
}

func (e *pathError) Error() string {
	text := e.err.Error()
	for _, path := range e.paths {
		text = strings.ReplaceAll(text, path, Shorten(path))
	}
	return Name(text)
}

func (e *pathError) Unwrap() error { return e.err }
