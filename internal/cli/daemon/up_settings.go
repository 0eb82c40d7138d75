package daemon

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// upSettings are the settings that all ZooKeeper servers and all brokers of "vivarium up" share.
type upSettings struct {
	server zk.Config
	broker mq.Config
	login  *zk.SASLLogin // of the brokers at the ensemble
	secure *tls.Config   // of the TCP ports; nil without a secret
}

// settings reads the files and variables that the flags name.
func (f *upFlags) settings(log *slog.Logger) (s upSettings, err error) {
	if s.server, s.login, err = serverSettings(f.zkConfig, log); err != nil {
		return s, err
	}
	file, err := f.kafka.load(log)
	if err != nil {
		return s, err
	}
	if s.broker, err = buildConfig(file, log, (*mq.FileConfig).SharedConfig); err != nil {
		return s, err
	}

	// If only the brokers' files have a login, as zookeeper.set.acl needs, the servers are told to accept that login.
	if brokerLogin := s.broker.Zookeeper.SASL; s.login == nil && brokerLogin != nil {
		users := map[string]string{brokerLogin.User: brokerLogin.Password}
		maps.Copy(users, s.server.SASLUsers)
		s.login = brokerLogin
		s.server.SASLUsers = users
	}

	// SASLPassword looks users up in the JAAS file, which may change. The brokers keep their password until they
	// restart, so their user is left out of that lookup, and gets the fixed password of SASLUsers.
	if s.login != nil {
		s.server.SASLPassword = jaas.Except(s.server.SASLPassword, s.login.User)
	}
	if s.broker.ZookeeperSetACL && s.login == nil {
		return s, fmt.Errorf("%s: zookeeper.set.acl needs a login: the section Client of a JAAS file", cmp.Or(f.kafka.File, "the brokers' properties"))
	}
	return s, nil
}

// checkAuthorizer refuses an authorizer that clients of the ZooKeeper ports could get around, as a node does. With a
// login the brokers protect their znodes, and the holders of a secret may do everything.
func (s upSettings) checkAuthorizer() error {
	if s.broker.Authorizer == nil || s.login != nil || s.secure != nil {
		return nil
	}
	return errors.New("with an authorizer, ZooKeeper clients could read password hashes and write ACLs: " +
		"give the brokers a login, in the section Client of a JAAS file with zookeeper.set.acl=true, or pass -secret-file")
}

// validate checks the ZooKeeper settings by applying them to an ensemble of one server. SharedConfig has already
// checked the brokers' settings.
func (s upSettings) validate() error {
	const ensembleTickTime = 50 * time.Millisecond // the default of StartEnsemble
	c := s.server
	c.ID = 1
	c.Servers = []zk.ServerSpec{{ID: 1, Peer: loopbackAddress(0, 1)}}
	c.TickTime = cmp.Or(c.TickTime, ensembleTickTime)
	return c.Validate()
}

// serverSettings reads the settings of a zoo.cfg that apply to every server. If clients must use SASL, it also returns
// the brokers' login, which is the section Client of the JAAS file.
func serverSettings(path string, log *slog.Logger) (cfg zk.Config, brokerLogin *zk.SASLLogin, err error) {
	if path == "" {
		return zk.Config{}, nil, nil
	}
	file, err := os.Open(path)
	if err != nil {
		return zk.Config{}, nil, err
	}
	defer file.Close()

	f, err := zk.ParseConfig(path, file)
	if err != nil {
		return zk.Config{}, nil, err
	}

	f.Server.Logger = log
	takeJavaOptions(f)
	if f.Server.SASLUsers, err = f.SASLUsers(); err != nil {
		return zk.Config{}, nil, err
	}

	if slices.Contains(f.Server.RequireAuth, "sasl") && f.JAASFile != "" {
		brokerLogin, err = zk.SASLLoginFromJAAS(f.JAASFile, "Client")
	}
	for _, w := range f.Warnings {
		log.Warn(path, "warning", w)
	}
	return f.Server, brokerLogin, err
}
