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

// A passwordFunc rereads a file, and returns a user's present password and whether that has changed since the start.
type passwordFunc = func(user string) (password string, changed bool)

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

// jaasConfig is a list of JAAS modules, with their position in a file for error messages.
type jaasConfig struct {
	modules   []jaas.Module
	place     Error // only its File, Line and Key; Key is the name of the key or the section
	isSection bool  // of a JAAS file, and not the value of a key
}

// anyClass makes option prefer no class.
const anyClass = ""

// option returns an option from the first module of the class that has it, or else from the first module of any class.
func (c *jaasConfig) option(class, name string) (value string) {
	for _, m := range c.modules {
		if v, ok := m.Options[name]; ok && apacheClass(m.Class) == class {
			return v
		}
		value = cmp.Or(value, m.Options[name])
	}
	return value
}

// prefixed returns the options that begin with prefix in the modules of the classes, with the prefix removed.
func (c *jaasConfig) prefixed(prefix string, classes ...string) map[string]string {
	all := map[string]string{}
	for _, m := range slices.Backward(c.modules) { // so that the first module wins
		for name, value := range m.Options {
			if rest, ok := strings.CutPrefix(name, prefix); ok && slices.Contains(classes, apacheClass(m.Class)) {
				all[rest] = value
			}
		}
	}
	return all
}

// findJAAS returns the JAAS modules in the value of key, or else those of the first of the sections that the JAAS file
// has. It returns nil if there are none.
func (f *File) findJAAS(key string, sections ...string) *jaasConfig {
	if f.has(key) {
		return f.jaasOfKey(key)
	}
	return f.jaasOfSection(sections...)
}

// checkClasses records an error for each module that is not supported.
func (f *File) checkClasses(c *jaasConfig) {
	for _, m := range c.modules {
		if !slices.Contains(loginModules, apacheClass(m.Class)) {
			f.failAt(c.place, fmt.Errorf("%.100s is not supported, only Apache's %s", m.Class, strings.Join(loginModules, ", ")))
		}
	}
}

// jaasOfKey parses the modules in the value of a key.
func (f *File) jaasOfKey(key string) *jaasConfig {
	modules, err := jaas.ParseModules(f.values[key])
	if err != nil { // not reported, because its text may quote a misplaced password
		f.Fail(key, `is not of the form CLASS required name="value" …; with a semicolon at its end`)
	}
	c := &jaasConfig{modules: modules, place: f.placeOf(key)}
	f.checkClasses(c)
	return c
}

// jaasOfSection returns the first of the named sections that the JAAS file has, or nil.
func (f *File) jaasOfSection(names ...string) *jaasConfig {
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
		c := &jaasConfig{modules: parsed[name], place: Error{File: path, Line: parsed[name][0].Line, Key: name}, isSection: true}
		for _, m := range c.modules {
			for option, value := range m.Options {
				if strings.Contains(value, "${") {
					f.failAt(c.place, fmt.Errorf("%.60s: properties of Java (${…}) are not expanded", option))
				}
			}
		}
		f.checkClasses(c)
		return c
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
	c := f.jaasOfSection("Client")
	if c == nil {
		return "", "", nil
	}
	if user = c.option(anyClass, "username"); user == "" {
		f.failAt(c.place, errors.New("username is not set"))
	}

	passwordOf := c.follow(f.Logger, func(present *jaasConfig) map[string]string {
		return map[string]string{present.option(anyClass, "username"): present.option(anyClass, "password")}
	})
	if passwordOf != nil {
		newSecret = func() string {
			password, _ := passwordOf(user)
			return password
		}
	}
	return user, c.option(anyClass, "password"), newSecret
}

// ZookeeperUsers returns the users and passwords of the JAAS section Server, and a function that tells their later
// changes. They may log in to a node's ZooKeeper server.
func (f *File) ZookeeperUsers() (map[string]string, passwordFunc) {
	c := f.jaasOfSection("Server")
	if c == nil {
		return nil, nil
	}
	return f.users(c, "DigestLoginModule", "PlainLoginModule")
}

// users returns the passwords in the modules of the classes. If they stand in a file, it also returns their
// passwordFunc.
func (f *File) users(c *jaasConfig, classes ...string) (map[string]string, passwordFunc) {
	passwords := func(c *jaasConfig) map[string]string { return c.prefixed("user_", classes...) }
	loaded := passwords(c)
	overridden := f.sources[c.place.Key] != "" // by an environment variable or --override
	rereadable := c.isSection || (f.OnDisk && !overridden)
	if !rereadable || len(loaded) == 0 {
		return loaded, nil
	}
	return loaded, c.follow(f.Logger, passwords)
}

// follow is jaas.Follow for the modules' file. passwords extracts the passwords, by user.
func (c *jaasConfig) follow(log *slog.Logger, passwords func(*jaasConfig) map[string]string) passwordFunc {
	return jaas.Follow(c.place.File, passwords(c), func(path string) (map[string]string, error) {
		present, err := c.reread(path)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.place.File, err)
		}
		return passwords(present), nil
	}, log)
}

// reread returns the modules as their file has them now.
func (c *jaasConfig) reread(path string) (*jaasConfig, error) {
	name := c.place.Key
	var scratch File // collects the errors
	var present *jaasConfig
	if c.isSection {
		scratch.JAASFile = path
		present = scratch.jaasOfSection(name)
	} else {
		data, err := tlskeys.ReadFile(path)
		if err != nil {
			return nil, err
		}
		// Parse's errors are dropped, so that a mistake in another line does not keep a revoked password valid.
		scratch.values = Parse(path, bytes.NewReader(data), func(_, _ string) error { return nil }).values
		present = scratch.findJAAS(name)
	}

	switch {
	case len(scratch.Errors) > 0:
		return nil, scratch.Errors[0].Err
	case present == nil:
		return nil, fmt.Errorf("%s is missing", name)
	}
	return present, nil
}
