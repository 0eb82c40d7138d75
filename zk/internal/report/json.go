package report

import "encoding/json"

// object is a JSON object whose fields keep their order.
type object []field

type field struct {
	name  string
	value any
}

// MarshalJSON writes the fields in their order.
func (a object) MarshalJSON() ([]byte, error) {
	b := []byte{'{'}
	for i, f := range a {
		if i > 0 {
			b = append(b, ',')
		}
		name, err := json.Marshal(f.name)
		if err != nil {
			return nil, err
		}
		value, err := json.Marshal(f.value)
		if err != nil {
			return nil, err
		}
		b = append(append(append(b, name...), ':'), value...)
	}
	return append(b, '}'), nil
}

// number is a JSON number that is already formatted.
type number string

// MarshalJSON implements json.Marshaler.
func (n number) MarshalJSON() ([]byte, error) { return []byte(n), nil }

// appendJackson formats compact JSON as Java's library Jackson does: an array stays on one line, and an object takes a
// line for each field.
func appendJackson(dst, compact []byte) []byte {
	var open []byte // the opening brackets that are not closed yet
	for i := 0; i < len(compact); i++ {
		switch c := compact[i]; c {
		case '"':
			end := i + 1
			for compact[end] != '"' {
				if compact[end] == '\\' {
					end++
				}
				end++
			}
			dst = append(dst, compact[i:end+1]...)
			i = end
		case '{', '[':
			dst = append(dst, c)
			if next := compact[i+1]; next == '}' || next == ']' { // empty
				dst = append(dst, ' ', next)
				i++
				continue
			}
			open = append(open, c)
			dst = appendSeparator(dst, c, open)
		case '}', ']':
			closed := open[len(open)-1]
			open = open[:len(open)-1]
			dst = append(appendSeparator(dst, closed, open), c)
		case ',':
			dst = appendSeparator(append(dst, c), open[len(open)-1], open)
		case ':':
			dst = append(dst, " : "...)
		default:
			dst = append(dst, c)
		}
	}
	return dst
}

// appendSeparator appends the white space for the inside of bracket: a blank in an array, and in an object a new line
// that is indented by the number of open objects.
func appendSeparator(dst []byte, bracket byte, open []byte) []byte {
	if bracket == '[' {
		return append(dst, ' ')
	}
	dst = append(dst, '\n')
	for _, c := range open {
		if c == '{' {
			dst = append(dst, "  "...)
		}
	}
	return dst
}
