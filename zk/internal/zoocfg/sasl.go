package zoocfg

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// This file reads the keys of zoo.cfg for the authentication of clients, and the users in the JAAS file. A function
// whose name ends in Key handles the value of one key.

// saslConfig holds the authentication settings that have no field in Config.
type saslConfig struct {
	section  string   // zookeeper.sasl.serverconfig; empty: Server
	required bool     // sessionRequireClientSASLAuth
	enforce  bool     // enforce.auth.enabled
	schemes  []string // enforce.auth.schemes
}

func schemesKey(f *FileConfig, v string) error {
	f.sasl.schemes = nil
	for scheme := range strings.SplitSeq(v, ",") {
		f.sasl.schemes = append(f.sasl.schemes, strings.TrimSpace(scheme))
	}
	return nil
}

// requireClientSchemeKey warns about requireClientAuthScheme. Third-party guides mention that key, but no ZooKeeper
// release since 3.5 reads it.
func requireClientSchemeKey(f *FileConfig, v string) error {
	f.warn("requireClientAuthScheme=%.40q does nothing, as in Apache ZooKeeper 3.9; sessionRequireClientSASLAuth=true rejects clients that do not authenticate by SASL", v)
	return nil
}

// anySASLUserKey refuses letAnySaslUserDoX, with which one entry of an ACL would match every SASL user.
func anySASLUserKey(_ *FileConfig, v string) error {
	if v == "" {
		return nil
	}
	return errors.New("is not supported: name the users in the ACL")
}

// applyAuth sets the server's RequireAuth and EnsembleNames, each of which depends on several keys.
func (f *FileConfig) applyAuth() {
	if f.ensemble.hasProvider { // the file configures an EnsembleAuthenticationProvider
		f.Server.EnsembleNames = []string{}
		for name := range strings.SplitSeq(f.ensemble.names, ",") {
			if name = strings.TrimSpace(name); name != "" {
				f.Server.EnsembleNames = append(f.Server.EnsembleNames, name)
			}
		}
	}

	switch {
	case f.sasl.required:
		f.Server.RequireAuth = []string{servercfg.SchemeSASL}
	case f.sasl.enforce && len(f.sasl.schemes) == 0:
		f.fail(f.keyAsWritten("enforce.auth.enabled"), "is true, but enforce.auth.schemes is not set")
	case f.sasl.enforce:
		f.Server.RequireAuth = f.sasl.schemes
	}
}

// keyAsWritten is a key as the file has it, with or without the prefix "zookeeper.".
func (f *FileConfig) keyAsWritten(key string) string {
	if f.lines[key] == 0 && f.lines["zookeeper."+key] != 0 {
		return "zookeeper." + key
	}
	return key
}

const (
	jaasKey          = "java.security.auth.login.config"
	jaasSectionKey   = "sasl.serverconfig"
	superPasswordKey = "zookeeper.SASLAuthenticationProvider.superPassword"
	saslSuper        = "super"
)

// SASLUsers reads the users of the section Server (zookeeper.sasl.serverconfig) of JAASFile, for Config.SASLUsers; nil
// without a JAASFile. The error is a *Error with the file, the line and the section. ServerConfig calls it.
func (f *FileConfig) SASLUsers() (map[string]string, error) {
	section := f.sasl.section
	if f.JAASFile == "" {
		if section != "" {
			return nil, f.keyError(f.keyAsWritten(jaasSectionKey), "is set, but %s is not", jaasKey)
		}
		return nil, nil
	}

	section = cmp.Or(section, jaasServer)
	j, err := loadJAAS(f.JAASFile)
	if _, hasPosition := errors.AsType[*Error](err); hasPosition {
		return nil, err
	}
	if err != nil {
		return nil, f.keyError(f.keyAsWritten(jaasKey), "%w", err)
	}

	for _, name := range slices.Sorted(maps.Keys(j.sections)) {
		if modules := j.sections[name]; len(modules) > 0 && (name == "QuorumServer" || name == "QuorumLearner") {
			f.warn("%s: section %s (%.100s) is not used: servers authenticate each other by TLS (sslQuorum)", f.JAASFile, name, modules[0].Class)
		}
	}

	if _, there := j.sections[section]; !there {
		if f.sasl.section != "" {
			return nil, f.keyError(f.keyAsWritten(jaasSectionKey), "%s has no section %.60q", f.JAASFile, section)
		}
		f.warn("%s has no section %s: clients cannot authenticate by SASL", f.JAASFile, section)
		return nil, nil
	}

	users, err := f.usersOf(j, section)
	if err != nil {
		return nil, err
	}

	if len(users) == 0 {
		f.warn("%s: section %s has no %sNAME: clients cannot authenticate by SASL", f.JAASFile, section, jaasUserPrefix)
	}
	if len(users) > 0 && f.Server.SASLPassword == nil {
		// A running server follows changes of the JAAS file.
		reread := func(path string) (map[string]string, error) { return f.rereadUsers(path, section) }
		f.Server.SASLPassword = jaas.Follow(f.JAASFile, users, reread, f.Server.Logger)
	}
	return users, nil
}

// usersOf returns the passwords of a JAAS section. A property can override the super user's password.
func (f *FileConfig) usersOf(j *jaasFile, section string) (map[string]string, error) {
	users, err := j.users(section)
	password, set := f.Properties[superPasswordKey]
	if _, there := users[saslSuper]; there && set { // as in ZooKeeper, the property adds no user
		users[saslSuper] = password
	}
	return users, err
}

// rereadUsers returns the present users of a section, for a running server.
func (f *FileConfig) rereadUsers(path, section string) (map[string]string, error) {
	j, err := loadJAAS(path)
	if err != nil {
		return nil, err
	}
	if _, there := j.sections[section]; !there {
		return nil, fmt.Errorf("%s has no section %.60q", f.JAASFile, section)
	}
	return f.usersOf(j, section)
}

// setAuth fills in the SASL users, and refuses a required scheme by which no client could authenticate.
func (f *FileConfig) setAuth(c *servercfg.Config) error {
	users, err := f.SASLUsers()
	if err != nil {
		return err
	}
	if users != nil {
		c.SASLUsers = users
		c.SASLPassword = f.Server.SASLPassword
	}

	key := "enforce.auth.schemes"
	if f.sasl.required {
		key = "sessionRequireClientSASLAuth"
	}
	for _, scheme := range c.RequireAuth {
		if err := c.CanRequire(scheme); err != nil {
			return f.keyError(f.keyAsWritten(key), "%w", err)
		}
	}
	return nil
}
