package properties

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Doubt tells what the author of a value seems to have meant otherwise than Java
// reads it: quotes around it, a comment behind it, a backslash that is no escape, a next
// line that was drawn into it. Such characters are meant if a backslash stands before
// them. known says whether a key is one of this kind of file. The error does not repeat the
// value, and names the fix; nil if the value says what it seems to say.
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

// quoted says whether there is a quote at either end, one that an editor made of
// them, too.
func quoted(v string) bool {
	first, _ := utf8.DecodeRuneInString(v)
	last, _ := utf8.DecodeLastRuneInString(v)
	const quotes = "\"'`“”„‘’‚«»"
	return v != "" && (strings.ContainsRune(quotes, first) || strings.ContainsRune(quotes, last) && !strings.HasSuffix(v, `\`+string(last)))
}

func beginsComment(s string) bool {
	return strings.HasPrefix(s, "#") || strings.HasPrefix(s, ";") || strings.HasPrefix(s, "//")
}
