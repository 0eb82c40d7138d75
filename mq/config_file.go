package mq

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/base/loopback"
	"github.com/vivarium-go/vivarium/mq/internal/broker"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/config/configkeys"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/sasl"
	"github.com/vivarium-go/vivarium/zk"
)

// A server.properties becomes a configuration in three steps:
//
//  1. Package configkeys parses the text, and checks each value by itself.
//  2. BrokerConfig, SharedConfig or NodeConfig translates a copy of the parsed file. The copy's methods return no
//     errors: they record each error in the copy, with its line.
//  3. validateFile checks the resulting Config, and returns all recorded errors together.

// The two choices for the keys that a file does not set.
const (
	withKafkaDefaults  = true  // they get Apache Kafka's defaults
	withConfigDefaults = false // their fields stay zero, and so get the defaults of Config
)

// FileConfig holds the contents of a server.properties. LoadConfig and ParseConfig create it; BrokerConfig turns it
// into the Config of one broker. The zero value is an empty file. [The page on settings] describes the effect of each
// key.
//
// [The page on settings]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/settings.md
type FileConfig struct {
	// JAASFile is the path of a JAAS file with the sections KafkaServer and Client. Set it before calling BrokerConfig.
	// Empty: the file that the key java.security.auth.login.config names, if any.
	JAASFile string
	// AllowInsecure lets every listener without a host listen on all interfaces. See BrokerConfig.
	AllowInsecure bool
	// Logger becomes Config.Logger, and also logs the reloading of key stores. Nil: see Config.Logger.
	Logger *slog.Logger
	// Warnings lists unknown keys and values that may not do what the operator meant, each with file and line.
	// BrokerConfig and SharedConfig append to it.
	Warnings []string

	parsed configkeys.File
}

// LoadConfig reads a server.properties. It returns the errors of ParseConfig, or the error of opening the file.
// Running brokers follow later changes of the PLAIN passwords in its sasl.jaas.config.
func LoadConfig(path string) (*FileConfig, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("mq: %w", escape.PathIn(err, path))
	}
	defer file.Close()

	parsed := configkeys.Parse(path, file, brokercfg.CheckProperty)
	parsed.OnDisk = true
	return fileConfigOf(parsed)
}

// ParseConfig parses a server.properties of up to 1 MiB; file is the name used in messages. The text may have a
// byte-order mark, and with one it may be UTF-16. The syntax is that of Java's properties, in which quotes around a
// value and a trailing comment are part of the value, so ParseConfig refuses such values. It also refuses a key that
// protects something and that the broker cannot honour, such as a policy written in Java. The error joins a
// *ConfigError for each invalid line. ParseConfig opens no file.
func ParseConfig(file string, r io.Reader) (*FileConfig, error) {
	return fileConfigOf(configkeys.Parse(file, r, brokercfg.CheckProperty))
}

// ConfigSources are the places from which Apache Kafka takes a server's properties. For the same key, Overrides win
// over Environ, and Environ over File.
type ConfigSources struct {
	// File is the path of a server.properties. Empty: none.
	File string
	// Environ has NAME=VALUE entries, as from os.Environ. Those that begin with KAFKA_ are read as the Docker image
	// apache/kafka reads them: KAFKA_NUM_PARTITIONS is num.partitions.
	// https://github.com/vivarium-go/vivarium/blob/main/mq/docs/reference/settings.md has the rules. Nil: none.
	Environ []string
	// Overrides are KEY=VALUE, as after --override of kafka-server-start.sh. The last one of a key counts.
	Overrides []string
}

// Load reads all sources as one file. Its errors are those of LoadConfig. A ConfigError about a variable or an override
// has the variable's name or "--override" as its File.
func (s ConfigSources) Load() (*FileConfig, error) {
	var text io.Reader = strings.NewReader("")
	if s.File != "" {
		file, err := os.Open(s.File)
		if err != nil {
			return nil, fmt.Errorf("mq: %w", escape.PathIn(err, s.File))
		}
		defer file.Close()
		text = file
	}
	settings := append(configkeys.FromEnvironment(s.Environ, configkeys.SecretsDir), configkeys.FromOverrides(s.Overrides)...)
	parsed := configkeys.Parse(s.File, text, brokercfg.CheckProperty, settings...)
	parsed.OnDisk = s.File != ""
	return fileConfigOf(parsed)
}

func fileConfigOf(parsed *configkeys.File) (*FileConfig, error) {
	parsed.Fill(new(Config), withConfigDefaults) // only to record the errors of the values
	if err := configErrors(parsed); err != nil {
		return nil, err
	}
	return &FileConfig{Warnings: parsed.Warnings, parsed: *parsed}, nil
}

// KRaft reports whether the file sets process.roles, as Kafka 4's does. Such a file describes a node: see NodeConfig.
func (f *FileConfig) KRaft() bool { return f.parsed.KRaft() }

// BrokerConfig returns the Config of the broker that the file describes, for StartBroker. Keys that the file does not
// set get Apache Kafka's defaults instead of those of Config, except for three that would risk acknowledged records:
// log.flush.interval.messages, min.insync.replicas and default.replication.factor. BrokerConfig reads the key stores
// and the JAAS file.
//
// The Config permits listeners that other machines can reach without TLS. But a listener without a host, logins and
// client certificates that is advertised at loopback listens only there, unless AllowInsecure is set.
//
// node.id is another name of broker.id. If the data directory has another id than node.id, that id wins, with a
// warning.
//
// The error joins a *ConfigError for each key that is missing or conflicts with another, and for a directory that holds
// Apache Kafka's logs.
func (f *FileConfig) BrokerConfig() (Config, error) {
	parsed := f.parsedCopy()
	defer func() { f.Warnings = parsed.Warnings }()
	parsed.RefuseKRaft()
	if parsed.KRaft() {
		return Config{}, configErrors(&parsed)
	}

	c := Config{Logger: f.Logger, AllowInsecureNonLoopback: true}
	c.DataDir, c.ExtraDataDirs = parsed.DataDirs(broker.IsDataDir)
	c.Properties = parsed.Fill(&c, withKafkaDefaults)
	c.BrokerID = parsed.ID(broker.StoredID(c.internal()))
	c.setAccess(&parsed)
	c.setListeners(&parsed, configkeys.Hostname)
	if !f.AllowInsecure {
		c.keepOnLoopback(&parsed)
	}
	parsed.CheckPorts()
	c.setRemoteZookeeper(&parsed)
	if err := c.validateFile(&parsed); err != nil {
		return Config{}, err
	}
	c.file = brokercfg.NewFile(parsed.Written(), c.internal(), withKafkaDefaults)
	return c, nil
}

// keepOnLoopback closes to other machines each listener that is advertised only to this one, and admits any client.
func (c *Config) keepOnLoopback(f *configkeys.File) {
	for i := range c.Listeners {
		l := &c.Listeners[i]
		host, port, _ := net.SplitHostPort(l.Address)
		advertised, _, _ := net.SplitHostPort(l.Advertised)
		needsLogin := l.SASL != nil && (l.SASL.OAuth == nil || !l.SASL.OAuth.Unsigned)
		needsCertificate := l.TLS != nil && l.TLS.ClientAuth == tls.RequireAndVerifyClientCert
		if host != "" || !loopback.IsHost(advertised) || needsLogin || needsCertificate {
			continue
		}
		l.Address = net.JoinHostPort(advertised, port)
		f.WarnOfLoopback(l.Name, port)
	}
}

// SharedConfig returns the settings that apply to every broker, for ClusterConfig.Broker. It leaves out the id, the
// directories, the addresses and the ensemble; the Listeners have no addresses and serve as a template for
// ClusterConfig.Listen. Keys that the file does not set keep the defaults of Config, except that topics are created on
// demand, as in Kafka. With zookeeper.set.acl, or with an authorizer and without that key, Zookeeper.SASL is the login
// of the JAAS section Client. The errors are those of BrokerConfig.
func (f *FileConfig) SharedConfig() (Config, error) {
	c, err := f.sharedWithAddresses("any listener")
	for i := range c.Listeners {
		c.Listeners[i].Address = ""
		c.Listeners[i].Advertised = ""
	}
	return c, err
}

// NodeConfig returns a node's configuration with Broker and Server filled in; the caller adds the other fields. Broker
// is like the result of SharedConfig, except that listeners after the first keep their addresses. The first listener is
// named after its protocol, which NodeConfig.TLS may change. An authorizer and a JAAS section Client imply
// zookeeper.set.acl. With that key, the users of the JAAS section Server may log in to the node's ZooKeeper server.
//
// A KRaft file with process.roles=broker,controller describes the whole node, and the caller adds only TLS or
// AllowInsecure where other machines reach it. ID, Voters, the directories and all addresses are then the file's, and
// the defaults are those of BrokerConfig. The error names what cannot be translated, and a directory with Apache
// Kafka's data. [The page on Kafka's files] has the rules.
//
// [The page on Kafka's files]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/operations/servers.md
func (f *FileConfig) NodeConfig() (NodeConfig, error) {
	if f.KRaft() {
		return f.kraftNode()
	}
	c, err := f.sharedWithAddresses("the first listener")
	if err != nil {
		return NodeConfig{}, err
	}

	node := NodeConfig{Logger: f.Logger}
	c.clearFirstListenerName()
	c.ZookeeperSetACL = c.ZookeeperSetACL || c.Zookeeper.SASL != nil
	node.Broker = c
	parsed := f.parsedCopy()
	node.setUsers(&parsed)
	if err := configErrors(&parsed); err != nil {
		return NodeConfig{}, err
	}
	return node, nil
}

// clearFirstListenerName gives the first listener its default name, that of its protocol, unless another listener has
// that name. Brokers find one another by the first listener's name, so the name must not change when a running cluster
// gets a second listener.
func (c *Config) clearFirstListenerName() {
	first, further := &c.Listeners[0], c.Listeners[1:]
	defaultName := sasl.Protocol(first.TLS != nil, first.SASL != nil)
	nameWithTLS := sasl.Protocol(true, first.SASL != nil) // NodeConfig.TLS may still add TLS
	if slices.ContainsFunc(further, func(l Listener) bool { return l.Name == defaultName || l.Name == nameWithTLS }) {
		return
	}
	if c.InterBrokerListenerName == first.Name {
		c.InterBrokerListenerName = ""
	}
	first.Name = ""
}

// setUsers lets the users of the JAAS file log in to the node's ZooKeeper server, if zookeeper.set.acl is set.
func (c *NodeConfig) setUsers(f *configkeys.File) {
	if !c.Broker.ZookeeperSetACL {
		return
	}
	if c.Broker.Zookeeper.SASL == nil {
		f.Fail("zookeeper.set.acl", "needs a login: the section Client of a JAAS file")
	}
	c.Server.SASLUsers, c.Server.SASLPassword = f.ZookeeperUsers()
}

// kraftNode translates the file of a KRaft server.
func (f *FileConfig) kraftNode() (NodeConfig, error) {
	parsed := f.parsedCopy()
	defer func() { f.Warnings = parsed.Warnings }()
	quorum := parsed.Quorum()
	if err := configErrors(&parsed); err != nil {
		return NodeConfig{}, err
	}

	node := NodeConfig{ID: quorum.ID, Voters: quorum.Voters, Logger: f.Logger}
	node.Server.PeerListen = quorum.Listen
	node.Server.PeerTLS = quorum.TLS
	c := &node.Broker
	c.Properties = parsed.Fill(c, withKafkaDefaults)
	c.BrokerID = quorum.ID
	c.ZookeeperSessionTimeout = parsed.SessionTimeout()
	node.setDirs(&parsed)
	c.setAccess(&parsed)
	c.setListeners(&parsed, configkeys.Hostname)
	parsed.CheckPorts()
	if c.ZookeeperSetACL {
		c.setLocalZookeeperLogin(&parsed)
	}

	node.setUsers(&parsed)
	if err := c.validateIncomplete(&parsed); err != nil {
		return NodeConfig{}, err
	}
	started := c.internal() // with the directory that StartNode derives, so that log.dirs is shown as it was written
	started.DataDir = cmp.Or(started.DataDir, datadir.BrokerDir(node.DataDir, node.ID))
	c.file = brokercfg.NewFile(parsed.Written(), started, withKafkaDefaults)
	return node, nil
}

// setDirs gives the broker a subdirectory in each of log.dirs, so that their order does not matter.
func (c *NodeConfig) setDirs(f *configkeys.File) {
	logs, metadata := f.NodeDirs(broker.IsDataDir)
	c.DataDir = metadata
	// The broker's main directory lies in the node's DataDir if that is one of log.dirs, and else in the first of them.
	mainDir := slices.IndexFunc(logs, func(dir string) bool { return filepath.Clean(dir) == filepath.Clean(metadata) })
	if mainDir < 0 {
		mainDir = 0
		c.Broker.DataDir = datadir.BrokerDir(logs[0], c.ID)
	}
	for _, dir := range slices.Delete(logs, mainDir, mainDir+1) {
		c.Broker.ExtraDataDirs = append(c.Broker.ExtraDataDirs, datadir.BrokerDir(dir, c.ID))
	}
}

// sharedWithAddresses is like SharedConfig but keeps the listeners' addresses, whose hosts may be empty.
// replacedListeners is text for a warning: it names the listeners whose addresses the caller will replace.
func (f *FileConfig) sharedWithAddresses(replacedListeners string) (Config, error) {
	parsed := f.parsedCopy()
	defer func() { f.Warnings = parsed.Warnings }()
	c := Config{Logger: f.Logger, AutoCreateTopicsEnable: true}
	c.Properties = parsed.Fill(&c, withConfigDefaults)
	c.BrokerID = 0
	parsed.WarnOfUnshared()
	parsed.WarnOfAddresses(replacedListeners)
	c.setAccess(&parsed)
	noHostname := func() string { return "" }
	c.setListeners(&parsed, noHostname)
	_, fileDecides := parsed.Written()["zookeeper.set.acl"]
	if c.ZookeeperSetACL || (c.Authorizer != nil && !fileDecides) {
		c.setLocalZookeeperLogin(&parsed)
	}
	if err := c.validateIncomplete(&parsed); err != nil {
		return Config{}, err
	}
	c.file = brokercfg.NewFile(parsed.Written(), c.internal(), withConfigDefaults)
	return c, nil
}

// validateIncomplete is validateFile for a Config that a cluster or a node will complete.
func (c Config) validateIncomplete(f *configkeys.File) error {
	c.AllowInsecureNonLoopback = true           // checked later, when the listeners get their hosts
	c.Zookeeper.Servers = []string{"localhost"} // a placeholder that passes validation; c is a copy
	c.DataDir = ""
	c.ExtraDataDirs = nil
	return c.validateFile(f)
}

// parsedCopy returns a copy of the parsed file, which collects the errors of one call.
func (f *FileConfig) parsedCopy() configkeys.File {
	parsed := f.parsed
	parsed.JAASFile = f.JAASFile
	parsed.Logger = f.Logger
	return parsed
}

func (c *Config) setAccess(f *configkeys.File) {
	c.QuotaWindow = f.QuotaWindow()
	if f.Value("authorizer.class.name") != "" {
		c.Authorizer = &AuthorizerConfig{SuperUsers: f.SuperUsers(), AllowEveryoneIfNoACLFound: f.Value("allow.everyone.if.no.acl.found") == "true"}
	}
}

func (c *Config) setListeners(f *configkeys.File, hostname func() string) {
	var all []configkeys.Listener
	all, c.InterBrokerListenerName = f.Listeners(hostname)
	for _, given := range all {
		l := Listener{Name: given.Name, Address: given.Address, Advertised: given.Advertised}
		l.TLS, l.PrincipalMappingRules = f.ListenerTLS(&given)
		if s := f.ListenerSASL(&given); s != nil {
			l.SASL = &SASLConfig{Mechanisms: s.Mechanisms, PlainUsers: s.PlainUsers, OAuth: (*OAuthConfig)(s.OAuth), SessionMax: s.SessionMax}
			l.SASL.PlainPassword = s.PlainPassword
		}
		if l.Name == c.InterBrokerListenerName {
			c.InterBrokerSASL = (*SASLLogin)(f.InterBrokerSASL(&given))
		}
		c.Listeners = append(c.Listeners, l)
	}
}

// setLocalZookeeperLogin sets the broker's login for a ZooKeeper server in the same process. Unlike setRemoteZookeeper
// it follows no change of the password, because that server keeps the old one until the process ends.
func (c *Config) setLocalZookeeperLogin(f *configkeys.File) {
	if user, password, _ := f.ZookeeperLogin(); user != "" {
		c.Zookeeper.SASL = &zk.SASLLogin{User: user, Password: password}
	}
}

func (c *Config) setRemoteZookeeper(f *configkeys.File) {
	c.Zookeeper.TLS = f.ZookeeperTLS()
	if user, password, newPassword := f.ZookeeperLogin(); user != "" {
		c.Zookeeper.SASL = &zk.SASLLogin{User: user, Password: password}
		c.Zookeeper.SASLNewPassword = newPassword
	}
	if c.ZookeeperSetACL && c.Zookeeper.SASL == nil && c.Zookeeper.TLS == nil {
		f.Fail("zookeeper.set.acl", "needs a login: the section Client of a JAAS file, or a certificate by zookeeper.ssl.*")
	}

	const key = "zookeeper.connect"
	if f.Value(key) == "" {
		f.Fail(key, "is missing: the ensemble's servers, as host:port,host:port[/chroot]")
		return
	}
	var err error
	c.Zookeeper.Servers, c.Zookeeper.Chroot, err = zk.ParseConnectString(f.Value(key))
	if err != nil {
		f.Fail(key, "%w", err)
	}
}

// validateFile returns the errors of the file that c was built from, with keys in place of field names.
func (c *Config) validateFile(f *configkeys.File) error {
	if len(f.Errors) == 0 {
		for _, err := range c.internal().Violations() {
			f.Blame(err)
		}
	}
	return configErrors(f)
}
