package selector

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// This file parses the Erlang terms of a selector by recursive descent. {…} is a tuple, 'and' an atom (a name),
// <<"red">> a binary (a string), and […] a list. A dot ends the whole text.

const (
	// bytesMax bounds the text of a selector.
	bytesMax = 4 << 10
	// depthMax bounds the nesting of operators. Each term of a chain such as "a OR b OR c" adds one level.
	depthMax = 128
)

// operator is the atom that begins a tuple. It is empty for a literal.
type operator string

// Selector is a parsed selector, or one of its terms. It is safe for concurrent use.
type Selector struct {
	operator operator
	operands []*Selector
	literal  value    // for ident, the header's name
	choices  []string // of in and not_in
	pattern  pattern  // of like and not_like
}

// Parse reads the text of a selector. Its error names the offset of the first fault.
func Parse(text string) (*Selector, error) {
	if len(text) > bytesMax {
		return nil, fmt.Errorf("the selector has %d bytes, want %d at most", len(text), bytesMax)
	}

	p := parser{size: len(text), rest: text}
	s := p.term(0)
	p.expect(".")
	if strings.TrimSpace(p.rest) != "" {
		p.fail("text follows the final dot")
	}
	if p.err != nil {
		return nil, p.err
	}
	return s, nil
}

// parser keeps its first error. After that it has no text left, so every loop ends.
type parser struct {
	size int
	rest string
	err  error
}

func (p *parser) fail(format string, args ...any) {
	if p.err == nil {
		p.err = fmt.Errorf("at offset %d of the selector: %s", p.size-len(p.rest), fmt.Sprintf(format, args...))
	}
	p.rest = ""
}

// peek skips white space, and reports whether a token comes next.
func (p *parser) peek(token string) bool {
	p.rest = strings.TrimLeft(p.rest, " \t\r\n")
	return strings.HasPrefix(p.rest, token)
}

// accept consumes a token if it comes next.
func (p *parser) accept(token string) bool {
	found := p.peek(token)
	if found {
		p.rest = p.rest[len(token):]
	}
	return found
}

func (p *parser) expect(token string) {
	if !p.accept(token) {
		p.fail("want %s", token)
	}
}

func (p *parser) term(depth int) *Selector {
	switch {
	case depth > depthMax:
		p.fail("operators are nested more than %d deep", depthMax)
		return nil
	case p.peek("{"):
		return p.tuple(depth)
	case p.peek("<<"):
		return &Selector{literal: textValue(p.binary())}
	}

	word := p.word()
	if word == "true" || word == "false" {
		return &Selector{literal: boolValue(word == "true")}
	}
	if n, err := strconv.ParseInt(word, 10, 64); err == nil {
		return &Selector{literal: intValue(n)}
	}
	f, err := strconv.ParseFloat(word, 64)
	if err != nil {
		p.fail("%.40q is not a number, a string, a boolean or a tuple", word)
	}
	return &Selector{literal: floatValue(f)}
}

func (p *parser) tuple(depth int) *Selector {
	p.expect("{")
	s := &Selector{operator: operator(p.word())}
	readOperands := func(n int) {
		for range n {
			p.expect(",")
			s.operands = append(s.operands, p.term(depth+1))
		}
	}

	switch s.operator {
	case "ident":
		p.expect(",")
		s.literal = textValue(p.binary())
	case "not", "is_null", "not_null":
		readOperands(1)
	case "and", "or", "=", "<>", "<", "<=", ">", ">=", "*", "/":
		readOperands(2)
	case "between", "not_between":
		readOperands(3)
	case "+", "-":
		readOperands(1)
		if p.peek(",") {
			readOperands(1)
		} else { // the sign of -x means 0-x
			s.operands = slices.Insert(s.operands, 0, &Selector{literal: intValue(0)})
		}
	case "in", "not_in":
		readOperands(1)
		p.expect(",")
		s.choices = p.list()
	case "like", "not_like":
		readOperands(1)
		p.expect(",")
		s.pattern = p.pattern()
	default:
		p.fail("unknown operator %.40q", s.operator)
	}
	p.expect("}")
	return s
}

// word reads a number, or an atom with or without quotes.
func (p *parser) word() string {
	if p.accept("'") {
		word, rest, closed := strings.Cut(p.rest, "'")
		if !closed {
			p.fail("an atom has no closing quote")
		}
		p.rest = rest
		return word
	}

	end := strings.IndexAny(p.rest, ",} \t\r\n")
	if end < 0 {
		end = len(p.rest)
	}
	word := strings.TrimSuffix(p.rest[:end], ".") // leave the final dot of a selector such as "true."
	p.rest = p.rest[len(word):]
	return word
}

// binary reads a string. The client escapes only quotes and backslashes.
func (p *parser) binary() string {
	p.expect(`<<"`)
	var text []byte
	for p.rest != "" && p.rest[0] != '"' {
		if p.rest[0] == '\\' {
			if !strings.HasPrefix(p.rest, `\\`) && !strings.HasPrefix(p.rest, `\"`) {
				p.fail("a backslash escapes neither a quote nor a backslash")
				break
			}
			p.rest = p.rest[1:]
		}
		text = append(text, p.rest[0])
		p.rest = p.rest[1:]
	}
	p.expect(`">>`)
	return string(text)
}

func (p *parser) list() []string {
	p.expect("[")
	if p.accept("]") {
		return nil
	}

	texts := []string{p.binary()}
	for p.accept(",") {
		texts = append(texts, p.binary())
	}
	p.expect("]")
	return texts
}

// pattern reads the pattern of LIKE, and its escape character.
func (p *parser) pattern() pattern {
	text := p.binary()
	p.expect(",")
	if !p.peek("<<") {
		if p.word() != "no_escape" {
			p.fail("want an escape character or no_escape")
		}
		return newPattern(text, noEscape)
	}

	escape := []rune(p.binary())
	if len(escape) != 1 {
		p.fail("the escape has %d characters, want 1", len(escape))
		return nil
	}
	return newPattern(text, escape[0])
}
