package zoocfg

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// configBytesMax bounds a configuration file.
const configBytesMax = 1 << 20

// FileConfig holds the settings of a zoo.cfg. Its public counterpart, zk.FileConfig, documents the exported fields.
type FileConfig struct {
	File string

	Server servercfg.Config

	MyID       int64
	Members    []membership.ServerSpec
	Version    int64
	DataDir    string
	DataLogDir string

	ClientPort        int
	ClientAddress     string
	SecureClientPort  int
	SecureAddress     string
	ListenOnAll       bool
	Observer          bool
	DynamicConfigFile string
	JAASFile          string

	Admin   AdminConfig
	Metrics MetricsConfig

	Properties map[string]string
	Warnings   []string

	tls, peerTLS tlskeys.Keys
	sslQuorum    bool
	// reloadClientTLS and reloadPeerTLS are true unless the file says false.
	reloadClientTLS, reloadPeerTLS bool

	joinSecretPath string
	withClientHost []int64 // the members whose line server.N has an address before its client port

	sasl     saslConfig
	ensemble struct {
		hasProvider bool // there is an EnsembleAuthenticationProvider
		names       string
	}
	hasServerZero bool              // a line server.0
	myIDIsZero    bool              // myid is 0
	lines         map[string]int    // the line of each key; 0: the key is not set
	files         map[string]string // the file of each key that is not in File
	groups        map[string]string // the keys group.N and weight.N, kept until all members are known
	errs          []error
}

// AdminConfig holds the keys admin.*; see zk.AdminConfig.
type AdminConfig struct {
	Disabled   bool
	Address    string
	Port       int
	CommandURL string
	Explicit   bool
}

// MetricsConfig holds the keys metricsProvider.*; see zk.MetricsConfig.
type MetricsConfig struct {
	Enabled bool
	Host    string
	Port    int
}

// Parse reads and checks a zoo.cfg from r, and opens no other file. file names it in errors. Parse implements
// zk.ParseConfig.
func Parse(file string, r io.Reader) (*FileConfig, error) {
	f := newFileConfig(file)
	if err := f.read(file, r, staticFile); err != nil {
		return nil, err
	}
	f.checkDynamic()
	f.applyGroups()
	f.applyAuth()
	f.check()
	if len(f.errs) > 0 {
		return nil, errors.Join(f.errs...)
	}
	return f, nil
}

// readFile reads the properties of one file, without checking them as a whole.
func readFile(path string) (*FileConfig, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("zk: %w", err)
	}
	defer file.Close()
	f := newFileConfig(path)
	return f, f.read(path, file, staticFile)
}

// Load reads and checks a zoo.cfg, with its dynamic configuration file and myid. It implements zk.LoadConfig.
func Load(path string) (*FileConfig, error) {
	f, err := readFile(path)
	if err != nil {
		return nil, err
	}

	f.checkDynamic()
	if f.DynamicConfigFile != "" && len(f.errs) == 0 {
		if err := f.readDynamic(); err != nil {
			return nil, err
		}
	}

	f.applyGroups()
	f.applyAuth()
	f.check()
	if err := f.readMyID(); err != nil {
		f.errs = append(f.errs, err)
	}

	if len(f.errs) > 0 {
		return nil, errors.Join(f.errs...)
	}
	return f, nil
}

// MembersFile returns the file in which the server.N lines belong: the dynamic configuration file if there is one, and
// otherwise File.
func (f *FileConfig) MembersFile() string { return cmp.Or(f.DynamicConfigFile, f.File) }

func newFileConfig(file string) *FileConfig {
	return &FileConfig{
		File: file, Properties: make(map[string]string), reloadClientTLS: true, reloadPeerTLS: true,
		lines: make(map[string]int), files: make(map[string]string), groups: make(map[string]string),
	}
}

// keyError returns an error about key, which is empty if no single key is at fault.
func (f *FileConfig) keyError(key, format string, args ...any) error {
	return &Error{File: cmp.Or(f.files[key], f.File), Line: f.lines[key], Key: key, Err: fmt.Errorf(format, args...)}
}

func (f *FileConfig) fail(key, format string, args ...any) {
	f.errs = append(f.errs, f.keyError(key, format, args...))
}

// fileKind tells a zoo.cfg from its dynamic configuration file, which holds only the members and their version.
type fileKind int

const (
	staticFile fileKind = iota
	dynamicFile
)

// read reads every key of a file. It collects the errors of values in errs.
func (f *FileConfig) read(file string, r io.Reader, kind fileKind) error {
	text, err := properties.ReadText(r, configBytesMax)
	if err != nil {
		return readErrorOf(file, err)
	}

	props, err := properties.Parse(text)
	if err != nil {
		return readErrorOf(file, err)
	}

	warnOfRepeat := func(old, p *properties.Property) {
		f.warn("%s:%d: %s is in line %d, too, with another value: the last one is used, as in Apache ZooKeeper", file, p.Line, p.Key, old.Line)
	}
	for _, p := range properties.Last(props, warnOfRepeat) {
		f.lines[p.Key] = p.Line
		if kind == dynamicFile {
			f.files[p.Key] = file
		}
		firstWarning := len(f.Warnings)
		if err := f.applyProperty(p, kind); err != nil {
			f.errs = append(f.errs, &Error{File: file, Line: p.Line, Key: p.Key, Err: err})
		}
		f.prefixWarnings(firstWarning, file, p.Line)
	}
	return nil
}

// prefixWarnings prefixes the file and line to the warnings from an index on.
func (f *FileConfig) prefixWarnings(from int, file string, line int) {
	for i, w := range f.Warnings[from:] {
		f.Warnings[from+i] = fmt.Sprintf("%s:%d: %s", file, line, w)
	}
}

// applyProperty checks and applies one line of a file.
func (f *FileConfig) applyProperty(p *properties.Property, kind fileKind) error {
	// Refuse a value that Java reads otherwise than it was probably meant, such as one in quotes.
	if err := f.checkMisread(p); err != nil {
		return err
	}

	key, value := p.Key, strings.TrimSpace(p.Value)
	switch prefix, number, dotted := strings.Cut(key, "."); {
	case dotted && prefix == "server":
		return f.addMember(number, value)
	case dotted && (prefix == "group" || prefix == "weight"):
		f.groups[key] = value
		return nil
	case kind == staticFile:
		return f.applySetting(key, value)
	case key == "version":
		v, err := strconv.ParseUint(value, 16, 64)
		f.Version = int64(v)
		return numberError(value, err)
	}
	return errors.New("not a key of the dynamic configuration")
}

// applySetting applies a key that is not about the members. Apache ZooKeeper reads some keys from zoo.cfg itself, and
// turns all others into Java system properties. Only such a property may be written with the prefix "zookeeper.".
func (f *FileConfig) applySetting(key, value string) error {
	name := strings.TrimPrefix(key, "zookeeper.")
	if strings.HasPrefix(name, "ssl.") {
		f.Properties["zookeeper."+name] = value
		if !isConfigKey(key) {
			return f.reportUnknownKey(key, value)
		}
		return f.applyTLSKey(strings.TrimPrefix(name, "ssl."), value)
	}

	set := configKeys.Get()[name]
	if set == nil {
		return f.applyKeyWithoutSetter(key, name, value)
	}
	if isProperty(name) {
		f.Properties[propertyName(name)] = value
	} else if hasPrefix := name != key; hasPrefix {
		f.warn("%s has no effect, as in Apache ZooKeeper: the key is %s", key, name)
		return nil
	}
	return set(f, value)
}

// applyKeyWithoutSetter applies a key that configKeys lacks. name is the key without the prefix "zookeeper.".
func (f *FileConfig) applyKeyWithoutSetter(key, name, value string) error {
	f.Properties[propertyName(name)] = value
	switch {
	case name == "superUser" || strings.HasPrefix(name, "superUser."):
		f.Server.SASLSuperUsers = append(f.Server.SASLSuperUsers, value)
	case strings.HasPrefix(name, "authProvider.") && strings.HasSuffix(value, ".EnsembleAuthenticationProvider"):
		f.ensemble.hasProvider = true
	case !isConfigKey(key):
		return f.reportUnknownKey(key, value)
	default:
		f.warnOfJava(name, value)
	}
	return nil
}

// warnOfJava warns of features of the Java server that the file relies on and that this server lacks.
func (f *FileConfig) warnOfJava(name, value string) {
	class := value[strings.LastIndexByte(value, '.')+1:]
	switch {
	case strings.HasPrefix(name, "authProvider.") && !slices.Contains([]string{"DigestAuthenticationProvider", "IPAuthenticationProvider", "X509AuthenticationProvider", "SASLAuthenticationProvider"}, class):
		f.warn("%s: vivarium has no %s; Config.AuthSchemes takes custom schemes", name, class)
	case name == "audit.enable" && !meansOff(value):
		f.warn("audit.enable: vivarium has no audit log")
	}
}

// propertyName returns the name of the Java system property for a key.
func propertyName(key string) string {
	if key == "jute.maxbuffer" || key == "readonlymode.enabled" || strings.HasPrefix(key, "java.") {
		return key
	}
	return "zookeeper." + key
}

// numberError turns strconv's error into one that names the value.
func numberError(value string, err error) error {
	if err != nil {
		return fmt.Errorf("%q is not a number that fits", value)
	}
	return nil
}

// check finds the errors that involve more than one key.
func (f *FileConfig) check() {
	if f.lines["clientPort"] == 0 && f.ClientAddress != "" {
		f.fail("clientPortAddress", "is set, but clientPort is not")
	}
	if f.lines["secureClientPort"] == 0 && f.SecureAddress != "" {
		f.fail("secureClientPortAddress", "is set, but secureClientPort is not")
	}

	if f.ClientPort != 0 && f.ClientPort == f.SecureClientPort && f.ClientAddress == f.SecureAddress {
		f.fail("secureClientPort", "is clientPort, too")
	}
	c := &f.Server
	if c.MinSessionTimeout != 0 && c.MaxSessionTimeout != 0 && c.MinSessionTimeout > c.MaxSessionTimeout {
		f.fail("minSessionTimeout", "is above maxSessionTimeout")
	}

	if len(f.Members) == 0 || len(f.errs) > 0 {
		return
	}
	m := membership.Membership{Servers: f.Members}
	if err := m.Validate(); err != nil {
		f.fail("", "%w", err)
	}

	switch voters := m.Participants(); {
	case len(f.Members) > 1 && voters == 2:
		f.warn("two participants: the ensemble stops when either does")
	case voters > 2 && voters%2 == 0:
		f.warn("%d participants: an odd number tolerates as many failures", voters)
	}
}

// warn adds a warning. In the texts, "here" is this server, and "there" is Apache ZooKeeper.
func (f *FileConfig) warn(format string, args ...any) {
	f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...))
}

// address joins a host, empty for all interfaces, and a port.
func address(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

// Error is a fault at a line and key of a configuration file. Package zk returns it as a ConfigError.
type Error struct {
	File string
	Line int
	Key  string
	Err  error
}

func (e *Error) Error() string {
	return "zk: " + properties.Place(e.File, e.Line, e.Key) + e.Err.Error()
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }
