package selector

import "unicode/utf8"

// pattern is the right side of LIKE: characters, anyCharacter and anyText.
type pattern []rune

// These values are no characters.
const (
	anyCharacter rune = -1 - iota
	anyText
	noEscape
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

// like reports whether a text matches a pattern. After a mismatch only the last % takes another character, so the
// number of steps is at most the product of the two lengths.
func (e *evaluation) like(text string, p pattern) value {
	// These are the rests of the text and of the pattern after the last %.
	var retryText string
	var retryPattern pattern
	for len(p) > 0 || text != "" {
		if !e.spend(1) {
			return value{}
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
