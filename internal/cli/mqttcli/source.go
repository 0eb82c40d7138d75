package mqttcli

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/cli/gatewayfile"
	"github.com/vivarium-go/vivarium/mq/mqtt"
)

// watchPeriod is how often Watch looks at the file.
const watchPeriod = time.Second

// Source is the MQTT gateway's configuration file, whose users and rules are reloaded while the gateway runs. The other
// settings and the method of login stay as at the start, so that no edit can turn authentication off.
type Source struct {
	path    string
	log     *slog.Logger
	initial *file // as loaded at the start
	current atomic.Pointer[access]
}

// access is the users and rules of one version of the file.
type access struct {
	*logins
	// removed has the users that only earlier versions had. Their will messages may still be due, and must be refused.
	removed map[string]bool
}

// Load reads a file and the certificates that it names, which are relative to its directory. An error names the line.
func Load(path string, log *slog.Logger) (_ *Source, err error) {
	f := newFile()
	if f.cfg.TLS, err = f.Load(path, log, f.parse); err != nil {
		return nil, err
	}
	s := &Source{path: path, log: log.With("file", path), initial: f}
	s.current.Store(&access{logins: newLogins(f.users, f.rules)})
	return s, nil
}

// Config returns the settings with the hooks. The caller adds the cluster and the address.
func (s *Source) Config() mqtt.Config {
	cfg := s.initial.cfg
	if s.initial.hasLogin() {
		cfg.Authenticate = s.authenticate
	}
	if len(s.initial.rules) > 0 {
		cfg.Authorize = s.authorize
	}
	return cfg
}

// authenticate checks a login against the current users. It checks again if the file was reloaded meanwhile.
func (s *Source) authenticate(ctx context.Context, login *mqtt.Login) error {
	for {
		a := s.current.Load()
		if len(a.users) == 0 && !s.initial.byCertificate() { // the last user has been removed
			return errPassword
		}
		if err := a.authenticate(ctx, login); err != nil {
			return err
		}
		if reloaded := s.current.Load() != a; !reloaded {
			return nil
		}
	}
}

func (s *Source) authorize(client *mqtt.ClientInfo, action mqtt.Action, topic string) bool {
	a := s.current.Load()
	return !a.removed[client.User] && a.rules.authorize(client, action, topic)
}

// Watch applies changes of the users and rules until ctx ends. disconnect is the gateway's Disconnect.
func (s *Source) Watch(ctx context.Context, disconnect func(match func(mqtt.ClientInfo) bool)) {
	if info, err := os.Stat(s.path); err == nil && !info.Mode().IsRegular() { // a pipe can be read only once
		return
	}

	poller := filePoller{path: s.path, lastText: s.initial.text}
	loggedError := "" // a lasting error is logged only once
	for retry.Sleep(ctx, watchPeriod) == nil {
		text, changed, err := poller.poll()
		if changed {
			loggedError = ""
			err = s.apply(text, disconnect)
		}
		if err != nil && err.Error() != loggedError {
			loggedError = err.Error()
			s.log.Error("the MQTT gateway cannot read its file again, and keeps its former users and rules", "err", err)
		}
	}
}

// filePoller notices changes of a file's text.
type filePoller struct {
	path     string
	lastSeen os.FileInfo // at the previous poll
	lastRead os.FileInfo // at the last successful read
	lastText string
}

// poll returns the file's text if that has changed. It reads the file only once two polls in a row have seen the same
// size and time, because an editor may still be writing it.
func (p *filePoller) poll() (text string, changed bool, _ error) {
	info, err := os.Stat(p.path)
	stable := sameVersion(info, p.lastSeen)
	p.lastSeen = info
	needsRead := stable && !sameVersion(info, p.lastRead)
	if !needsRead && err == nil { // after an error, Read says what is wrong
		return "", false, nil
	}

	text, err = gatewayfile.Read(p.path)
	if err != nil {
		return "", false, err
	}
	changed = text != p.lastText
	p.lastRead = info
	p.lastText = text
	return text, changed, nil
}

func sameVersion(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

// apply puts the users and rules of a text into effect.
func (s *Source) apply(text string, disconnect func(match func(mqtt.ClientInfo) bool)) error {
	f := newFile()
	if err := f.parseLines(text); err != nil {
		return err
	}
	if err := f.check(); err != nil { // only a warning: a leftover rule must not prevent its user's removal
		s.log.Warn("the MQTT gateway applies its changed file, but will not start with it", "err", err)
	}
	firstUser := len(f.users) > 0 && len(s.initial.users) == 0
	firstRule := len(f.rules) > 0 && len(s.initial.rules) == 0
	if firstUser || firstRule {
		return errors.New("the first user and the first rule need a restart")
	}
	if !slices.Equal(f.settings(), s.initial.settings()) {
		s.log.Warn("the MQTT gateway needs a restart for changes other than users and rules")
	}

	old := s.current.Load()
	next := old.successor(f)
	s.current.Store(next)

	// Clients that may have lost a right are disconnected, so that they log in again under the new rules.
	allAffected := old.losesRule(next, everybody) || (next.restrictsClientIDs && !old.restrictsClientIDs)
	disconnect(func(c mqtt.ClientInfo) bool {
		samePassword := bytes.Equal(old.users[c.User].key, next.users[c.User].key)
		return allAffected || !samePassword || old.losesRule(next, c.User)
	})
	s.log.Info("the MQTT gateway has read its users and rules again", "users", len(f.users))
	return nil
}

// successor returns the users and rules of f, the file's next version, with the restrictions that outlast a reload.
func (a *access) successor(f *file) *access {
	next := &access{logins: newLogins(f.users, f.rules), removed: map[string]bool{}}
	if a.restrictsClientIDs { // removing the last "connect" rule must not allow all ids
		next.restrictsClientIDs = true
	}

	maps.Copy(next.removed, a.removed)
	for user := range a.users {
		next.removed[user] = true
	}
	for user := range next.users {
		delete(next.removed, user)
	}
	return next
}

// losesRule reports whether the next version lacks one of a user's rules. A rule is kept if the next version grants at
// least its rights on the same topic filter.
func (a *access) losesRule(next *access, user string) bool {
	for _, old := range a.rules[user] {
		keeps := func(r rule) bool { return r.rights&old.rights == old.rights && slices.Equal(r.levels, old.levels) }
		if !slices.ContainsFunc(next.rules[user], keeps) {
			return true
		}
	}
	return false
}
