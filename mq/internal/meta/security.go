package meta

import (
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/quota"
)

// Security is the part of an image that holds ACLs, users and quotas.
type Security struct {
	// ACLs is a new pointer whenever an ACL has changed. It is never nil in an image from a Builder.
	ACLs *acl.Set
	// ACLsHidden is true if ZooKeeper does not let this broker read some znodes that hold ACLs. Any of those might deny
	// access.
	ACLsHidden bool
	// ClientConfigs are the configurations of users, client ids and addresses.
	ClientConfigs map[quota.Entity]map[string]string
	// Quotas holds the quotas among ClientConfigs; nil if there are none.
	Quotas *quota.Table
}

// securityChanges is the Builder's state for Security.
type securityChanges struct {
	acls, configs bool            // the next image has its own copy
	hidden        map[string]bool // by path
}

// Hide records that ZooKeeper does not let the broker read a znode. A later Set or Remove of the path clears that.
func (b *Builder) Hide(path string) {
	if layout.ParsePath(path).Kind != layout.KindACL {
		return
	}
	if b.security.hidden == nil {
		b.security.hidden = map[string]bool{}
	}
	b.security.hidden[path], b.seen[path] = true, 0
	b.acls()
}

func (b *Builder) acls() *acl.Set {
	if !b.security.acls {
		next := b.other()
		next.ACLs, b.security.acls = next.ACLs.Clone(), true
	}
	return b.image.ACLs
}

// putSecurity decodes a znode that holds ACLs or a client's configuration. data is nil if the znode was deleted.
func (b *Builder) putSecurity(ref layout.Ref, data []byte) error {
	if ref.Kind == layout.KindACL {
		delete(b.security.hidden, ref.Entity)
		set := b.acls()
		r, ok := acl.ParsePath(ref.Entity)
		if !ok {
			return nil
		}
		entries, err := acl.Decode(data)
		set.Put(r, entries)
		return err
	}
	e, ok := quota.ParsePath(ref.Entity)
	if !ok {
		return nil
	}
	next := b.other()
	if !b.security.configs {
		configs := make(map[quota.Entity]map[string]string, len(next.ClientConfigs))
		maps.Copy(configs, next.ClientConfigs)
		next.ClientConfigs, b.security.configs = configs, true
	}
	config, err := layout.DecodeSecretConfig(data)
	if next.ClientConfigs[e] = config; len(config) == 0 {
		delete(next.ClientConfigs, e)
	}
	return err
}

// finishSecurity computes ACLsHidden and Quotas for the next image.
func (b *Builder) finishSecurity() {
	if b.security.acls {
		b.image.ACLsHidden = len(b.security.hidden) > 0
	}
	if b.security.configs {
		b.image.Quotas = quota.NewTable(b.image.ClientConfigs)
	}
	b.security.acls, b.security.configs = false, false
}
