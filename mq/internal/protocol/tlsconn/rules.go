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

// ruleSyntax matches the first rule of a list and the comma after it.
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
		if m[1] == "" {
			rules = append(rules, rule{})
			continue
		}
		r := rule{letterCase: m[4]}
		var err error
		r.pattern, err = regexp.Compile(m[2]) // by itself first: a stray parenthesis would escape the anchors
		if err == nil {
			r.whole, err = regexp.Compile(`^(?:` + m[2] + `)$`)
		}
		if err == nil {
			r.afterFirstChar, err = regexp.Compile(`(?s:.)(` + m[2] + `)`)
		}
		if err != nil {
			return nil, fmt.Errorf("rule %d: %w", len(rules)+1, err)
		}
		r.template = template(m[3], r.pattern.NumSubexp())
		rules = append(rules, r)
	}
	return rules, nil
}

// template converts a Java replacement string to Go's syntax. In Java a reference takes as many digits as still name an
// existing group. A reference to no group is kept as text.
func template(replacement string, groups int) string {
	var b strings.Builder
	for i := 0; i < len(replacement); i++ {
		c := replacement[i]
		switch {
		case c == '\\' && i+1 < len(replacement):
			i++
			c = replacement[i]
		case strings.HasPrefix(replacement[i:], "${"):
			b.WriteByte(c)
			continue
		case c == '$':
			n, end := 0, i+1
			for ; end < len(replacement) && replacement[end]-'0' <= 9 && 10*n+int(replacement[end]-'0') <= groups; end++ {
				n = 10*n + int(replacement[end]-'0')
			}
			if end > i+1 {
				fmt.Fprintf(&b, "${%d}", n)
				i = end - 1
				continue
			}
		}
		b.WriteByte(c)
		if c == '$' {
			b.WriteByte(c)
		}
	}
	return b.String()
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
	for m := r.pattern.FindStringSubmatchIndex(subject); m != nil; m = r.next(subject, m) {
		out = r.pattern.ExpandString(append(out, subject[copied:m[0]]...), r.template, subject, m)
		copied = m[1]
	}
	return string(out) + subject[copied:]
}

// next returns the first match at or after the end of last. If last is empty, the search starts one character later.
func (r *rule) next(subject string, last []int) []int {
	from := last[1]
	if last[0] < last[1] {
		_, size := utf8.DecodeLastRuneInString(subject[:from])
		from -= size
	}
	m := r.afterFirstChar.FindStringSubmatchIndex(subject[from:])
	if m == nil {
		return nil
	}
	for i := range m {
		if m[i] >= 0 {
			m[i] += from
		}
	}
	return m[2:]
}

// User returns the user name of the client's certificate. ok is false if the client presented no verified certificate.
func (c *Conn) User(rules Rules) (user string, ok bool, err error) {
	state := c.ConnectionState()
	if len(state.VerifiedChains) == 0 {
		return "", false, nil
	}
	subject, err := tlskeys.Subject(state.PeerCertificates[0])
	if err == nil {
		user, err = rules.Apply(subject)
	}
	return user, err == nil, err
}
