package digestmd5

import (
	"slices"
	"strings"
)

const blanks = " \t\r\n"

// parse parses a token's directives, name=value or name="value", separated by commas or white space. It returns those
// with the given names, each of which may occur only once.
func parse(token []byte, bytesMax int, names ...string) (map[string]string, error) {
	if len(token) > bytesMax {
		return nil, refused("a token of %d bytes", len(token))
	}
	values := make(map[string]string, len(names))
	rest := string(token)
	for {
		rest = strings.TrimLeft(rest, blanks+",")
		if rest == "" {
			return values, nil
		}

		name, after, found := strings.Cut(rest, "=")
		name = strings.ToLower(strings.TrimRight(name, blanks))
		if !found || name == "" || strings.ContainsAny(name, blanks+`,"`) {
			return nil, refused("a directive without name or value")
		}
		value, after, ok := cutValue(strings.TrimLeft(after, blanks))
		if !ok {
			return nil, refused("the value of %.40q has no end", name)
		}

		rest = after
		if !slices.Contains(names, name) {
			continue
		}
		if _, twice := values[name]; twice {
			return nil, refused("%s appears twice", name)
		}
		values[name] = value
	}
}

// cutValue splits a value off the front of s. A quoted value must be closed and be followed by white space, a comma or
// the end.
func cutValue(s string) (value, rest string, ok bool) {
	if s == "" || s[0] != '"' {
		end := strings.IndexAny(s, blanks+",")
		if end < 0 {
			end = len(s)
		}
		return s[:end], s[end:], s != ""
	}

	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case '"':
			rest = s[i+1:]
			return b.String(), rest, rest == "" || strings.IndexByte(blanks+",", rest[0]) >= 0
		case '\\':
			i++
			if i == len(s) {
				return "", "", false
			}
		}
		b.WriteByte(s[i])
	}
	return "", "", false
}
