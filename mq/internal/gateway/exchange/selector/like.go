package selector

import "unicode/utf8"

// pattern is the right side of LIKE: characters, anyCharacter and anyText.
type pattern []rune

// These values are negative, so that they equal no real character.
const (
	anyCharacter rune = -1 - iota // the wildcard _
	anyText                       // the wildcard %
	noEscape                      // the escape character of a LIKE without ESCAPE
)

func newPattern(text string, escape rune) (p pattern) {
	escaped := false
	for _, r := range text {
		switch {
		case escaped:
			escaped = false
		case r == escape:
			escaped = true
			continue
		case r == '_':
			r = anyCharacter
		case r == '%':
			r = anyText
		}
		p = append(p, r)
	}
	if escaped { // a final escape character stands for itself
		p = append(p, escape)
	}
	return p
}

// like reports whether a text matches a pattern. A % first matches nothing. After a mismatch, the latest % swallows one
// more character, and matching resumes behind it. Earlier ones are never revisited, so the number of steps is at most
// the product of the two lengths.
func (e *evaluation) like(text string, p pattern) value {
	// These are the rests of the text and of the pattern after the last %.
	var retryText string
	var retryPattern pattern
	for len(p) > 0 || text != "" {
		if !e.spend(1) {
			return value{} // SQL's unknown: the evaluation has used up its limit of steps
		}

		r, size := utf8.DecodeRuneInString(text)
		bothGoOn := len(p) > 0 && text != ""
		switch {
		case len(p) > 0 && p[0] == anyText:
			p = p[1:]
			retryText, retryPattern = text, p
		case bothGoOn && (p[0] == anyCharacter || p[0] == r):
			text, p = text[size:], p[1:]
		case retryText != "":
			_, size = utf8.DecodeRuneInString(retryText)
			retryText = retryText[size:]
			text, p = retryText, retryPattern
		default:
			return boolValue(false)
		}
	}
	return boolValue(true)
}
