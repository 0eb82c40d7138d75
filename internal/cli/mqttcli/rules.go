package mqttcli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
)

// This file implements the access rules of the MQTT gateway's file: the lines "allow USER RIGHTS FILTER".

// The placeholders of a rule's filter. Each is a whole level, so that no two clients get the same level from different
// values.
const (
	userLevel   = "{user}"
	clientLevel = "{client}"
)

// right is a set of things that a rule allows.
type right uint8

const (
	mayPublish right = 1 << iota
	maySubscribe
	mayConnect // with a client id that the filter matches
)

var rightNames = map[string]right{"publish": mayPublish, "subscribe": maySubscribe, "both": mayPublish | maySubscribe, "connect": mayConnect}

// rule grants rights on all topic names that an MQTT topic filter matches.
type rule struct {
	rights right
	levels []string // the filter, split at slashes
}

func parseRule(rights, text string) (rule, error) {
	r := rule{rightNames[strings.ToLower(rights)], strings.Split(text, "/")}
	if r.rights == 0 {
		return r, fmt.Errorf("%q is none of publish, subscribe, both and connect", rights)
	}
	if r.levels[0] == "$share" {
		return r, errors.New("leave out $share/GROUP/: the rule for a filter also covers its shared subscriptions")
	}

	for _, level := range r.levels {
		if level == userLevel || level == clientLevel {
			continue
		}
		switch {
		case strings.ContainsAny(level, "{}"), level == "%u", level == "%c":
			return r, fmt.Errorf("%q: the placeholders are %s and %s, each as a whole level", level, userLevel, clientLevel)
		case level == "*", level == ">":
			return r, fmt.Errorf("%q: the wildcards are + for one level and # for the rest", level)
		}
	}

	if err := filter.Check(text); err != nil {
		return r, fmt.Errorf("%q: %w", text, err)
	}
	return r, nil
}

// subject identifies the client whose access is being checked.
type subject struct{ user, client string }

// covers reports whether the rule matches asked, a topic name. If asked is a filter, the rule must match every name
// that asked matches.
func (r rule) covers(asked string, who subject) bool {
	reserved := strings.HasPrefix(asked, "$") // no leading wildcard or placeholder matches such a name
	rest, hasRest := asked, true
	for i, pattern := range r.levels {
		if i == 0 && reserved && !strings.HasPrefix(pattern, "$") {
			return false
		}
		if pattern == "#" {
			return true
		}
		if !hasRest {
			return false
		}

		var level string
		level, rest, hasRest = strings.Cut(rest, "/")
		if !coversLevel(pattern, level, who) {
			return false
		}
	}
	return !hasRest
}

// coversLevel is covers for one level. A placeholder matches only a level that equals the user name or client id, and
// nothing if that value is empty, is a wildcard or contains a slash.
func coversLevel(pattern, level string, who subject) bool {
	literal := level != "" && level != "+" && level != "#"
	switch pattern {
	case "+":
		return level != "#"
	case userLevel:
		return literal && level == who.user
	case clientLevel:
		return literal && level == who.client
	}
	return level == pattern
}

// everybody is the name in a rule for all clients.
const everybody = "*"

// rules maps a user's name, or everybody, to its rules.
type rules map[string][]rule

func (all rules) allow(who subject, wanted right, asked string) bool {
	allows := func(r rule) bool { return r.rights&wanted != 0 && r.covers(asked, who) }
	return slices.ContainsFunc(all[everybody], allows) || slices.ContainsFunc(all[who.user], allows)
}

// have reports whether any rule is about one of these rights.
func (all rules) have(rights right) bool {
	for _, list := range all {
		if slices.ContainsFunc(list, func(r rule) bool { return r.rights&rights != 0 }) {
			return true
		}
	}
	return false
}
