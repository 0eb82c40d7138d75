package gatewayfile

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// word is a part of a line between blanks, or between quotes.
type word struct {
	text   string
	quoted bool
}

func (w word) beginsComment() bool { return !w.quoted && strings.HasPrefix(w.text, "#") }

// Quote returns text as one word of a file, and false if no word is read as that text.
func Quote(text string) (string, bool) {
	for _, quote := range []string{"", `"`, `'`} {
		word := quote + text + quote
		words, err := split(word)
		readsBack := err == nil && len(words) == 1 && words[0].text == text
		if readsBack && !words[0].beginsComment() {
			return word, true
		}
	}
	return "", false
}

// split returns the words of a line that has no comment.
func split(line string) (words []word, err error) {
	for line = trimBlanks(line); line != ""; {
		var w word
		if w, line, err = nextWord(line); err != nil {
			return nil, err
		}
		words = append(words, w)
	}
	return words, nil
}

func trimBlanks(text string) string { return strings.TrimLeftFunc(text, unicode.IsSpace) }

// nextWord cuts the first word off a line that begins with one, and the blanks behind it. A backslash is an ordinary
// character, as in the paths of Windows.
func nextWord(line string) (w word, rest string, err error) {
	switch first, _ := utf8.DecodeRuneInString(line); {
	case first == '"' || first == '\'':
		if w.text, rest, w.quoted = strings.Cut(line[1:], line[:1]); !w.quoted {
			return w, "", errors.New("a quote is not closed")
		}
		if rest != "" && trimBlanks(rest) == rest {
			return w, "", errors.New("a blank is missing behind a closing quote")
		}
	case unicode.Is(unicode.Quotation_Mark, first):
		return w, "", fmt.Errorf(`%c is a typographic quote: write "`, first)
	default:
		end := strings.IndexFunc(line, unicode.IsSpace)
		if end < 0 {
			end = len(line)
		}
		w.text, rest = line[:end], line[end:]
	}
	return w, trimBlanks(rest), CheckVisible(w.text)
}

// CheckVisible rejects what makes a word differ from what its author sees.
func CheckVisible(text string) error {
	if !utf8.ValidString(text) {
		return errors.New("the text is not UTF-8: save the file as UTF-8")
	}
	for _, r := range text {
		if unicode.In(r, unicode.Cc, unicode.Cf) {
			return fmt.Errorf("the invisible character %U is in a word", r)
		}
	}
	return nil
}

// arguments returns the words of a line up to its comment. As # is also a filter, it begins a comment only behind the
// first atLeast words, and only if text follows: a # at the end of the line is a filter that a blank has cut in two.
func arguments(line string, atLeast int) (args []string, err error) {
	for line != "" {
		if len(args) >= atLeast && line[0] == '#' {
			if trimBlanks(line[1:]) == "" {
				return nil, errors.New("a # stands alone at the end: remove the blank before it, or the #")
			}
			break
		}
		var w word
		if w, line, err = nextWord(line); err != nil {
			return nil, err
		}
		args = append(args, w.text)
	}
	return args, nil
}
