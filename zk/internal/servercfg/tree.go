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

// internalVersion is the version of ConfigPath after the servers themselves have written it.
const internalVersion = -1

// TreeMembership returns the configuration in a tree's last applied or loaded state.
func (c *Config) TreeMembership(t *tree.Tree) *zab.Membership {
	if !c.ReconfigEnabled {
		return nil
	}
	text := t.Property(tree.ConfigProperty)
	if n, _ := t.Lookup(tree.ConfigPath); text == nil && n.Exists() && n.Stat().Version == internalVersion {
		text = n.Data() // a snapshot older than the property; no client has written the znode since
	}
	return membership.FromZnode(text)
}
