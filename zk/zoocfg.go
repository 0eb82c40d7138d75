package zk

import (
	"crypto/tls"
	"errors"
	"io"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk/internal/zoocfg"
)

// FileConfig is a parsed zoo.cfg. ParseConfig and LoadConfig create it; ServerConfig turns it into the Config of one
// server. Its fields may be changed before that.
type FileConfig struct {
	File string // where it was read, for messages

	// Server has only the fields that the file sets, so it can serve as EnsembleConfig.Server. ServerConfig adds the
	// id, the addresses and the directories.
	Server Config

	MyID       int64        // of the file myid; 0: there is none
	Members    []ServerSpec // server.N, with group.N and weight.N; empty: a standalone server
	Version    int64        // of the dynamic configuration; 0: not given
	DataDir    string       // dataDir; vivarium's files are in its subdirectory vivarium, and Apache's in version-2
	DataLogDir string       // dataLogDir; empty: as DataDir

	ClientPort        int    // 0: a free one if the file says so, else none
	ClientAddress     string // clientPortAddress; empty: see ServerConfig
	SecureClientPort  int    // 0: none
	SecureAddress     string // secureClientPortAddress; empty: see ServerConfig
	ListenOnAll       bool   // quorumListenOnAllIPs
	Observer          bool   // peerType=observer
	DynamicConfigFile string // already read by LoadConfig; see Config.OnMembership
	JAASFile          string // java.security.auth.login.config, see SASLUsers

	Admin   AdminConfig   // admin.*
	Metrics MetricsConfig // metricsProvider.*

	// Properties are the keys that Apache ZooKeeper passes on as Java system properties, under their full names. They
	// include every key that it does not know, and may include passwords. Most have no effect in vivarium.
	Properties map[string]string
	// Warnings describe settings that are valid but perhaps unintended.
	Warnings []string

	read zoocfg.FileConfig // what the file says beside the fields above
}

// AdminConfig is where the AdminServer's commands are served (Server.AdminHandler).
type AdminConfig struct {
	Disabled   bool   // admin.enableServer=false; see also FileConfig.ServerConfig
	Address    string // admin.serverAddress; empty: loopback, where Apache ZooKeeper takes all interfaces
	Port       int    // admin.serverPort; 0: 8080
	CommandURL string // admin.commandURL; empty: /commands
	Explicit   bool   // whether the file sets the port
}

// MetricsConfig is where metrics are served (Server.MetricsHandler).
type MetricsConfig struct {
	Enabled bool   // metricsProvider.className names the Prometheus provider
	Host    string // metricsProvider.httpHost; empty: all interfaces, but see FileConfig.ServerConfig
	Port    int    // metricsProvider.httpPort; 0: 7000
}

// ParseConfig reads the text of a zoo.cfg. Keys that Apache ZooKeeper takes as system properties may have their
// "zookeeper." prefix or not; keys that it does not know are kept in Properties. The text may have a byte-order mark,
// and may be in UTF-16 if it has one. The syntax is that of Java's properties, in which quotes around a value and a
// comment after it are part of the value, so such values are refused. The error joins a *ConfigError for each wrong
// value, with file, line and key. ParseConfig opens no file: neither myid nor dynamicConfigFile nor certificates (see
// LoadConfig).
func ParseConfig(file string, r io.Reader) (*FileConfig, error) {
	return fileConfigOf(zoocfg.Parse(file, r))
}

// LoadConfig reads a zoo.cfg, the dynamic configuration file that it names, and the file myid in its data directory.
// The error is as ParseConfig's, or that of a file that cannot be read.
func LoadConfig(path string) (*FileConfig, error) {
	cfg, err := fileConfigOf(zoocfg.Load(path))
	return cfg, escape.PathIn(err, path)
}

func fileConfigOf(m *zoocfg.FileConfig, err error) (*FileConfig, error) {
	if err != nil {
		return nil, configErrorOf(err)
	}
	return &FileConfig{
		File:              m.File,
		Server:            configOf(m.Server),
		MyID:              m.MyID,
		Members:           mapSlice(m.Members, serverSpecOf),
		Version:           m.Version,
		DataDir:           m.DataDir,
		DataLogDir:        m.DataLogDir,
		ClientPort:        m.ClientPort,
		ClientAddress:     m.ClientAddress,
		SecureClientPort:  m.SecureClientPort,
		SecureAddress:     m.SecureAddress,
		ListenOnAll:       m.ListenOnAll,
		Observer:          m.Observer,
		DynamicConfigFile: m.DynamicConfigFile,
		JAASFile:          m.JAASFile,
		Admin:             AdminConfig(m.Admin),
		Metrics:           MetricsConfig(m.Metrics),
		Properties:        m.Properties,
		Warnings:          m.Warnings,
		read:              *m,
	}, nil
}

// internal converts f for package zoocfg, with the caller's changes to its fields.
func (f *FileConfig) internal() *zoocfg.FileConfig {
	m := f.read
	m.File = f.File
	m.Server = f.Server.internal()
	m.Server.Internal = f.read.Server.Internal
	m.MyID = f.MyID
	m.Members = mapSlice(f.Members, ServerSpec.internal)
	m.Version = f.Version
	m.DataDir = f.DataDir
	m.DataLogDir = f.DataLogDir
	m.ClientPort = f.ClientPort
	m.ClientAddress = f.ClientAddress
	m.SecureClientPort = f.SecureClientPort
	m.SecureAddress = f.SecureAddress
	m.ListenOnAll = f.ListenOnAll
	m.Observer = f.Observer
	m.DynamicConfigFile = f.DynamicConfigFile
	m.JAASFile = f.JAASFile
	m.Admin = zoocfg.AdminConfig(f.Admin)
	m.Metrics = zoocfg.MetricsConfig(f.Metrics)
	m.Properties = f.Properties
	m.Warnings = f.Warnings
	return &m
}

// MembersFile returns the file in which the server.N lines belong: the dynamic configuration file, or File if there is
// none.
func (f *FileConfig) MembersFile() string { return f.internal().MembersFile() }

// ServerConfig returns the configuration of the server that the file describes: the entry of Members with the id MyID,
// or a standalone server. Where the defaults of a zoo.cfg and of a Config differ, those of zoo.cfg apply (tickTime 3 s,
// maxSessionTimeout 20 ticks). FS, Bootstrap and Logger are left to the caller.
//
// A port without an address listens on all interfaces. But if the server is standalone, or all members are fixed on
// loopback, a port without logins or client certificates listens on loopback, unless Server.AllowInsecure is set.
// Metrics.Host then follows the client ports. Where clients must log in, ServerConfig sets Admin.Disabled, unless the
// file has admin.enableServer=true. Warnings says how to open each port.
func (f *FileConfig) ServerConfig() (Config, error) {
	m := f.internal()
	c, err := m.ServerConfig()
	f.Warnings = m.Warnings
	f.Admin = AdminConfig(m.Admin)
	f.Metrics = MetricsConfig(m.Metrics)
	out := configOf(c)
	if out.MayWrite != nil {
		out.MayWrite = f.Server.MayWrite // no file sets it, and converting it twice would slow down every write
	}
	return out, configErrorOf(err)
}

// SASLUsers reads the users of the section Server (zookeeper.sasl.serverconfig) of JAASFile, for Config.SASLUsers; nil
// without a JAASFile. The error is a *ConfigError with the file, the line and the section. ServerConfig calls it.
// If Server.SASLPassword is nil, SASLUsers sets it to follow later changes of the section. That function warns of a
// file that it cannot read through Server.Logger, or else slog.Default.
func (f *FileConfig) SASLUsers() (map[string]string, error) {
	m := f.internal()
	users, err := m.SASLUsers()
	f.Server.SASLPassword = m.Server.SASLPassword
	f.Warnings = m.Warnings
	return users, configErrorOf(err)
}

// Explain adds to an error of StartServer the file, line and key that caused it. It returns other errors unchanged.
func (f *FileConfig) Explain(err error) error { return configErrorOf(f.internal().Explain(err)) }

// ClientTLSFromProperties reads the file that zkCli takes by -client-configuration and returns a value for
// ClientConfig.TLS, which is nil unless zookeeper.client.secure is true. The keys are zookeeper.ssl.keyStore.location,
// which a server may demand, zookeeper.ssl.trustStore.location, without which the system's certificate authorities are
// trusted, zookeeper.ssl.hostnameVerification and others of a zoo.cfg. Stores have the same formats as in a zoo.cfg,
// and are read again when they change. The error joins a *ConfigError for each wrong value; keys that have no effect in
// vivarium are ignored. A file for Kafka's scripts, with zookeeper.ssl.client.enable=true and
// zookeeper.ssl.keystore.location, works too.
func ClientTLSFromProperties(path string) (*tls.Config, error) {
	c, err := zoocfg.ClientTLS(path)
	return c, escape.PathIn(configErrorOf(err), path)
}

// SASLLoginFromJAAS reads username and password of a section of a JAAS file, usually Client, whose module is
// org.apache.zookeeper.server.auth.DigestLoginModule or Kafka's PlainLoginModule. Other modules, such as Kerberos', are
// errors.
func SASLLoginFromJAAS(path, section string) (*SASLLogin, error) {
	user, password, err := zoocfg.Login(path, section)
	if err != nil {
		return nil, escape.PathIn(configErrorOf(err), path)
	}
	return &SASLLogin{User: user, Password: password}, nil
}

// ConfigError describes one error in a configuration file.
type ConfigError struct {
	File string
	Line int    // from 1; 0: the whole file, as for a missing key
	Key  string // as the file has it; empty: none
	Err  error
}

func (e *ConfigError) Error() string { return (*zoocfg.Error)(e).Error() }

// Unwrap returns the underlying error.
func (e *ConfigError) Unwrap() error { return e.Err }

// configErrorOf replaces each zoocfg.Error in err, which may be joined, with a ConfigError.
func configErrorOf(err error) error {
	if _, wrong := errors.AsType[*zoocfg.Error](err); !wrong {
		return err
	}
	switch e := err.(type) { //nolint:errorlint // the tree itself is made anew
	case *zoocfg.Error:
		return (*ConfigError)(e)
	case interface{ Unwrap() []error }: // of errors.Join
		return errors.Join(mapSlice(e.Unwrap(), configErrorOf)...)
	}
	return err
}
