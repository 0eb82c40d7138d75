package kafkacli

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// commaList returns the items between commas, without blanks around them and without empty ones.
func commaList(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

// parseIDs reads ids of brokers or numbers of partitions.
func parseIDs(text, separator string) (ids []int32, _ error) {
	for item := range strings.SplitSeq(text, separator) {
		n, err := strconv.ParseUint(strings.TrimSpace(item), 10, 31)
		if err != nil {
			return nil, fmt.Errorf("%q is not a whole number from 0 up", item)
		}
		ids = append(ids, int32(n))
	}
	return ids, nil
}

func joinIDs(ids []int32) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ",")
}

// joinPairs writes KEY=VALUE in the order of the keys.
func joinPairs(values map[string]string, separator string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(values)) {
		pairs = append(pairs, key+"="+values[key])
	}
	return strings.Join(pairs, separator)
}

// wholeMatch compiles a regular expression that has to match all of a name.
func wholeMatch(expr string) (*regexp.Regexp, error) {
	if _, err := regexp.Compile(expr); err != nil { // a)|(b must not get out of the parentheses
		return nil, scriptErrorf("%s is an invalid regex.", expr)
	}
	return regexp.Compile("^(?:" + expr + ")$")
}

// topicPattern is wholeMatch for a list of expressions with commas, which may be in quotes.
func topicPattern(list string) (*regexp.Regexp, error) {
	return wholeMatch(strings.Trim(strings.NewReplacer(",", "|", " ", "").Replace(strings.TrimSpace(list)), `"'`))
}

// findIgnoringCase returns the element of list that equals word when case is ignored, or "" if there is none.
func findIgnoringCase(list []string, word string) string {
	for _, w := range list {
		if strings.EqualFold(w, word) {
			return w
		}
	}
	return ""
}
