package node

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/internal/security/jaas"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/znodeacl"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
)

// guardAuthorizer keeps clients of the ensemble from getting around the broker's authorizer, whose ACLs and users are
// znodes. It turns ZookeeperSetACL on if the broker has a login. Otherwise it refuses a port for ZooKeeper clients,
// unless that port needs the shared secret, whose holders may do everything.
func (c *Config) guardAuthorizer() error {
	b := &c.Broker
	if b.Authorizer == nil || b.ZookeeperSetACL {
		return nil
	}
	if b.Zookeeper.SASL != nil || len(b.Zookeeper.Auth) > 0 {
		b.ZookeeperSetACL = true
		return nil
	}

	for _, e := range c.Server.Clients {
		if e.Address != brokercfg.OwnServer && !secret.IsUsedBy(e.TLS) {
			return fmt.Errorf("with an authorizer, ZooKeeper clients at %s could read password hashes and write ACLs: "+
				"give all nodes the same login, in Broker.Zookeeper.SASL, or in the section Client of a JAAS file with zookeeper.set.acl=true", e.Address)
		}
	}
	b.EnsembleHasSecret = secret.IsUsedBy(c.Server.PeerTLS)
	return nil
}

// requireBrokerLogin carries out ZookeeperSetACL, so that other clients of the ensemble cannot change the cluster's
// metadata. It configures the node's ZooKeeper server in three ways:
//   - The server accepts the broker's login.
//   - Only that login may write the broker's znodes.
//   - An unknown server must prove the same credentials before it joins the ensemble.
func (c *Config) requireBrokerLogin() error {
	s, client := &c.Server, &c.Broker.Zookeeper
	if !c.Broker.ZookeeperSetACL {
		return nil
	}

	var owners []zk.ID    // the identities of the broker's sessions
	var joinSecret []byte // the broker's first credential
	if login := client.SASL; login != nil {
		if password, listed := s.SASLUsers[login.User]; listed && password != login.Password {
			return fmt.Errorf("the broker logs in as %.60q (Broker.Zookeeper.SASL, or the JAAS section Client), "+
				"and the server has another password for that user (Server.SASLUsers, or the section Server)", login.User)
		}
		users := map[string]string{login.User: login.Password}
		maps.Copy(users, s.SASLUsers)
		// The broker uses its present password until its next start, so the server must not follow a change of it.
		s.SASLPassword = jaas.Except(s.SASLPassword, login.User)
		s.SASLUsers = users
		owners = []zk.ID{zk.SASLACL(0, login.User).ID}
		joinSecret = []byte(login.User + ":" + login.Password)
	}
	for _, auth := range client.Auth {
		ids, err := identitiesOf(auth, s)
		if err != nil {
			return fmt.Errorf("Broker.Zookeeper.Auth: scheme %.40q: %w", auth.Scheme, err)
		}
		if joinSecret == nil && len(ids) > 0 {
			joinSecret = auth.Data
		}
		owners = append(owners, slices.DeleteFunc(ids, func(id zk.ID) bool { return slices.Contains(owners, id) })...)
	}
	if len(owners) == 0 {
		return errors.New("ZookeeperSetACL needs a login: Broker.Zookeeper.SASL, or Broker.Zookeeper.Auth")
	}

	policy := znodeacl.New(client.Chroot, owners...)
	programAllows := s.MayWrite // the embedding program's own hook, which still applies
	c.Broker.Znodes = policy
	s.MayWrite = func(who []zk.ID, perm zk.Perm, path string) bool {
		return policy.MayWrite(who, perm, path) && (programAllows == nil || programAllows(who, perm, path))
	}
	if len(s.PeerJoinSecret) == 0 {
		s.PeerJoinSecret = joinSecret
	}
	return nil
}

// identitiesOf returns the identities that the server gives to a client with this credential.
func identitiesOf(auth zk.Auth, server *zk.Config) (ids []zk.ID, err error) {
	if auth.Scheme == "digest" {
		if !strings.Contains(string(auth.Data), ":") {
			return nil, errors.New("want USER:PASSWORD, as zk.DigestAuth makes it")
		}
		id, err := digestOf(server, auth)
		return []zk.ID{{Scheme: auth.Scheme, ID: id}}, err
	}
	authenticate := server.AuthSchemes[auth.Scheme].Authenticate
	if authenticate == nil {
		return nil, nil
	}
	// The broker runs beside the server, so it is presented as a local client.
	names, err := authenticate(zk.AuthPeer{Addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}, auth.Data)
	for _, name := range names {
		ids = append(ids, zk.ID{Scheme: auth.Scheme, ID: name})
	}
	return ids, err
}

// digestOf returns the identity that the server gives to a credential of the digest scheme.
func digestOf(server *zk.Config, auth zk.Auth) (string, error) {
	return digestid.Of(cmp.Or(server.DigestAlgorithm, digestid.DefaultAlgorithm), auth.Data)
}
