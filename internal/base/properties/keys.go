package properties

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Last returns the entries that count, the last of each key, in the order of their lines and without blanks around their keys.
// It calls replaced for an entry that gives a key another value than an earlier one.
func Last(all []Property, replaced func(earlier, later *Property)) []*Property {
	last := make(map[string]*Property, len(all))
	for i := range all {
		p := &all[i]
		p.Key = strings.TrimSpace(p.Key)
		if earlier := last[p.Key]; earlier != nil && earlier.Value != p.Value {
			replaced(earlier, p)
		}
		last[p.Key] = p
	}
	return slices.SortedFunc(maps.Values(last), func(a, b *Property) int { return a.Line - b.Line })
}

// Place returns "file:line: key: " to begin a message with, without the parts that are zero.
func Place(file string, line int, key string) string {
	if line > 0 {
		file = fmt.Sprintf("%s:%d", file, line)
	}
	if file != "" {
		file += ": "
	}
	if key != "" {
		key += ": "
	}
	return file + key
}

// Nearest returns the known key that was perhaps meant: in another letter case, or with a slip or two. It is empty if there is none.
func Nearest(key string, known []string) string {
	nearest, least := "", min(2, len(key)/4)+1
	for _, k := range known {
		if max(len(k)-len(key), len(key)-len(k)) >= least {
			continue
		}
		if d := slips(strings.ToLower(key), strings.ToLower(k)); d < least {
			nearest, least = k, d
		}
	}
	return nearest
}

// slips is how many letters have to be inserted, deleted or replaced to make one
// word of another.
func slips(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		before := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := before
			if a[i] != b[j] {
				replaced++
			}
			before = row[j+1]
			row[j+1] = min(replaced, before+1, row[j]+1)
		}
	}
	return row[len(b)]
}
