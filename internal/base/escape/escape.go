// Package escape makes what clients have named safe to print, so that a name can neither forge a line of output nor
// control a terminal, nor change a suggested command.
//
// It writes control characters, line separators and the marks that reorder text as JSON does, such as \n or \u001b, and
// a byte that is not UTF-8 as \xff. All else stays as it is, also a backslash, so escaping twice changes nothing.
package escape

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Name escapes a text that must stay within its line and column.
func Name(text string) string { return allBut(text, "") }

// Lines escapes a text that is laid out by line feeds and tabs, and keeps those. JSON keeps its meaning.
func Lines(text string) string { return allBut(text, "\n\t") }

func allBut(text, kept string) string {
	if utf8.ValidString(text) && !strings.ContainsFunc(text, isControl) {
		return text
	}

	var out strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		switch {
		case r == utf8.RuneError && size == 1:
			fmt.Fprintf(&out, `\x%02x`, text[0])
		case !isControl(r) || strings.ContainsRune(kept, r):
			out.WriteRune(r)
		case r == '\n':
			out.WriteString(`\n`)
		case r == '\r':
			out.WriteString(`\r`)
		case r == '\t':
			out.WriteString(`\t`)
		default:
			fmt.Fprintf(&out, `\u%04x`, r)
		}
		text = text[size:]
	}
	return out.String()
}

func isControl(r rune) bool {
	if r <= unicode.MaxLatin1 {
		return unicode.IsControl(r)
	}
	return unicode.In(r, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}
