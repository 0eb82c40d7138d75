package meta

import (
	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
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
	ClientConfigs hashtrie.Map[quota.Entity, map[string]string]
	// Quotas holds the quotas among ClientConfigs; nil if there are none.
	Quotas *quota.Table

	// aclZxids has the mzxid of each znode from which ACLs has a list.
	aclZxids hashtrie.Map[acl.Resource, int64]
}

// ACLZxid returns the mzxid of the znode from which the image has a resource's ACLs, or 0.
func (s *Security) ACLZxid(r acl.Resource) int64 { return s.aclZxids.Get(r) }

// securityChanges is the Builder's state for Security.
type securityChanges struct {
	acls   bool            // the next image has its own copy
	hidden map[string]bool // by path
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

// putSecurity decodes a znode that holds ACLs or a client's configuration. n is zero if the znode was deleted.
func (b *Builder) putSecurity(ref layout.Ref, n Node) error {
	if ref.Kind == layout.KindACL {
		delete(b.security.hidden, ref.Entity)
		set := b.acls()
		r, ok := acl.ParsePath(ref.Entity)
		if !ok {
			return nil
		}
		list, err := set.List(r).Read(n.Data)
		if set.Put(r, list); list.Value() == nil {
			b.image.aclZxids = b.image.aclZxids.Without(r)
		} else {
			b.image.aclZxids = b.image.aclZxids.With(r, n.Mzxid)
		}
		return err
	}
	e, ok := quota.ParsePath(ref.Entity)
	if !ok {
		return nil
	}
	next := b.other()
	config, err := layout.DecodeSecretConfig(n.Data)
	if len(config) > 0 {
		next.ClientConfigs = next.ClientConfigs.With(e, config)
	} else {
		next.ClientConfigs = next.ClientConfigs.Without(e)
	}
	next.Quotas = next.Quotas.With(e, config)
	return err
}

// finishSecurity computes ACLsHidden for the next image.
func (b *Builder) finishSecurity() {
	if b.security.acls {
		b.image.ACLsHidden = len(b.security.hidden) > 0
	}
	b.security.acls = false
}
