package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// narrowDir has a znode for each topic that may lack replicas.
	narrowDir = "narrow"
	// unguardedDir has an ephemeral znode for each gateway without an ACL.
	unguardedDir = "unguarded"
	// guardPeriod is how often Guard looks for such gateways.
	guardPeriod = 5 * time.Second
)

// Znodes is the gateways' tree of znodes, as one session reaches it. It keeps the directories "narrow" and "unguarded"
// for itself. Set the fields, and call Prepare.
type Znodes struct {
	Client *zk.Client
	Root   string
	Wanted []zk.ACL // from Cluster.ACL

	open atomic.Bool // new znodes are open to all, whatever is wanted
}

// Path returns the path of a znode under the root.
func (z *Znodes) Path(names ...string) string { return z.Root + "/" + strings.Join(names, "/") }

// Again repeats an idempotent operation until the ensemble has responded to it, or ctx ends.
func Again(ctx context.Context, op func() error) error {
	for failures := 1; ; failures++ {
		err := op()
		if err == nil || Ignore(err, zk.ErrConnectionLoss, zk.ErrOperationTimeout, zk.ErrRequestTimeout, zk.ErrThrottled, zk.ErrSessionMoved) != nil {
			return err
		}
		if retry.Sleep(ctx, Backoff.Delay(failures)) != nil {
			return err
		}
	}
}

// Do executes an idempotent operation.
func (z *Znodes) Do(ctx context.Context, op zk.Op) (result zk.OpResult, err error) {
	err = Again(ctx, func() error {
		result, err = z.Client.Do(ctx, op)
		return err
	})
	return result, err
}

// Children lists a directory under the root, in sorted order.
func (z *Znodes) Children(ctx context.Context, dir string) ([]string, error) {
	result, err := z.Do(ctx, zk.ChildrenOp(z.Path(dir)))
	return result.Children, err
}

// Count returns the number of znodes in a directory under the root.
func (z *Znodes) Count(ctx context.Context, dir string) (int, error) {
	result, err := z.Do(ctx, zk.ExistsOp(z.Path(dir)))
	return int(result.Stat.NumChildren), err
}

// Ignore returns err unless it is one of the harmless ones.
func Ignore(err error, harmless ...error) error {
	if slices.ContainsFunc(harmless, func(h error) bool { return errors.Is(err, h) }) {
		return nil
	}
	return err
}

// A running cluster gets its logins one process at a time. So while the root znode is open, a gateway with an ACL
// creates open znodes too, which the others must be able to read. It closes them all when the last of those has gone.

// ACL returns the ACL of a new znode.
func (z *Znodes) ACL() []zk.ACL {
	if z.open.Load() {
		return nil
	}
	return z.Wanted
}

// Prepare creates the root and the directories under it, and announces a gateway without an ACL.
func (z *Znodes) Prepare(ctx context.Context, dirs ...string) error {
	if err := z.Client.EnsurePath(ctx, z.Root, z.Wanted...); err != nil {
		return err
	}
	acl, _, err := z.Client.ACL(ctx, z.Root)
	if err != nil {
		return err
	}
	z.open.Store(slices.Contains(acl, zk.WorldACL(zk.PermAll)) && !slices.Contains(z.Wanted, zk.WorldACL(zk.PermAll)))
	for _, dir := range slices.Concat(dirs, []string{narrowDir, unguardedDir}) {
		if err := z.Client.EnsurePath(ctx, z.Path(dir), z.ACL()...); err != nil {
			return err
		}
	}
	if len(z.Wanted) == 0 {
		_, err = z.Client.Create(ctx, z.Path(unguardedDir, rand.Text()), nil, zk.Ephemeral)
	}
	return err
}

// Guard gives open znodes the wanted ACL, once no gateway needs them open. It returns then, or when ctx ends.
func (z *Znodes) Guard(ctx context.Context, protocol string, log *slog.Logger) {
	if len(z.Wanted) == 0 || !z.open.Load() {
		return
	}
	log.Warn("the "+protocol+" gateway's znodes are open to everybody, until no gateway without an ACL is running", "root", z.Root)
	for retry.Sleep(ctx, guardPeriod) == nil {
		if z.open.Load() { // the znodes that are being created open get a period to arrive
			others, err := z.Count(ctx, unguardedDir)
			z.open.Store(others > 0 || err != nil)
		} else if err := z.guard(ctx, z.Root); err == nil {
			log.Info("the "+protocol+" gateway has closed its znodes", "root", z.Root)
			return
		} else if ctx.Err() == nil {
			log.Warn("the "+protocol+" gateway cannot close its znodes, and keeps trying", "err", err)
		}
	}
}

// guard sets the ACL of a tree. The root comes last, so that the next gateway finishes an interrupted walk.
func (z *Znodes) guard(ctx context.Context, path string) error {
	listed, err := z.Do(ctx, zk.ChildrenOp(path))
	for _, name := range listed.Children {
		if err := z.guard(ctx, path+"/"+name); err != nil {
			return err
		}
	}
	if err == nil {
		_, err = z.Client.SetACL(ctx, path, zk.AnyVersion, z.Wanted...)
	}
	return Ignore(err, zk.ErrNoNode)
}
