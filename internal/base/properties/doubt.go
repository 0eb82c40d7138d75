package properties

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Doubt returns an error if the value's author probably meant something other than what Java reads: enclosing quotes, a
// trailing comment, a backslash that is not an escape, or a continuation that swallowed the next line. A backslash
// before such a character marks it as intended. known reports whether a key is valid in this kind of file. The error
// names the fix and does not repeat the value.
func (p *Property) Doubt(known func(key string) bool) error {
	for _, line := range p.more {
		if key, _ := cut(line); known(key) {
			return fmt.Errorf("the line before %s ends in a backslash, which makes both one: take the backslash away, or double it", key)
		}
	}
	v := strings.TrimSpace(p.raw)
	if quoted(v) {
		return errors.New("the quotes are a part of the value: take them away")
	}
	for i := 0; i < len(v); i++ {
		switch {
		case v[i] == '\\' && i+1 < len(v):
			i++
			if c := rune(v[i]); c < utf8.RuneSelf && (unicode.IsLetter(c) || unicode.IsDigit(c)) && !strings.ContainsRune("tnrfu", c) {
				return fmt.Errorf(`the backslash before %q is dropped: `+twoBackslashes, c)
			}
		case strings.IndexByte(blanks, v[i]) >= 0 && beginsComment(v[i+1:]):
			return fmt.Errorf("what stands behind the blank is a part of the value, not a comment: put it on a line of its own (or write \\%c if it is meant)", v[i+1])
		}
	}
	return nil
}

// quoted reports whether v has a quotation mark at either end, typographic ones included.
func quoted(v string) bool {
	first, _ := utf8.DecodeRuneInString(v)
	last, _ := utf8.DecodeLastRuneInString(v)
	const quotes = "\"'`“”„‘’‚«»"
	return v != "" && (strings.ContainsRune(quotes, first) || strings.ContainsRune(quotes, last) && !strings.HasSuffix(v, `\`+string(last)))
}

func beginsComment(s string) bool {
	return strings.HasPrefix(s, "#") || strings.HasPrefix(s, ";") || strings.HasPrefix(s, "//")
}
