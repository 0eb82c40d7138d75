package mqtt

import (
	"context"
	"crypto/rand"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

// A running cluster gets its logins one process at a time. So while the root znode is open, a gateway with an ACL
// creates open znodes too, which the others must be able to read. It closes them all when the last of those has gone.

// acl returns the ACL of a new znode.
func (s *store) acl() []zk.ACL {
	if s.open.Load() {
		return nil
	}
	return s.wanted
}

// prepare creates the directories, and announces a gateway without an ACL.
func (s *store) prepare(ctx context.Context) error {
	if err := s.zk.EnsurePath(ctx, s.root, s.wanted...); err != nil {
		return err
	}
	acl, _, err := s.zk.ACL(ctx, s.root)
	if err != nil {
		return err
	}
	s.open.Store(slices.Contains(acl, zk.WorldACL(zk.PermAll)) && !slices.Contains(s.wanted, zk.WorldACL(zk.PermAll)))
	for _, dir := range []string{clientsDir, fencesDir, sessionsDir, sharesDir, routesDir, narrowDir, unguardedDir} {
		if err := s.zk.EnsurePath(ctx, s.path(dir), s.acl()...); err != nil {
			return err
		}
	}
	if len(s.wanted) == 0 {
		_, err = s.zk.Create(ctx, s.path(unguardedDir, rand.Text()), nil, zk.Ephemeral)
	}
	return err
}

// guardZnodes gives open znodes the wanted ACL, once no gateway needs them open.
func (b *backend) guardZnodes() {
	s := &b.store
	if len(s.wanted) == 0 || !s.open.Load() {
		return
	}
	b.log.Warn("the MQTT gateway's znodes are open to everybody, until no gateway without an ACL is running", "root", s.root)
	for retry.Sleep(b.ctx, checkPeriod) == nil {
		if s.open.Load() { // the znodes that are being created open get a period to arrive
			others, err := s.count(b.ctx, unguardedDir)
			s.open.Store(others > 0 || err != nil)
		} else if err := s.guard(b.ctx, s.root); err == nil {
			b.log.Info("the MQTT gateway has closed its znodes", "root", s.root)
			return
		} else if b.ctx.Err() == nil {
			b.log.Warn("the MQTT gateway cannot close its znodes, and keeps trying", "err", err)
		}
	}
}

// guard sets the ACL of a tree. The root comes last, so that the next gateway finishes an interrupted walk.
func (s *store) guard(ctx context.Context, path string) error {
	listed, err := s.do(ctx, zk.ChildrenOp(path))
	for _, name := range listed.Children {
		if err := s.guard(ctx, path+"/"+name); err != nil {
			return err
		}
	}
	if err == nil {
		_, err = s.zk.SetACL(ctx, path, zk.AnyVersion, s.wanted...)
	}
	return ignore(err, zk.ErrNoNode)
}
