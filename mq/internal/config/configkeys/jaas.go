package configkeys

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// Kafka takes users and passwords from Java's JAAS configuration: lists of login modules, each a class name with
// options. They stand in the value of a sasl.jaas.config key, or in a named section of a separate file. This file finds
// the modules and reads their options.
//
// Passwords may change while the broker runs. So some results come with a function from jaas.Follow, which rereads the
// file, and returns a user's present password and whether that has changed.

// jaasKey is the key that names the JAAS file. In Apache Kafka it is a Java system property.
const jaasKey = "java.security.auth.login.config"

// loginModules lists the supported JAAS module classes.
var loginModules = []string{"PlainLoginModule", "ScramLoginModule", "OAuthBearerLoginModule", "DigestLoginModule"}

// apacheClass strips the package from the name of an Apache class. It returns other names unchanged.
func apacheClass(class string) string {
	if strings.HasPrefix(class, "org.apache.") || strings.HasPrefix(class, "kafka.") {
		return class[strings.LastIndexByte(class, '.')+1:]
	}
	return class
}

// login is a list of JAAS modules, with their position in a file for error messages.
type login struct {
	modules   []jaas.Module
	place     Error // only its File, Line and Key; Key is the name of the key or the section
	isSection bool  // of a JAAS file, and not the value of a key
}

// option returns an option from the first module of the class that has it, or else from the first module of any class.
func (l *login) option(class, name string) (value string) {
	for _, m := range l.modules {
		if v, ok := m.Options[name]; ok && apacheClass(m.Class) == class {
			return v
		}
		value = cmp.Or(value, m.Options[name])
	}
	return value
}

// prefixed returns the options that begin with prefix in the modules of a class, with the prefix removed.
func (l *login) prefixed(class, prefix string) map[string]string {
	all := map[string]string{}
	for _, m := range slices.Backward(l.modules) { // so that the first module wins
		for name, value := range m.Options {
			if rest, ok := strings.CutPrefix(name, prefix); ok && apacheClass(m.Class) == class {
				all[rest] = value
			}
		}
	}
	return all
}

// login returns the JAAS modules in the value of key, or else those of the first of the sections that the JAAS file
// has. It returns nil if there are none.
func (f *File) login(key string, sections ...string) *login {
	var l *login
	if f.has(key) {
		l = f.inline(key)
	} else {
		l = f.section(sections)
	}
	if l == nil {
		return nil
	}
	for _, m := range l.modules {
		if !slices.Contains(loginModules, apacheClass(m.Class)) {
			f.failAt(l.place, fmt.Errorf("%.100s is not supported, only Apache's %s", m.Class, strings.Join(loginModules, ", ")))
		}
	}
	return l
}

// inline parses the modules in the value of a key.
func (f *File) inline(key string) *login {
	modules, err := jaas.ParseModules(f.values[key])
	if err != nil { // not reported, because its text may quote a misplaced password
		f.Fail(key, `is not of the form CLASS required name="value" …; with a semicolon at its end`)
	}
	return &login{modules: modules, place: f.placeOf(key)}
}

// section returns the first of the named sections that the JAAS file has, or nil.
func (f *File) section(names []string) *login {
	path := cmp.Or(f.JAASFile, f.Value(jaasKey))
	if path == "" {
		return nil
	}

	parsed, err := readJAAS(path)
	if at, ok := errors.AsType[*jaas.Error](err); ok {
		f.failAt(Error{File: path, Line: at.Line}, at.Err)
	} else if err != nil {
		f.failAt(Error{File: path}, err)
	}

	for _, name := range names {
		if len(parsed[name]) == 0 {
			continue
		}
		l := &login{modules: parsed[name], place: Error{File: path, Line: parsed[name][0].Line, Key: name}, isSection: true}
		for _, m := range l.modules {
			for option, value := range m.Options {
				if strings.Contains(value, "${") {
					f.failAt(l.place, fmt.Errorf("%.60s: properties of Java (${…}) are not expanded", option))
				}
			}
		}
		return l
	}
	return nil
}

func readJAAS(path string) (jaas.File, error) {
	data, err := tlskeys.ReadFile(path)
	if err != nil {
		return nil, err
	}
	content, err := properties.Decode(data)
	if err != nil {
		return nil, err
	}
	return jaas.Parse(content)
}

// ZookeeperLogin returns the broker's credentials for ZooKeeper from the JAAS section Client, or empty strings.
// newSecret, which may be nil, returns that user's password after a change of the file.
func (f *File) ZookeeperLogin() (user, secret string, newSecret func() string) {
	l := f.login("", "Client")
	if l == nil {
		return "", "", nil
	}
	if user = l.option("", "username"); user == "" {
		f.failAt(l.place, errors.New("username is not set"))
	}

	passwordOf := l.follow(f.Logger, func(present *login) map[string]string {
		return map[string]string{present.option("", "username"): present.option("", "password")}
	})
	if passwordOf != nil {
		newSecret = func() string {
			password, _ := passwordOf(user)
			return password
		}
	}
	return user, l.option("", "password"), newSecret
}

// ZookeeperUsers returns the users and passwords of the JAAS section Server, and a function that tells their later
// changes. They may log in to a node's ZooKeeper server.
func (f *File) ZookeeperUsers() (map[string]string, func(user string) (string, bool)) {
	l := f.login("", "Server")
	if l == nil {
		return nil, nil
	}
	return f.users(l, "DigestLoginModule")
}

// users returns the passwords in a login's modules of a class. If they stand in a file, it also returns the function of
// jaas.Follow.
func (f *File) users(l *login, class string) (map[string]string, func(user string) (string, bool)) {
	passwords := func(l *login) map[string]string { return l.prefixed(class, "user_") }
	loaded := passwords(l)
	// sources has the keys whose values came from elsewhere than the properties file, and so cannot be reread from it.
	inProperties := f.OnDisk && f.sources[l.place.Key] == ""
	inFile := l.isSection || inProperties
	if !inFile || len(loaded) == 0 {
		return loaded, nil
	}
	return loaded, l.follow(f.Logger, passwords)
}

// follow is jaas.Follow for the login's file. passwords extracts the passwords of a login, by user.
func (l *login) follow(log *slog.Logger, passwords func(*login) map[string]string) func(user string) (string, bool) {
	return jaas.Follow(l.place.File, passwords(l), func(path string) (map[string]string, error) {
		present, err := l.reread(path)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", l.place.File, err)
		}
		return passwords(present), nil
	}, log)
}

// reread returns the login as its file has it now.
func (l *login) reread(path string) (*login, error) {
	name := l.place.Key
	var again File // a scratch File, which collects the errors
	var present *login
	if l.isSection {
		again.JAASFile = path
		present = again.login("", name)
	} else {
		data, err := tlskeys.ReadFile(path)
		if err != nil {
			return nil, err
		}
		// Parse's errors are dropped, so that a mistake in another line does not keep a revoked password valid.
		again.values = Parse(path, bytes.NewReader(data), func(_, _ string) error { return nil }).values
		present = again.login(name)
	}

	switch {
	case len(again.Errors) > 0:
		return nil, again.Errors[0].Err
	case present == nil:
		return nil, fmt.Errorf("%s is missing", name)
	}
	return present, nil
}
