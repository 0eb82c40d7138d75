package servercfg

import (
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// TreeConfig returns the settings of the server's tree.
func (c *Config) TreeConfig() tree.Config { return tree.Config{Schemes: c.Schemes()} }

// Schemes returns the authentication schemes in the form that the tree needs.
func (c *Config) Schemes() map[string]tree.Scheme {
	schemes := tree.DefaultSchemes()
	for name, s := range c.AuthSchemes {
		schemes[name] = tree.Scheme{Authenticated: true, Valid: s.Valid, Matches: s.Matches}
	}
	return schemes
}

// Features returns the flags that this server, as leader, sets in every entry, so that an entry's effect does not
// depend on any server's configuration.
func (c *Config) Features() tree.Features {
	var f tree.Features
	if c.ExtendedTypes {
		f |= tree.FeatureExtendedTypes
	}
	if c.SkipACL {
		f |= tree.FeatureSkipACL
	}
	if c.EnforceQuota {
		f |= tree.FeatureEnforceQuota
	}
	return f
}

// LeaderFeatures are the flags that only the leader sets. It clears them in incoming requests.
const LeaderFeatures = tree.FeatureExtendedTypes | tree.FeatureSkipACL | tree.FeatureEnforceQuota

// internalVersion is the data version of /zookeeper/config (tree.ConfigPath) after the servers themselves have written
// it. A client's write changes the version.
const internalVersion = -1

// TreeMembership returns the ensemble's members as a tree records them. It returns nil if reconfiguration is disabled.
//
// The servers store the members twice: in /zookeeper/config for clients to read, and in a property, a value in the tree
// that no client can write. The property decides, so that a client cannot change the quorum. An old snapshot has only
// the znode, which then counts unless a client has written it.
func (c *Config) TreeMembership(t *tree.Tree) *zab.Membership {
	if !c.ReconfigEnabled {
		return nil
	}
	text := t.Property(tree.ConfigProperty)
	if n, _ := t.Lookup(tree.ConfigPath); text == nil && n.Exists() && n.Stat().Version == internalVersion {
		text = n.Data()
	}
	return membership.FromZnode(text)
}
