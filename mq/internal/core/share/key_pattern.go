package share

import "github.com/vivarium-go/vivarium/internal/mqtt/filter"

// keyPatternBytesMax bounds a KeyPattern, and with it the work for each record.
const keyPatternBytesMax = 1024

// KeyPattern is an MQTT topic filter for the keys of records. A group passes over the records that it does not match,
// whatever the receivers' filters. The empty pattern matches all.
type KeyPattern string

// ValidKeyPattern reports whether a text may be the value of KeyKeyPattern.
func ValidKeyPattern(text string) bool {
	return text == "" || (len(text) <= keyPatternBytesMax && filter.Check(text) == nil)
}

// Matches reports whether the pattern matches a record's key.
func (k KeyPattern) Matches(r *Record) bool { return k == "" || filter.Match(string(k), string(r.Key)) }
