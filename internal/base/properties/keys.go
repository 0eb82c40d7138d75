package properties

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Last returns the effective entries, the last of each key, in line order and with their keys trimmed. It calls
// replaced for each entry that overrides an earlier one with another value.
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

// Place returns the message prefix "file:line: key: ", without the parts that are zero.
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

// Nearest returns the known key that differs from key only in case or by a typo or two, or "" if there is none.
func Nearest(key string, known []string) string {
	nearest := ""
	least := min(2, len(key)/4) + 1 // the distance to beat: one typo is allowed for every four bytes, two at most
	for _, k := range known {
		if max(len(k)-len(key), len(key)-len(k)) >= least { // the distance is at least the difference in length
			continue
		}
		if d := editDistance(strings.ToLower(key), strings.ToLower(k)); d < least {
			nearest, least = k, d
		}
	}
	return nearest
}

// editDistance returns the Levenshtein distance between a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		fromLastRow := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := fromLastRow
			if a[i] != b[j] {
				replaced++
			}
			fromLastRow = row[j+1]
			row[j+1] = min(replaced, fromLastRow+1, row[j]+1)
		}
	}
	return row[len(b)]
}
