// Package filter validates and matches MQTT's topic names and topic filters (MQTT 5, sections 4.7 and 4.8).
//
// Slashes divide both into levels, which may be empty. In a filter the level "+" stands for any one level, and a last
// level "#" for any number of levels, including zero. A filter that begins with a wildcard matches no name that begins
// with "$".
//
// [Filters] finds the subscriptions for a name, and [Names] the retained messages for a filter.
package filter

import (
	"errors"
	"strings"
	"unicode/utf8"
)

const (
	lengthMax   = 1<<16 - 1
	sharePrefix = "$share/"
)

// CheckName returns why name is not a topic name, or nil.
func CheckName(name string) error {
	if hasWildcard(name) {
		return errors.New("a topic name must not contain + or #")
	}
	return checkText(name)
}

// Check returns why filter is neither a topic filter nor a shared subscription, or nil.
func Check(filter string) error {
	if err := checkText(filter); err != nil {
		return err
	}
	if strings.HasPrefix(filter, sharePrefix) {
		var group string
		if group, filter = SplitShared(filter); group == "" || filter == "" || hasWildcard(group) {
			return errors.New("a shared subscription must be $share/GROUP/FILTER, without + or # in GROUP")
		}
	}
	for more := true; more; {
		var level string
		level, filter, more = strings.Cut(filter, "/")
		switch {
		case len(level) > 1 && hasWildcard(level):
			return errors.New("+ and # must each fill a whole level")
		case level == "#" && more:
			return errors.New("# must be the last level")
		}
	}
	return nil
}

// SplitShared divides "$share/GROUP/FILTER". For any other filter that passes [Check], it returns "" and that filter.
func SplitShared(subscription string) (group, filter string) {
	rest, shared := strings.CutPrefix(subscription, sharePrefix)
	if !shared {
		return "", subscription
	}
	group, filter, _ = strings.Cut(rest, "/")
	return group, filter
}

func hasWildcard(s string) bool { return strings.Contains(s, "+") || strings.Contains(s, "#") }

func checkText(topic string) error {
	switch {
	case topic == "":
		return errors.New("a topic must not be empty")
	case len(topic) > lengthMax:
		return errors.New("a topic must not be longer than 65,535 bytes")
	case !utf8.ValidString(topic) || strings.Contains(topic, "\x00"):
		return errors.New("a topic must be UTF-8 without NUL")
	}
	return nil
}

// Match reports whether a valid filter, without the prefix of a shared subscription, matches a valid name.
func Match(filter, name string) bool {
	if isReserved(name) && !isReserved(filter) {
		return false
	}
	return matchLevels(filter, name)
}

func isReserved(topic string) bool { return strings.HasPrefix(topic, "$") }

// matchLevels is Match without the rule for "$", which holds for the first level only.
func matchLevels(filter, name string) bool {
	for filter != "#" {
		want, filterRest, filterMore := strings.Cut(filter, "/")
		level, nameRest, nameMore := strings.Cut(name, "/")
		switch {
		case want != "+" && want != level:
			return false
		case !nameMore:
			return !filterMore || filterRest == "#"
		case !filterMore:
			return false
		}
		filter, name = filterRest, nameRest
	}
	return true
}
