package gatewayfile

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file splits a line of a gateway's configuration file into words.

// word is a part of a line between blanks, or between quotes.
type word struct {
	text   string
	quoted bool
}

func (w word) beginsComment() bool { return !w.quoted && strings.HasPrefix(w.text, "#") }

// Quote returns text with the quotes that it needs to be parsed as one word. It returns false if no quoting works.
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

// nextWord splits line, which must not begin with a space, into its first word and the rest without leading spaces. A
// backslash is an ordinary character, as in the paths of Windows.
func nextWord(line string) (w word, rest string, err error) {
	switch first, _ := utf8.DecodeRuneInString(line); {
	case first == '"' || first == '\'':
		text, after, closed := strings.Cut(line[1:], string(first))
		if !closed {
			return w, "", errors.New("a quote is not closed")
		}
		w = word{text: text, quoted: true}
		rest = after
		if rest != "" && trimBlanks(rest) == rest {
			return w, "", errors.New("a space is missing after a closing quote")
		}
	case unicode.Is(unicode.Quotation_Mark, first):
		return w, "", fmt.Errorf(`%c is a typographic quote: write "`, first)
	default:
		end := strings.IndexFunc(line, unicode.IsSpace)
		if end < 0 {
			end = len(line)
		}
		w.text = line[:end]
		rest = line[end:]
	}
	return w, trimBlanks(rest), CheckVisible(w.text)
}

// CheckVisible rejects invalid UTF-8 and invisible characters, which make a word differ from what its author sees.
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

// arguments returns the words of a line before its comment. # is also an MQTT wildcard, so it begins a comment only
// after the first atLeast words. A lone # after those is an error: "a/ #" is probably a mistyped "a/#".
func arguments(line string, atLeast int) (args []string, err error) {
	for line != "" {
		if len(args) >= atLeast && line[0] == '#' {
			if trimBlanks(line[1:]) == "" {
				return nil, errors.New("a # stands alone at the end: remove the space before it, or the #")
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
