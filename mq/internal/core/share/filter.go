package share

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
)

// filterBytesMax bounds a filter's text, and with it the work for each record.
const filterBytesMax = 16 << 10

// Filter says which records a group wants; see mq.Filter. The zero value wants all.
type Filter struct {
	Subjects  []string          `json:"subjects,omitempty"`
	Headers   map[string]string `json:"headers,omitempty"`
	AnyHeader bool              `json:"anyHeader,omitempty"`
}

// ParseFilter reads the value of KeyFilter: JSON, or nothing.
func ParseFilter(text string) (f Filter, err error) {
	if len(text) > filterBytesMax {
		return f, fmt.Errorf("%d bytes, want %d at most", len(text), filterBytesMax)
	}
	text = strings.TrimSpace(text)
	if text == "" {
		return f, nil
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(&f); err != nil {
		return f, err
	}
	if d.InputOffset() != int64(len(text)) {
		return f, errors.New("text follows the filter")
	}
	_, err = f.Text() // only for its checks
	return f, err
}

// Text checks the filter and returns what ParseFilter reads.
func (f *Filter) Text() (string, error) {
	for _, pattern := range f.Subjects {
		words := strings.Split(pattern, ".")
		for i, w := range words {
			isWildcard := w == "*" || (w == ">" && i == len(words)-1)
			strayWildcard := strings.ContainsAny(w, "*>") && !isWildcard
			if w == "" || !utf8.ValidString(w) || strayWildcard {
				return "", fmt.Errorf("subject pattern %.100q: want words between dots, * for one word, > at the end for the rest", pattern)
			}
		}
	}

	for k, v := range f.Headers {
		if !utf8.ValidString(k) || !utf8.ValidString(v) {
			return "", errors.New("a header is not UTF-8")
		}
	}
	if len(f.Subjects)+len(f.Headers) == 0 {
		return "", nil
	}

	var b strings.Builder
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(f)
	if b.Len() > filterBytesMax {
		return "", fmt.Errorf("%d bytes, want %d at most", b.Len(), filterBytesMax)
	}
	return strings.TrimSpace(b.String()), err
}

// Matches says whether the filter wants a record with these headers, whose SubjectOf is subject.
func (f *Filter) Matches(subject []byte, headers batch.Headers) bool {
	if len(f.Subjects) > 0 && !slices.ContainsFunc(f.Subjects, func(pattern string) bool { return subjectMatches(pattern, subject) }) {
		return false
	}
	if len(f.Headers) == 0 {
		return true
	}
	needsAll := !f.AnyHeader
	for key, value := range f.Headers {
		found := hasHeader(headers, key, value)
		if found && f.AnyHeader {
			return true
		}
		if !found && needsAll {
			return false
		}
	}
	return needsAll // all were found, or with AnyHeader none was
}

func hasHeader(headers batch.Headers, key, value string) bool {
	for k, v, rest, ok := headers.Next(); ok; k, v, rest, ok = rest.Next() {
		if string(k) == key && string(v) == value {
			return true
		}
	}
	return false
}

// subjectMatches compares a subject with a pattern, word by word between the dots. * matches any one word, and a final
// > matches one or more words.
func subjectMatches(pattern string, subject []byte) bool {
	more := len(subject) > 0 // the subject has another word
	for want := range strings.SplitSeq(pattern, ".") {
		if !more {
			return false
		}
		if want == ">" {
			return true
		}
		var word []byte
		word, subject, more = bytes.Cut(subject, []byte("."))
		if want != "*" && want != string(word) {
			return false
		}
	}
	return !more
}

// Equal reports whether each of two filters includes the other.
func (f *Filter) Equal(g *Filter) bool { return f.includes(g) && g.includes(f) }

// includes reports whether f is sure to match whatever g matches.
func (f *Filter) includes(g *Filter) bool {
	missing := func(pattern string) bool { return !slices.Contains(f.Subjects, pattern) }
	coversSubjects := len(f.Subjects) == 0 || (len(g.Subjects) > 0 && !slices.ContainsFunc(g.Subjects, missing))
	if !coversSubjects {
		return false
	}
	return len(f.Headers) == 0 || (maps.Equal(f.Headers, g.Headers) && f.AnyHeader == g.AnyHeader)
}

// widened returns a filter that matches at least what f or g matches. If neither includes the other, the result ignores
// headers and has the subjects of both. It matches everything if one has no subjects, or if they are too many.
func (f *Filter) widened(g *Filter) (out Filter) {
	switch {
	case f.includes(g):
		return *f
	case g.includes(f):
		return *g
	case len(f.Subjects) > 0 && len(g.Subjects) > 0:
		out.Subjects = slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.Subjects, g.Subjects))))
	}
	if _, err := out.Text(); err != nil { // too long
		return Filter{}
	}
	return out
}
