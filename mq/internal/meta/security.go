package meta

import (
	"maps"

	"github.com/vivarium-go/vivarium/mq/internal/acl"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/quota"
)

// Security is what an image has of ACLs, users and quotas.
type Security struct {
	// ACLs is another pointer whenever one has changed; never nil in the images of a Builder.
	ACLs *acl.Set
	// ACLsHidden says that the ensemble keeps znodes with ACLs from this broker. Any of them might hold a denial.
	ACLsHidden bool
	// ClientConfigs are the configurations of users, client ids and addresses.
	ClientConfigs map[quota.Entity]map[string]string
	// Quotas are those among them; nil if there is none.
	Quotas *quota.Table
}

// securityChanges is a builder's share of Security.
type securityChanges struct {
	acls, configs bool            // the next image has its own
	hidden        map[string]bool // by path
}

// Hide takes note of a znode that the ensemble does not let the broker read, until Set or Remove says otherwise.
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

// putSecurity takes the value of a znode with ACLs or a client's configuration; nil if it is gone.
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

// finishSecurity completes the next image.
func (b *Builder) finishSecurity() {
	if b.security.acls {
		b.image.ACLsHidden = len(b.security.hidden) > 0
	}
	if b.security.configs {
		b.image.Quotas = quota.NewTable(b.image.ClientConfigs)
	}
	b.security.acls, b.security.configs = false, false
}
