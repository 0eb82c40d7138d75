package zoocfg

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// serverIDOfZero is the id of server.0. Some files count from 0, which is not a valid id here.
const serverIDOfZero = membership.ServerIDMax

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

	sasl     saslConfig
	ensemble struct {
		hasProvider bool // there is an EnsembleAuthenticationProvider
		names       string
	}
	hasServerZero bool              // a line server.0
	myIDIsZero    bool              // myid is 0
	lines         map[string]int    // of each key
	files         map[string]string // of each key that is not in File
	groups        map[string]string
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
	if err := f.read(file, r, false); err != nil {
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
	return f, f.read(path, file, false)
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

// read reads every key of a file. It collects the errors of values in errs.
func (f *FileConfig) read(file string, r io.Reader, dynamic bool) error {
	text, err := properties.ReadText(r, configBytesMax)
	if err != nil {
		return readErrorOf(file, err)
	}

	props, err := properties.Parse(text)
	if err != nil {
		return readErrorOf(file, err)
	}

	for _, p := range properties.Last(props, func(old, p *properties.Property) {
		f.warn("%s:%d: %s is in line %d, too, with another value: the last one counts, as there", file, p.Line, p.Key, old.Line)
	}) {
		f.lines[p.Key] = p.Line
		if dynamic {
			f.files[p.Key] = file
		}
		firstWarning := len(f.Warnings)
		err := f.checkMisread(p)
		if err == nil {
			err = f.applyKey(p.Key, strings.TrimSpace(p.Value), dynamic)
		}
		if err != nil {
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

// applyKey applies one key.
func (f *FileConfig) applyKey(key, value string, dynamic bool) error {
	switch kind, number, dotted := strings.Cut(key, "."); {
	case dotted && kind == "server":
		id, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			return fmt.Errorf("server id %q is not a number", number)
		}
		if id == 0 {
			id = serverIDOfZero
			f.hasServerZero = true
			f.warn("server.0 is known as server.%d here", id)
		}
		spec, err := membership.ParseServerSpec(id, value)
		if err != nil {
			return err
		}
		f.Members = append(f.Members, spec)
		return nil
	case dotted && (kind == "group" || kind == "weight"):
		f.groups[key] = value
		return nil
	case dynamic && key == "version":
		v, err := strconv.ParseUint(value, 16, 64)
		f.Version = int64(v)
		return numberError(value, err)
	case dynamic:
		return errors.New("not a key of the dynamic configuration")
	}

	name := strings.TrimPrefix(key, "zookeeper.")
	if strings.HasPrefix(name, "ssl.") {
		f.Properties["zookeeper."+name] = value
		if !isConfigKey(key) {
			return f.reportUnknownKey(key, value)
		}
		return f.applyTLSKey(strings.TrimPrefix(name, "ssl."), value)
	}

	set := configKeys.Get()[name]
	property := isProperty(name)
	if set == nil || property {
		f.Properties[propertyName(name)] = value
	}
	switch {
	case set != nil && (property || name == key):
		return set(f, value)
	case set != nil:
		f.warn("%s means nothing, as there: the key is %s", key, name)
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
		f.warn("%s: there is no %s here; Config.AuthSchemes takes one's own schemes", name, class)
	case name == "audit.enable" && strings.EqualFold(value, "true"):
		f.warn("audit.enable: there is no audit log here")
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

// applyGroups sets the members' groups and weights from the keys group.N=a:b:c and weight.N=w.
func (f *FileConfig) applyGroups() {
	index := make(map[string]int)
	for i := range f.Members {
		index[strconv.FormatInt(f.Members[i].ID, 10)] = i
		if f.hasServerZero && f.Members[i].ID == serverIDOfZero {
			index["0"] = i
		}
	}

	keys := slices.Sorted(maps.Keys(f.groups)) // group before weight
	for _, key := range keys {
		kind, number, _ := strings.Cut(key, ".")
		n, err := strconv.ParseInt(number, 10, 32)
		groupZero := n == 0 && kind == "group"
		if err != nil || n < 0 || groupZero {
			f.fail(key, "%q is not a number from 1", number)
			continue
		}
		if kind == "weight" {
			i, known := index[number]
			w, err := strconv.ParseInt(f.groups[key], 10, 32)
			switch {
			case err != nil || w < 0:
				f.fail(key, "%q is not a weight", f.groups[key])
			case !known:
				f.fail(key, "there is no server.%s", number)
			case f.Members[i].Group == 0:
				f.fail(key, "server.%s is in no group", number)
			default:
				f.Members[i].Weight = w
			}
			continue
		}
		for member := range strings.SplitSeq(f.groups[key], ":") {
			i, known := index[strings.TrimSpace(member)]
			switch {
			case !known:
				f.fail(key, "there is no server.%s", member)
			case f.Members[i].Group != 0:
				f.fail(key, "server.%s is in another group, too", member)
			default:
				f.Members[i].Group = n
				f.Members[i].Weight = 1
			}
		}
	}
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

func (f *FileConfig) warn(format string, args ...any) {
	f.Warnings = append(f.Warnings, fmt.Sprintf(format, args...))
}

// checkDynamic refuses the keys server.N, group.N and weight.N in a zoo.cfg that names a dynamic configuration file.
func (f *FileConfig) checkDynamic() {
	for _, key := range slices.Sorted(maps.Keys(f.lines)) {
		kind, _, dotted := strings.Cut(key, ".")
		isMembershipKey := kind == "server" || kind == "group" || kind == "weight"
		if f.DynamicConfigFile != "" && dotted && isMembershipKey {
			f.fail(key, "must be in the dynamic configuration file %s", f.DynamicConfigFile)
		}
	}
}

// readDynamic reads the members from the file that dynamicConfigFile names. If that file has no key version, the
// version is the suffix of its name.
func (f *FileConfig) readDynamic() error {
	path := f.DynamicConfigFile
	if v, err := strconv.ParseUint(strings.TrimPrefix(filepath.Ext(path), "."), 16, 64); err == nil {
		f.Version = int64(v)
	}
	file, err := os.Open(path)
	if err != nil {
		return f.keyError("dynamicConfigFile", "%w", err)
	}
	defer file.Close()
	return f.read(path, file, true)
}

// isStandalone reports whether the file describes a standalone server, which may still have a line server.N. Its myid
// is ignored.
func (f *FileConfig) isStandalone() bool {
	_, isSet := f.lines["standaloneEnabled"]
	enabled := f.Server.Standalone || !isSet
	return len(f.Members) == 0 || (len(f.Members) == 1 && enabled)
}

// readMyID reads the first line of the file myid, which an ensemble must have.
func (f *FileConfig) readMyID() error {
	if f.DataDir == "" {
		return nil
	}
	path := filepath.Join(f.DataDir, "myid")
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) && f.isStandalone() {
		return nil
	}
	if err != nil {
		return fmt.Errorf("zk: myid: %w", err)
	}
	defer file.Close()
	text, err := properties.ReadText(file, configBytesMax)
	if err != nil {
		return readErrorOf(path, err)
	}

	text, _, _ = strings.Cut(strings.TrimSpace(text), "\n")
	text = strings.Trim(strings.TrimSpace(text), `"'`) // Windows' echo writes the quotes
	id, err := strconv.ParseInt(text, 10, 64)
	if err == nil && id == 0 {
		id = serverIDOfZero
		f.myIDIsZero = true
	}
	if err != nil || id < 1 || id > membership.ServerIDMax {
		return &Error{File: path, Line: 1, Err: fmt.Errorf("%.40q is not a number between 1 and %d", text, membership.ServerIDMax)}
	}
	f.MyID = id
	return nil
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
