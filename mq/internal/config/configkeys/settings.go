package configkeys

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
)

// Setting is a property from outside the file: an environment variable or an override. It replaces the file's line for
// its key.
type Setting struct {
	source   string // the variable's name, or overrideSource
	property properties.Property
	err      error // why the setting cannot be read
}

const overrideSource = "--override"

// newSetting parses text as the value of a line in a properties file. Errors do not repeat the text, which may be a
// password.
func newSetting(source, key, text string) Setting {
	s := Setting{source: source}
	all, err := readProperties(strings.NewReader("key=" + text))
	switch at, ok := errors.AsType[*properties.Error](err); {
	case ok:
		s.err = at.Err
	case err != nil:
		s.err = err
	case len(all) > 1:
		s.err = errors.New("has a line break, after which Kafka would read another key: put a backslash before it")
	default:
		s.property = all[0]
	}
	s.property.Key = key
	s.property.Line = 0
	return s
}

// escaper turns a literal value into the text of a properties file.
var escaper = strings.NewReplacer(`\`, `\\`, "\n", `\n`, "\r", `\r`)

// FromOverrides converts the KEY=VALUE arguments of --override. As in Kafka, the value is literal: it has no escapes.
func FromOverrides(overrides []string) (all []Setting) {
	for i, override := range overrides {
		key, value, ok := strings.Cut(override, "=")
		if key = strings.TrimSpace(key); !ok || key == "" || strings.ContainsAny(key, " \t\r\n") { // KEY VALUE may hold a secret
			all = append(all, Setting{source: overrideSource, err: fmt.Errorf("number %d is not KEY=VALUE", i+1)})
			continue
		}
		all = append(all, newSetting(overrideSource, key, escaper.Replace(value)))
	}
	return all
}

// SecretsDir is where Apache's image looks for the files that variables such as KAFKA_SSL_KEYSTORE_FILENAME name.
const SecretsDir = "/etc/kafka/secrets"

const variablePrefix = "KAFKA_"

// launcherVariables configure Kafka's scripts, its JVM or its logging, and stand for no key.
var launcherVariables = []string{
	"KAFKA_DEBUG", "KAFKA_GC_LOG_OPTS", "KAFKA_HEAP_OPTS", "KAFKA_HOME", "KAFKA_JMX_HOSTNAME", "KAFKA_JMX_OPTS", "KAFKA_JMX_PORT",
	"KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_LOG4J_LOGGERS", "KAFKA_LOG4J_OPTS", "KAFKA_LOG4J_ROOT_LOGLEVEL", "KAFKA_OPTS",
	"KAFKA_TOOLS_LOG4J_LOGLEVEL", "KAFKA_VERSION",
}

// secretVariables name a file in SecretsDir. The key gets the file's path, or its content if the key is a password.
var secretVariables = []struct{ name, key string }{
	{"KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"},
	{"KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"},
	{"KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"},
	{"KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"},
	{"KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"},
}

var (
	keySpelling  = strings.NewReplacer("___", "-", "__", "_", "_", ".")
	endpointHost = lazy.Regexp{Expr: `://(\[[^\]]*\]|[^:,]*):`}
)

// FromEnvironment converts the KAFKA_* variables among the NAME=VALUE entries of environ, by the rules of the Docker
// image apache/kafka. The image appends the variables to a properties file, so their values have its escapes.
func FromEnvironment(environ []string, secretsDir string) (all []Setting) {
	variables := map[string]string{}
	for _, entry := range environ {
		name, value, _ := strings.Cut(entry, "=")
		// Kubernetes sets KAFKA_PORT=tcp://… for a service named kafka. Kafka 4 no longer has the key port.
		serviceLink := name == "KAFKA_PORT" && strings.HasPrefix(value, "tcp://")
		if strings.HasPrefix(name, variablePrefix) && !slices.Contains(launcherVariables, name) && !serviceLink {
			variables[name] = value
		}
	}

	var derived []Setting
	const advertisedName = "KAFKA_ADVERTISED_LISTENERS"
	advertised := variables[advertisedName]
	// As in the image, the listeners default to the advertised ones without their hosts.
	if advertised != "" && variables["KAFKA_LISTENERS"] == "" {
		derived = append(derived, newSetting(advertisedName, "listeners", endpointHost.Get().ReplaceAllString(advertised, "://:")))
	}

	for _, v := range secretVariables {
		if file := strings.TrimSpace(variables[v.name]); file != "" && strings.Contains(advertised, "SSL://") {
			derived = append(derived, secretSetting(v.name, v.key, filepath.Join(secretsDir, file)))
			delete(variables, v.name)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(variables)) {
		key := keySpelling.Replace(strings.ToLower(strings.TrimPrefix(name, variablePrefix)))
		all = append(all, newSetting(name, key, variables[name]))
	}
	return append(all, derived...)
}

// secretSetting returns the setting for one of the secretVariables, which names the file at path.
func secretSetting(variable, key, path string) Setting {
	if !Find(key).Secret() {
		return newSetting(variable, key, escaper.Replace(path))
	}
	failed := func(err error) Setting {
		return Setting{source: variable, property: properties.Property{Key: key}, err: err}
	}
	content, err := tlskeys.ReadFile(path)
	if err != nil {
		return failed(err)
	}
	text, err := properties.Decode(content)
	if err != nil {
		return failed(err)
	}
	return newSetting(variable, key, text)
}

// apply validates and stores the last setting of each key.
func (f *File) apply(settings []Setting, check func(key, value string) error) {
	last := map[string]int{}
	for i, s := range settings {
		last[s.property.Key] = i
	}

	for i, s := range settings {
		key := s.property.Key
		if key == "" && s.err != nil { // a malformed override, which has no key to report
			f.failAt(Error{File: s.source}, s.err)
			continue
		}
		if last[key] != i {
			continue
		}
		if key != "" {
			f.sources[key] = s.source
			f.lines[key] = 0
		}
		if s.err != nil {
			f.Fail(key, "%w", s.err)
			continue
		}
		if err := f.take(&s.property, check); err != nil {
			f.Fail(key, "%w", err)
		}
	}
}

// WarnOfAddresses warns of variables and overrides that set listeners, for callers that choose the addresses
// themselves. which names the affected listeners in the warning.
func (f *File) WarnOfAddresses(which string) {
	for _, key := range []string{"listeners", "advertised.listeners"} {
		if f.sources[key] != "" {
			f.warn(key, "has no effect on the address of %s, which the command's flags or the program choose", which)
		}
	}
}

// WarnOfUnshared warns of variables and overrides that set a broker's id, directories or ensemble, for callers that
// choose those themselves. Lines of the file cause no warning, since one file may serve several commands.
func (f *File) WarnOfUnshared() {
	for _, key := range []string{"broker.id", "node.id", "log.dir", "log.dirs", "metadata.log.dir", "zookeeper.connect", votersKey} {
		if f.sources[key] != "" {
			f.warn(key, "has no effect: the command's flags or the program choose ids, directories and the ensemble")
		}
	}
}
