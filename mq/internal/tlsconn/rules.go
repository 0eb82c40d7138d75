package tlsconn

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/vivarium-go/vivarium/internal/tlskeys"
)

// Rules make a user of a certificate's subject (ssl.principal.mapping.rules, KIP-371). Without rules the subject is the user.
type Rules []rule

type rule struct {
	pattern  *regexp.Regexp // nil: DEFAULT
	template string
	letters  string // L or U: the case of the result
}

// ruleSyntax is one rule at the start of a list, with the comma after it.
var ruleSyntax = regexp.MustCompile(`^\s*(?:DEFAULT|(RULE):((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)`)

// ParseRules reads a list of DEFAULT and RULE:pattern/replacement/[LU], with commas.
func ParseRules(text string) (Rules, error) {
	var rules Rules
	for strings.TrimSpace(text) != "" {
		m := ruleSyntax.FindStringSubmatch(text)
		if m == nil {
			return nil, fmt.Errorf("rule %d, %.60q, is neither DEFAULT nor RULE:pattern/replacement/[LU]", len(rules)+1, text)
		}
		text = text[len(m[0]):]
		if m[1] == "" {
			rules = append(rules, rule{})
			continue
		}
		pattern, err := regexp.Compile(m[2]) // by itself first: a stray parenthesis would escape the anchors
		if err == nil {
			pattern, err = regexp.Compile(`^(?:` + m[2] + `)$`)
		}
		if err != nil {
			return nil, fmt.Errorf("rule %d: %w", len(rules)+1, err)
		}
		rules = append(rules, rule{pattern, template(m[3], pattern.NumSubexp()), m[4]})
	}
	return rules, nil
}

// template turns a replacement of Java into one of Go. There a reference has as many digits as name a group, and one to no group is text.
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
		if b.WriteByte(c); c == '$' {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// Apply returns the user of a subject, by the first rule whose pattern matches all of it.
func (rules Rules) Apply(subject string) (string, error) {
	if len(rules) == 0 {
		return subject, nil
	}
	for _, r := range rules {
		if r.pattern == nil {
			return subject, nil
		}
		m := r.pattern.FindStringSubmatchIndex(subject)
		if m == nil {
			continue
		}
		user := string(r.pattern.ExpandString(nil, r.template, subject, m))
		switch r.letters {
		case "L":
			user = strings.ToLower(user)
		case "U":
			user = strings.ToUpper(user)
		}
		return user, nil
	}
	return "", fmt.Errorf("no principal mapping rule applies to %.200q", subject)
}

// User returns the user of the client's certificate; ok is false if it has shown none that was verified.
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
