package metadata

import (
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/quota"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// A resource's ACLs are in up to two znodes: Kafka's list, and a journal of recent changes that is later merged
// (folded) into the list. This file decodes both into the next image, and also the znodes of users and quotas.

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
	// ACLZnodes has the znodes from which ACLs was made.
	ACLZnodes hashtrie.Map[acl.Resource, ACLZnodes]
	// Journaled has the resources with a journal that waits to be folded.
	Journaled hashtrie.Map[acl.Resource, bool]
}

// ACLZnodes is the znodes of one resource.
type ACLZnodes struct {
	acl.Stored
	// Mzxid is that of Kafka's znode; 0 if there is none.
	Mzxid int64
}

// securityChanges is the Builder's state for Security.
type securityChanges struct {
	aclsCopied bool                  // the next image has its own copy of the ACLs
	hidden     map[string]bool       // the paths given to Hide
	torn       map[acl.Resource]bool // the resources changed since the last image whose list and journal do not match
}

// Torn returns the resources whose two znodes may have been read on either side of a write to both. The caller reads
// each pair again, with one request, before it asks for the next Image. Otherwise that Image may deny access to the
// resource.
func (b *Builder) Torn() []acl.Resource {
	return slices.SortedFunc(maps.Keys(b.security.torn), func(x, y acl.Resource) int { return strings.Compare(x.Path(), y.Path()) })
}

// Hide records that ZooKeeper does not let the broker read a znode. A later Set or Remove of the path clears that.
func (b *Builder) Hide(path string) {
	if zklayout.ParsePath(path).Kind != zklayout.KindACL {
		return
	}
	if b.security.hidden == nil {
		b.security.hidden = map[string]bool{}
	}
	b.security.hidden[path] = true
	b.recordMzxid(path, noMzxid)
	b.writableACLs() // finishSecurity updates ACLsHidden only in an image that has its own copy
}

// writableACLs returns the next image's ACLs, which it copies on the first call.
func (b *Builder) writableACLs() *acl.Set {
	if !b.security.aclsCopied {
		next := b.nextImage()
		next.ACLs = next.ACLs.Clone()
		b.security.aclsCopied = true
	}
	return b.image.ACLs
}

// putSecurity decodes a znode that holds ACLs or a client's configuration. n is zero if the znode was deleted.
func (b *Builder) putSecurity(ref zklayout.Ref, n Node) error {
	if ref.Kind == zklayout.KindACL {
		return b.putACLs(ref.Entity, n)
	}
	e, ok := quota.ParsePath(ref.Entity)
	if !ok {
		return nil
	}
	next := b.nextImage()
	config, err := zklayout.DecodeSecretConfig(n.Data)
	if len(config) > 0 {
		next.ClientConfigs = hashtrie.With(next.ClientConfigs, e, config)
	} else {
		next.ClientConfigs = hashtrie.Without(next.ClientConfigs, e)
	}
	next.Quotas = next.Quotas.With(e, config)
	return err
}

// putACLs records a resource's list or its journal, whichever path names, and recomputes the resource's ACLs from both.
// In acl.Stored, Value is the data of the list's znode.
func (b *Builder) putACLs(path string, n Node) (err error) {
	delete(b.security.hidden, path)
	set := b.writableACLs()
	next := b.nextImage()
	r, isList := acl.ParsePath(path)
	if !isList {
		var isJournal bool
		r, isJournal = acl.ParseJournalPath(path)
		if !isJournal {
			return nil
		}
	}

	z := hashtrie.Get(next.ACLZnodes, r)
	if isList {
		z.Stored, err = z.WithValue(n.Data)
		z.Mzxid = n.Mzxid
	} else {
		z.Stored, err = z.WithJournal(n.Data)
	}

	set.Put(r, z.List())
	if z.Value() == nil && z.Journal() == nil {
		next.ACLZnodes = hashtrie.Without(next.ACLZnodes, r)
	} else {
		next.ACLZnodes = hashtrie.With(next.ACLZnodes, r, z)
	}

	next.Journaled = hashtrie.Without(next.Journaled, r)
	if z.Journaled() {
		next.Journaled = hashtrie.With(next.Journaled, r, true)
	}
	delete(b.security.torn, r)
	if z.Torn() {
		b.security.torn[r] = true
	}
	return err
}

// finishSecurity computes ACLsHidden for the next image.
func (b *Builder) finishSecurity() {
	if b.security.aclsCopied {
		b.image.ACLsHidden = len(b.security.hidden) > 0
	}
	b.security.aclsCopied = false
	clear(b.security.torn)
}
