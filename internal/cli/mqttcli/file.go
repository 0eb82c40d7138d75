package mqttcli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/cli/gatewayfile"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// file is a parsed configuration file of the MQTT gateway.
type file struct {
	gatewayfile.File
	text  string
	cfg   mqtt.Config
	users map[string]hash
	rules rules
	// loginRules are checked after the last line, because their users may be defined later in the file.
	loginRules []loginRule
}

func newFile() *file { return &file{users: map[string]hash{}, rules: rules{}} }

// loginRule is an "allow" line that makes sense only if clients log in.
type loginRule struct {
	line int
	user string // the user that the rule names, or everybody
}

// parse reads a text that properties.Decode returned. Its errors are of type *properties.Error.
func (f *file) parse(text string) error {
	if err := f.parseLines(text); err != nil {
		return err
	}
	return f.check()
}

// parseLines is parse without the checks that compare lines.
func (f *file) parseLines(text string) error {
	f.text = text
	valid := func() error {
		cfg := f.cfg
		// The bounds of the memory limits depend on lines that may follow, so check validates those limits.
		cfg.MemoryBytesMax = 0
		cfg.UserMemoryBytesMax = 0
		return cfg.Validate()
	}
	return f.Parse(text, map[string]gatewayfile.Keyword{
		"route": {Arguments: "FILTER TOPIC", Repeats: true, Apply: f.addRoute},
		"user":  {Arguments: "NAME HASH", Repeats: true, Apply: f.addUser},
		"allow": {Arguments: "USER publish|subscribe|both|connect FILTER", Repeats: true, Apply: f.addRule},

		"packet-bytes-max":         gatewayfile.Number(&f.cfg.PacketBytesMax, valid),
		"connections-max":          gatewayfile.Number(&f.cfg.ConnectionsMax, valid),
		"sessions-max":             gatewayfile.Number(&f.cfg.SessionsMax, valid),
		"subscriptions-max":        gatewayfile.Number(&f.cfg.SubscriptionsMax, valid),
		"shared-subscriptions-max": gatewayfile.Number(&f.cfg.SharedSubscriptionsMax, valid),
		"in-flight-max":            gatewayfile.Number(&f.cfg.InFlightMax, valid),
		"retained-bytes-max":       gatewayfile.Number(&f.cfg.RetainedBytesMax, valid),
		"memory-bytes-max":         gatewayfile.Number(&f.cfg.MemoryBytesMax, valid),
		"user-memory-bytes-max":    gatewayfile.Number(&f.cfg.UserMemoryBytesMax, valid),
		"session-expiry-max":       gatewayfile.Duration(&f.cfg.SessionExpiryMax, valid),
		"keep-alive-max":           gatewayfile.Duration(&f.cfg.KeepAliveMax, valid),
	})
}

func (f *file) addRoute(args []string) error {
	route := mqtt.Route{Filter: args[0], Topic: args[1]}
	if err := (mqtt.Config{Routes: []mqtt.Route{route}}).Validate(); err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "mqtt: Config.Routes[0]: "))
	}
	if strings.ContainsAny(route.Filter, "{}") {
		return errors.New("a route has no placeholders: + stands for any level")
	}
	for _, earlier := range f.cfg.Routes {
		if (rule{levels: strings.Split(earlier.Filter, "/")}).covers(route.Filter, subject{}) {
			return fmt.Errorf("no message gets here, because the route in line %d comes first", f.LineOf("route "+earlier.Filter))
		}
	}
	f.cfg.Routes = append(f.cfg.Routes, route)
	return f.Once("route " + route.Filter) // records the line for LineOf, and refuses a repetition
}

func checkName(name string) error {
	if name == "" || name == everybody {
		return fmt.Errorf("%q cannot be a user's name", name)
	}
	return gatewayfile.CheckVisible(name)
}

func (f *file) addUser(args []string) (err error) {
	name := args[0]
	if err := checkName(name); err != nil {
		return err
	}
	if f.users[name], err = parseHash(args[1]); err != nil {
		return err
	}
	return f.Once("user " + name)
}

func (f *file) addRule(args []string) error {
	user := args[0]
	r, err := parseRule(args[1], args[2])
	if err != nil {
		return err
	}
	// A rule needs a login if it names a user, restricts client ids, or has the placeholder {user} in its filter.
	if user != everybody || r.rights == mayConnect || slices.Contains(r.levels, userLevel) {
		f.loginRules = append(f.loginRules, loginRule{f.Line(), user})
	}
	f.rules[user] = append(f.rules[user], r)
	return nil
}

// byCertificate reports whether a client's user is the name in its certificate.
func (f *file) byCertificate() bool { return f.LineOf("tls-ca") != 0 && len(f.users) == 0 }

func (f *file) hasLogin() bool { return f.byCertificate() || len(f.users) > 0 }

// check rejects lines that would have no effect, and a file that would let nobody do anything.
func (f *file) check() error {
	lineError := func(line int, key, text string) error {
		return &properties.Error{Line: line, Key: key, Err: errors.New(text)}
	}

	// Validate first without the limit for each user, so that an error names the line that has caused it.
	withoutUserLimit := f.cfg
	withoutUserLimit.UserMemoryBytesMax = 0
	if err := withoutUserLimit.Validate(); err != nil {
		return lineError(f.LineOf("memory-bytes-max"), "memory-bytes-max", err.Error())
	}
	if err := f.cfg.Validate(); err != nil {
		return lineError(f.LineOf("user-memory-bytes-max"), "user-memory-bytes-max", err.Error())
	}

	for _, allow := range f.loginRules {
		_, known := f.users[allow.user]
		switch {
		case !f.hasLogin():
			return lineError(allow.line, "allow", "this rule needs a login: add a user, or tls-ca")
		case !known && allow.user != everybody && !f.byCertificate():
			return lineError(allow.line, "allow", fmt.Sprintf("there is no user %q", allow.user))
		}
	}
	if f.hasLogin() && !f.rules.have(mayPublish|maySubscribe) {
		return lineError(0, "", `no rule lets a user publish or subscribe; the line "allow * both #" lets all do everything`)
	}
	return nil
}

// settings returns the lines whose change needs a restart: all but comments, users and rules.
func (f *file) settings() (lines []string) {
	for line := range strings.Lines(f.text) {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if keyword := strings.ToLower(words[0]); keyword != "user" && keyword != "allow" {
			lines = append(lines, strings.Join(words, " "))
		}
	}
	return lines
}
