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
	var inside []byte // the kinds of brackets that are open
	depth := 0        // of objects
	line := func() {
		dst = append(dst, '\n')
		for range depth {
			dst = append(dst, "  "...)
		}
	}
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
			inside = append(inside, c)
			dst = append(dst, c)
			switch {
			case compact[i+1] == c+2: // an empty object or array: in ASCII, } and ] come two after { and [
				dst = append(dst, ' ')
			case c == '{':
				depth++
				line()
			default:
				dst = append(dst, ' ')
			}
		case '}', ']':
			inside = inside[:len(inside)-1]
			switch {
			case compact[i-1] == c-2:
			case c == '}':
				depth--
				line()
			default:
				dst = append(dst, ' ')
			}
			dst = append(dst, c)
		case ',':
			dst = append(dst, c)
			if inside[len(inside)-1] == '{' {
				line()
			} else {
				dst = append(dst, ' ')
			}
		case ':':
			dst = append(dst, " : "...)
		default:
			dst = append(dst, c)
		}
	}
	return dst
}
