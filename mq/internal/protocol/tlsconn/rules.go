package tlsconn

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// Rules map a certificate's subject to a user name (ssl.principal.mapping.rules, KIP-371). Without rules the subject is
// the user name.
type Rules []rule

type rule struct {
	pattern *regexp.Regexp // nil: DEFAULT
	whole   *regexp.Regexp // matches if pattern matches all of a text
	// afterFirstChar finds the first match of pattern after a text's first character, as group 1. That character gives
	// ^ and \b their context, which package regexp cannot otherwise see when a search starts inside a text.
	afterFirstChar *regexp.Regexp
	template       string
	letterCase     string // L or U: the case of the result
}

// ruleSyntax matches the first rule of a list and the comma after it. Its groups are the word RULE, the pattern, the
// replacement and the letter case.
var ruleSyntax = lazy.Regexp{Expr: `^\s*(?:DEFAULT|(RULE):((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)`}

// ParseRules parses a comma-separated list of DEFAULT and RULE:pattern/replacement/[LU].
func ParseRules(text string) (Rules, error) {
	var rules Rules
	for strings.TrimSpace(text) != "" {
		m := ruleSyntax.Get().FindStringSubmatch(text)
		if m == nil {
			return nil, fmt.Errorf("rule %d, %.60q, is neither DEFAULT nor RULE:pattern/replacement/[LU]", len(rules)+1, text)
		}
		text = text[len(m[0]):]
		if isDefault := m[1] == ""; isDefault {
			rules = append(rules, rule{})
			continue
		}
		r, err := compileRule(m[2], m[3], m[4])
		if err != nil {
			return nil, fmt.Errorf("rule %d: %w", len(rules)+1, err)
		}
		rules = append(rules, r)
	}
	return rules, nil
}

func compileRule(pattern, replacement, letterCase string) (r rule, err error) {
	// The pattern is compiled by itself first, because a stray parenthesis would escape the anchors below.
	if r.pattern, err = regexp.Compile(pattern); err != nil {
		return r, err
	}
	if r.whole, err = regexp.Compile(`^(?:` + pattern + `)$`); err != nil {
		return r, err
	}
	if r.afterFirstChar, err = regexp.Compile(`(?s:.)(` + pattern + `)`); err != nil {
		return r, err
	}
	r.template = template(replacement, r.pattern.NumSubexp())
	r.letterCase = letterCase
	return r, nil
}

// template converts a Java replacement string to the syntax of regexp.Expand, in which $$ is a literal dollar sign. A
// reference to a group number that the pattern lacks is kept as text.
func template(replacement string, groups int) string {
	var b strings.Builder
	for rest := replacement; rest != ""; {
		group, size := groupReference(rest, groups)
		switch {
		case size > 0:
			fmt.Fprintf(&b, "${%d}", group)
			rest = rest[size:]
		case strings.HasPrefix(rest, "${"): // a named group, which Go writes the same way
			b.WriteString("${")
			rest = rest[2:]
		default:
			if rest[0] == '\\' && len(rest) > 1 { // a backslash makes the next byte literal
				rest = rest[1:]
			}
			b.WriteString(strings.ReplaceAll(rest[:1], "$", "$$"))
			rest = rest[1:]
		}
	}
	return b.String()
}

// groupReference parses a reference such as $12 at the start of s, and returns its size, or 0 if there is none. As in
// Java, a reference takes as many digits as still name an existing group.
func groupReference(s string, groups int) (group, size int) {
	if s[0] != '$' {
		return 0, 0
	}
	for i := 1; i < len(s) && '0' <= s[i] && s[i] <= '9'; i++ {
		longer := 10*group + int(s[i]-'0')
		if longer > groups {
			break
		}
		group = longer
		size = i + 1
	}
	return group, size
}

// Apply maps a subject to a user name with the first rule whose pattern matches the whole subject.
func (rules Rules) Apply(subject string) (string, error) {
	if len(rules) == 0 {
		return subject, nil
	}
	for _, r := range rules {
		if r.pattern == nil {
			return subject, nil
		}
		if !r.whole.MatchString(subject) {
			continue
		}
		user := r.replaceAll(subject)
		switch r.letterCase {
		case "L":
			user = strings.ToLower(user)
		case "U":
			user = strings.ToUpper(user)
		}
		return user, nil
	}
	return "", fmt.Errorf("no principal mapping rule applies to %.200q", subject)
}

// replaceAll is Java's String.replaceAll, which Kafka applies to a subject that matches as a whole. Its matches need
// not be that whole match, and unlike Go's ReplaceAll it also replaces an empty match that follows another match.
func (r *rule) replaceAll(subject string) string {
	var out []byte
	copied := 0
	for m := r.pattern.FindStringSubmatchIndex(subject); m != nil; m = r.nextMatch(subject, m) {
		out = r.pattern.ExpandString(append(out, subject[copied:m[0]]...), r.template, subject, m)
		copied = m[1]
	}
	return string(out) + subject[copied:]
}

// nextMatch returns the match that follows last, or nil. Both are indexes as from FindStringSubmatchIndex.
func (r *rule) nextMatch(subject string, last []int) []int {
	start, end := last[0], last[1]
	if start == end { // skipping a character keeps this empty match from being found again
		return r.matchAfterCharAt(subject, end)
	}
	_, lastCharBytes := utf8.DecodeLastRuneInString(subject[:end])
	return r.matchAfterCharAt(subject, end-lastCharBytes)
}

// matchAfterCharAt returns the first match that begins after the character at the index from, or nil.
func (r *rule) matchAfterCharAt(subject string, from int) []int {
	m := r.afterFirstChar.FindStringSubmatchIndex(subject[from:])
	if m == nil {
		return nil
	}
	for i := range m {
		if m[i] >= 0 { // a group without a match has -1
			m[i] += from
		}
	}
	return m[2:] // group 1 is the match of the rule's own pattern
}

// User returns the user name of the client's certificate. ok is false if the client presented no verified certificate.
func (c *Conn) User(rules Rules) (user string, ok bool, err error) {
	state := c.ConnectionState()
	if len(state.VerifiedChains) == 0 {
		return "", false, nil
	}
	subject, err := tlskeys.Subject(state.PeerCertificates[0])
	if err != nil {
		return "", false, err
	}
	user, err = rules.Apply(subject)
	return user, err == nil, err
}
