package mqttcli

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

const fileBytesMax = 64 << 20

// Load reads a file and the certificates that it names, which are relative to its directory. An error names the line.
// The caller adds the cluster and the address.
func Load(path string, log *slog.Logger) (mqtt.Config, error) {
	cfg, err := load(path, log)
	if at, ok := errors.AsType[*properties.Error](err); ok {
		return cfg, fmt.Errorf("%s%w", properties.Place(path, at.Line, at.Key), at.Err)
	}
	return cfg, err
}

func load(path string, log *slog.Logger) (none mqtt.Config, err error) {
	in, err := os.Open(path)
	if err != nil {
		return none, err
	}
	defer in.Close()
	text, err := properties.ReadText(in, fileBytesMax)
	if errors.Is(err, properties.ErrTooLong) {
		err = &properties.Error{Err: err}
	}
	if err != nil {
		return none, err
	}
	f, err := parse(text)
	if err != nil {
		return none, err
	}
	if f.stores.KeyStore != "" {
		if f.cfg.TLS, err = f.loadTLS(filepath.Dir(path), log); err != nil {
			return none, &properties.Error{Line: f.lines["tls-cert"], Err: err}
		}
	}
	return f.config(), nil
}

// file is what a file says.
type file struct {
	cfg    mqtt.Config
	stores mq.TLSStores
	users  map[string]hash
	rules  rules

	line  int            // the one being parsed
	lines map[string]int // of the first line with a keyword, and of each "user NAME" and "route FILTER"
	// needs are what rules require of lines that may come later.
	needs []need
}

// need is a rule that makes sense only if clients log in.
type need struct {
	line int
	user string // whom it names, or everybody
}

// keyword is a kind of line.
type keyword struct {
	arguments string // their names, with blanks
	repeats   bool
	apply     func(args []string) error
}

// keywords returns those that fill f.
func (f *file) keywords() map[string]keyword {
	path := func(field *string) keyword {
		return keyword{arguments: "FILE", apply: func(args []string) error { *field = args[0]; return nil }}
	}
	number := func(field *int) keyword { return limit(f, field, "NUMBER", "1000, in digits alone", strconv.Atoi) }
	duration := func(field *time.Duration) keyword {
		return limit(f, field, "DURATION", "90s, 15m or 720h", time.ParseDuration)
	}
	return map[string]keyword{
		"tls-cert": path(&f.stores.KeyStore),
		"tls-key":  path(&f.stores.KeyFile),
		"tls-ca":   path(&f.stores.TrustStore),
		"route":    {"FILTER TOPIC", true, f.addRoute},
		"user":     {"NAME HASH", true, f.addUser},
		"allow":    {"USER publish|subscribe|both|connect FILTER", true, f.addRule},

		"packet-bytes-max":         number(&f.cfg.PacketBytesMax),
		"connections-max":          number(&f.cfg.ConnectionsMax),
		"sessions-max":             number(&f.cfg.SessionsMax),
		"subscriptions-max":        number(&f.cfg.SubscriptionsMax),
		"shared-subscriptions-max": number(&f.cfg.SharedSubscriptionsMax),
		"in-flight-max":            number(&f.cfg.InFlightMax),
		"retained-bytes-max":       number(&f.cfg.RetainedBytesMax),
		"session-expiry-max":       duration(&f.cfg.SessionExpiryMax),
		"keep-alive-max":           duration(&f.cfg.KeepAliveMax),
	}
}

// limit returns the keyword for a field of f.cfg. It refuses 0, which the gateway would take for the default.
func limit[T int | time.Duration](f *file, field *T, argument, example string, parse func(string) (T, error)) keyword {
	return keyword{arguments: argument, apply: func(args []string) (err error) {
		if *field, err = parse(args[0]); err != nil || *field <= 0 {
			return fmt.Errorf("%q is not a value above 0 such as %s", args[0], example)
		}
		return f.cfg.Validate()
	}}
}

// parse reads a text that properties.Decode returned. Its errors are of type *properties.Error.
func parse(text string) (*file, error) {
	f := &file{users: map[string]hash{}, rules: rules{}, lines: map[string]int{}}
	known := f.keywords()
	const endOfFile = "\x1a" // which the command copy of Windows appends
	for line := range strings.Lines(strings.TrimSuffix(text, endOfFile)) {
		f.line++
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		if key, err := f.parseLine(line, known); err != nil {
			return nil, &properties.Error{Line: f.line, Key: key, Err: err}
		}
	}
	return f, f.check()
}

// parseLine also returns the line's keyword, if that is a known one.
func (f *file) parseLine(line string, known map[string]keyword) (key string, err error) {
	first, rest, err := nextWord(line)
	if err != nil {
		return "", err
	}
	key = strings.ToLower(first.text)
	k, ok := known[key]
	if !ok { // the word is not repeated, because a line such as NAME:PASSWORD is one word
		names := slices.Sorted(maps.Keys(known))
		if near := properties.Nearest(key, names); near != "" {
			return "", fmt.Errorf("unknown keyword; did you mean %s and a blank?", near)
		}
		return "", fmt.Errorf("a line begins with #, or with a keyword and a blank: %s", strings.Join(names, ", "))
	}
	want := len(strings.Fields(k.arguments))
	args, err := arguments(rest, want)
	switch {
	case err != nil:
		return key, err
	case len(args) != want || slices.Contains(args, ""):
		return key, fmt.Errorf("write %s %s, with quotes around a word that has blanks", key, k.arguments)
	}
	if err := f.once(key); err != nil && !k.repeats {
		return key, err
	}
	return key, k.apply(args)
}

// once notes the current line under a name, unless an earlier one has that.
func (f *file) once(name string) error {
	if earlier := f.lines[name]; earlier != 0 {
		return fmt.Errorf("line %d has %s already", earlier, name)
	}
	f.lines[name] = f.line
	return nil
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
			return fmt.Errorf("no message gets here, because the route in line %d comes first", f.lines["route "+earlier.Filter])
		}
	}
	f.cfg.Routes = append(f.cfg.Routes, route)
	return f.once("route " + route.Filter)
}

func checkName(name string) error {
	if name == "" || name == everybody {
		return fmt.Errorf("%q cannot be a user's name", name)
	}
	return checkVisible(name)
}

func (f *file) addUser(args []string) (err error) {
	name := args[0]
	if err := checkName(name); err != nil {
		return err
	}
	if f.users[name], err = parseHash(args[1]); err != nil {
		return err
	}
	return f.once("user " + name)
}

func (f *file) addRule(args []string) error {
	user := args[0]
	r, err := parseRule(args[1], args[2])
	if err != nil {
		return err
	}
	if user != everybody || r.rights == mayConnect || slices.Contains(r.levels, userLevel) {
		f.needs = append(f.needs, need{f.line, user})
	}
	f.rules[user] = append(f.rules[user], r)
	return nil
}

// byCertificate reports whether a client's user is the name in its certificate.
func (f *file) byCertificate() bool { return f.stores.TrustStore != "" && len(f.users) == 0 }

func (f *file) hasLogin() bool { return f.byCertificate() || len(f.users) > 0 }

// check rejects lines that would have no effect, and a file that would let nobody do anything.
func (f *file) check() error {
	fault := func(line int, key, text string) error {
		return &properties.Error{Line: line, Key: key, Err: errors.New(text)}
	}
	if len(f.lines) == 0 {
		return fault(0, "", "the file has no settings")
	}
	for _, key := range []string{"tls-key", "tls-ca"} {
		if f.lines[key] != 0 && f.stores.KeyStore == "" {
			return fault(f.lines[key], key, "it needs tls-cert")
		}
	}
	for _, n := range f.needs {
		_, known := f.users[n.user]
		switch {
		case !f.hasLogin():
			return fault(n.line, "allow", "this rule needs a login: add a user, or tls-ca")
		case !known && n.user != everybody && !f.byCertificate():
			return fault(n.line, "allow", fmt.Sprintf("there is no user %q", n.user))
		}
	}
	if f.hasLogin() && !f.rules.have(mayPublish|maySubscribe) {
		return fault(0, "", `no rule lets a user publish or subscribe; the line "allow * both #" lets all do everything`)
	}
	return nil
}

func (f *file) loadTLS(dir string, log *slog.Logger) (*tls.Config, error) {
	stores := f.stores
	for _, path := range []*string{&stores.KeyStore, &stores.KeyFile, &stores.TrustStore} {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(dir, *path)
		}
	}
	if stores.Logger = log; stores.TrustStore != "" {
		stores.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return stores.Load()
}

// config adds the hooks.
func (f *file) config() mqtt.Config {
	cfg := f.cfg
	if f.hasLogin() {
		cfg.Authenticate = newLogins(f.users, f.rules).authenticate
	}
	if len(f.rules) > 0 {
		cfg.Authorize = f.rules.authorize
	}
	return cfg
}
