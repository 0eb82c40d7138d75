// Package jaas parses Java's JAAS login configurations, which hold the SASL users and passwords of servers and clients.
package jaas

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Module is one login module of a section: its class, its line, and its options.
type Module struct {
	Class   string
	Line    int
	Options map[string]string
}

// File is a login configuration. It maps the name of each section to its modules.
type File map[string][]Module

// Error is a syntax error with its line number.
type Error struct {
	Line int
	Err  error
}

func (e *Error) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// Parse reads sections of the form
//
//	Name {
//	    module.Class required|requisite|sufficient|optional
//	    option="value" …;
//	};
//
// with C-style comments. Errors never quote a value, because it may be a password.
func Parse(text string) (File, error) {
	file := make(File)
	s := scanner{rest: text, line: 1}
	s.next()
	for s.kind != endToken {
		name := s.expectWord("the name of a section")
		_, twice := file[name]
		s.expect('{')
		modules := []Module{}
		for s.err == nil && s.kind != '}' {
			modules = append(modules, s.module())
		}
		s.expect('}')
		s.expect(';')
		if twice && s.err == nil {
			s.err = fmt.Errorf("section %.60q appears twice", name)
		}
		if s.err != nil {
			return nil, &Error{s.line, s.err}
		}
		file[name] = modules
	}

	if s.err != nil {
		return nil, &Error{s.line, s.err}
	}
	return file, nil
}

// ParseModules parses modules without an enclosing section, as in Kafka's sasl.jaas.config. Values may also be in
// single quotes there.
func ParseModules(text string) ([]Module, error) {
	var modules []Module
	s := scanner{rest: text, line: 1, singleQuotes: true}
	s.next()
	for s.kind != endToken {
		modules = append(modules, s.module())
	}
	if s.err != nil {
		return nil, &Error{s.line, s.err}
	}
	return modules, nil
}

// The kinds of tokens. The kind of a punctuation mark is the character itself.
const (
	endToken  = 0
	wordToken = 'w'
)

// scanner splits text into tokens. After the first error, which it keeps in err, it yields only endToken.
type scanner struct {
	rest string
	line int
	kind byte   // of the token
	text string // of a word
	err  error

	singleQuotes bool
}

func (s *scanner) module() Module {
	m := Module{Line: s.line, Class: s.expectWord("the class of a module"), Options: make(map[string]string)}
	flag := s.expectWord("required, requisite, sufficient or optional")
	if flag != "" && !slices.Contains([]string{"required", "requisite", "sufficient", "optional"}, strings.ToLower(flag)) {
		s.fail(fmt.Errorf("%.40q is not required, requisite, sufficient or optional", flag))
	}
	for s.err == nil && s.kind != ';' {
		name := s.expectWord("the name of an option or ;")
		s.expect('=')
		m.Options[name] = s.expectWord("the value of an option")
	}
	s.expect(';')
	return m
}

func (s *scanner) fail(err error) {
	if s.err == nil {
		s.err = err
	}
	s.kind = endToken
	s.rest = ""
}

// expectWord consumes a word. what describes the expected word for the error message.
func (s *scanner) expectWord(what string) string {
	if s.kind != wordToken {
		s.fail(fmt.Errorf("expected %s", what))
		return ""
	}
	w := s.text
	s.next()
	return w
}

func (s *scanner) expect(c byte) {
	if s.kind != c {
		s.fail(fmt.Errorf("expected %c", c))
		return
	}
	s.next()
}

// next reads the next token.
func (s *scanner) next() {
	s.skip()
	switch {
	case s.rest == "":
		s.kind = endToken
	case strings.IndexByte("{};=", s.rest[0]) >= 0:
		s.kind = s.rest[0]
		s.rest = s.rest[1:]
	case s.rest[0] == '"', s.rest[0] == '\'' && s.singleQuotes:
		s.quoted()
	default:
		end := strings.IndexFunc(s.rest, func(r rune) bool {
			letter := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || r > 0xa0
			return !letter && !strings.ContainsRune("_-.$*", r)
		})
		if end < 0 {
			end = len(s.rest)
		}
		if end == 0 {
			s.fail(errors.New("a character that must be in double quotes"))
			return
		}
		s.kind = wordToken
		s.text = s.rest[:end]
		s.rest = s.rest[end:]
	}
}

// skip skips white space and comments, and counts lines.
func (s *scanner) skip() {
	for s.rest != "" {
		n := 1
		switch {
		case strings.HasPrefix(s.rest, "//"):
			comment, _, _ := strings.Cut(s.rest, "\n")
			n = len(comment)
		case strings.HasPrefix(s.rest, "/*"):
			_, after, _ := strings.Cut(s.rest[len("/*"):], "*/") // a comment without an end takes the rest
			n = len(s.rest) - len(after)
		case s.rest[0] > ' ':
			return
		}
		s.line += strings.Count(s.rest[:n], "\n")
		s.rest = s.rest[n:]
	}
}

var escapes = map[byte]byte{'a': '\a', 'b': '\b', 'f': '\f', 'n': '\n', 'r': '\r', 't': '\t', 'v': '\v'}

// quoted reads a quoted word, which must end on the same line.
func (s *scanner) quoted() {
	var b strings.Builder
	for i := 1; i < len(s.rest) && s.rest[i] != '\n' && s.rest[i] != '\r'; i++ {
		c := s.rest[i]
		if c == s.rest[0] {
			s.kind = wordToken
			s.text = b.String()
			s.rest = s.rest[i+1:]
			return
		}
		if c == '\\' && i+1 < len(s.rest) {
			var length int
			c, length = unescape(s.rest[i+1:])
			i += length
		}
		b.WriteByte(c)
	}
	s.fail(errors.New("an unterminated quote"))
}

// unescape decodes the escape at the start of text, which follows a backslash, and returns its length. An octal escape
// has up to three digits, as many as fit in a byte.
func unescape(text string) (c byte, length int) {
	if control, ok := escapes[text[0]]; ok {
		return control, 1
	}
	if !isOctal(text[0]) {
		return text[0], 1
	}
	for length < min(3, len(text)) && isOctal(text[length]) && c < 256/8 {
		c = c*8 + (text[length] - '0')
		length++
	}
	return c, length
}

func isOctal(c byte) bool { return '0' <= c && c <= '7' }
