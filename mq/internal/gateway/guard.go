package gateway

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// This file applies the configured ACL, Znodes.Wanted, to the gateways' znodes. A znode is "closed" if its ACL grants
// nothing beyond Wanted, and "open" if everybody has access. A gateway without a configured ACL is "unguarded".
//
// Normally Prepare closes the whole tree before the gateway serves. The exception is a rolling restart that introduces
// the ACL, during which unguarded gateways still need access:
//
//  1. Each unguarded gateway registers in unguardedDir.
//  2. A gateway with an ACL finds an open tree that such gateways have used. Prepare sets createsOpen, so that new
//     znodes are open too.
//  3. Guard waits until unguardedDir is empty, clears createsOpen, and then closes every znode.

const (
	// unguardedDir has an ephemeral znode for each gateway without an ACL.
	unguardedDir = "unguarded"
	// checksDir holds the temporary znodes of resolveWanted, and closedMark once a gateway has closed the whole tree.
	checksDir  = "checks"
	closedMark = "closed"
	// guardPeriod is how often Guard looks for gateways without an ACL.
	guardPeriod = 5 * time.Second
	// closersMax bounds the znodes that are being closed at a time.
	closersMax = 128
)

// ACL returns the ACL of a new znode.
func (z *Znodes) ACL() []zk.ACL {
	if z.createsOpen.Load() {
		return nil
	}
	return z.Wanted
}

// TopicLister is the part of an mq.Client that Prepare needs.
type TopicLister interface {
	Topics(ctx context.Context, names ...string) ([]mq.TopicInfo, error)
}

// Prepare creates the root and the directories under it. An unguarded gateway then registers itself. A gateway with an
// ACL closes the existing znodes, unless Guard must do that later. The error is zk.ErrNoAuth if it lacks the rights.
func (z *Znodes) Prepare(ctx context.Context, kafka TopicLister, dirs ...string) error {
	if err := z.Client.EnsurePath(ctx, z.Root, z.Wanted...); err != nil {
		return z.explain(err)
	}
	if err := z.closeOrPostpone(ctx, kafka); err != nil {
		return z.explain(err)
	}

	for _, dir := range slices.Concat(dirs, []string{narrowDir, unguardedDir}) { // topics.go uses narrowDir
		if err := z.Client.EnsurePath(ctx, z.Path(dir), z.ACL()...); err != nil {
			return z.explain(err)
		}
	}
	if len(z.Wanted) > 0 {
		return nil
	}
	_, err := z.Client.Create(ctx, z.Path(unguardedDir, rand.Text()), nil, zk.Ephemeral)
	return z.explain(err)
}

// explain adds the remedy to a lack of rights.
func (z *Znodes) explain(err error) error {
	if errors.Is(err, zk.ErrNoAuth) {
		return fmt.Errorf("znodes under %s belong to another login: delete them, or give the gateway that login or another Name: %w", z.Root, err)
	}
	return err
}

// closeOrPostpone closes the tree, or notes that it must stay open for now.
func (z *Znodes) closeOrPostpone(ctx context.Context, kafka TopicLister) error {
	everybody := zk.WorldACL(zk.PermAll)
	if len(z.Wanted) == 0 || slices.Contains(z.Wanted, everybody) {
		return nil
	}

	list, _, err := z.Client.ACL(ctx, z.Root)
	if err != nil {
		return err
	}
	if slices.Contains(list, everybody) {
		postpone, err := z.wasUsedUnguarded(ctx, kafka)
		z.createsOpen.Store(postpone)
		if postpone || err != nil {
			return err
		}
	}

	resolved, err := z.resolveWanted(ctx)
	if err != nil {
		return err
	}
	if grantsOnly(list, resolved) && z.isKnownClosed(ctx, resolved) {
		return nil
	}
	return z.closeAll(ctx, resolved)
}

// wasUsedUnguarded reports whether an unguarded gateway has used the tree. Any client of the ensemble could forge a
// registration to keep the tree open, so the gateways' topics must exist too.
func (z *Znodes) wasUsedUnguarded(ctx context.Context, kafka TopicLister) (bool, error) {
	_, unguarded, err := z.Client.Children(ctx, z.Path(unguardedDir))
	neverHadChildren := unguarded.Cversion == 0
	if err != nil || neverHadChildren {
		return false, Ignore(err, zk.ErrNoNode)
	}

	name := strings.TrimPrefix(z.Root, "/")
	topics, err := kafka.Topics(ctx)
	return slices.ContainsFunc(topics, func(t mq.TopicInfo) bool {
		return strings.HasPrefix(t.Name, name+".") || strings.HasPrefix(t.Name, name+"-")
	}), err
}

// resolveWanted returns the wanted ACL as the ensemble stores it, with this session's identities for the scheme auth.
// It creates a temporary znode with that ACL, and reads the ACL back.
func (z *Znodes) resolveWanted(ctx context.Context) ([]zk.ACL, error) {
	if err := z.Client.EnsurePath(ctx, z.Path(checksDir), z.Wanted...); err != nil {
		return nil, err
	}
	path, err := z.Client.Create(ctx, z.Path(checksDir, rand.Text()), nil, zk.Ephemeral, z.Wanted...)
	if err != nil {
		return nil, err
	}

	list, stat, err := z.Client.ACL(ctx, path)
	if err != nil {
		return nil, err
	}
	if stat.EphemeralOwner != z.Client.SessionID() {
		return nil, fmt.Errorf("another client has replaced %s: %w", path, zk.ErrNoAuth)
	}
	return list, z.Client.Delete(ctx, path, zk.AnyVersion)
}

// isKnownClosed reports whether the tree is certainly closed, which saves walking it at each start. A closed root is no
// proof, since anybody can set such an ACL above open znodes. But under a znode that has been closed since its creation
// (ACL version 0), only gateways can have created children. That gives two proofs:
//
//  1. The root has always been closed, so gateways have created the whole tree.
//  2. checksDir and closedMark have always been closed, so a gateway has created the mark, at the end of closeAll.
func (z *Znodes) isKnownClosed(ctx context.Context, resolved []zk.ACL) bool {
	alwaysClosed := func(path string) bool {
		list, stat, err := z.Client.ACL(ctx, path)
		return err == nil && stat.Aversion == 0 && grantsOnly(list, resolved)
	}
	if alwaysClosed(z.Root) {
		return true
	}
	return alwaysClosed(z.Path(checksDir)) && alwaysClosed(z.Path(checksDir, closedMark))
}

// grantsOnly reports whether an ACL grants nothing beyond the wanted one.
func grantsOnly(list, wanted []zk.ACL) bool {
	for _, entry := range list {
		beyond := entry.Perms
		for _, w := range wanted {
			forEverybody := w == zk.WorldACL(w.Perms)
			if w.ID == entry.ID || forEverybody {
				beyond &^= w.Perms
			}
		}
		if beyond != 0 {
			return false
		}
	}
	return true
}

// closeAll closes the tree level by level. The mark comes last, so that the next gateway repeats an interrupted walk.
func (z *Znodes) closeAll(ctx context.Context, resolved []zk.ACL) error {
	mark := z.Path(checksDir, closedMark)
	if err := z.Client.Delete(ctx, mark, zk.AnyVersion); Ignore(err, zk.ErrNoNode, zk.ErrNotEmpty) != nil {
		return err
	}

	for level := []string{z.Root}; len(level) > 0; {
		children := make([][]string, len(level))
		closers, ctx := errgroup.WithContext(ctx)
		closers.SetLimit(closersMax)
		for i, path := range level {
			closers.Go(func() (err error) {
				children[i], err = z.closeOne(ctx, path, resolved)
				return Ignore(err, zk.ErrNoNode)
			})
		}
		if err := closers.Wait(); err != nil {
			return err
		}
		level = slices.Concat(children...)
	}

	if err := z.forgetLogins(ctx); err != nil {
		return err
	}
	return z.Client.EnsurePath(ctx, mark, z.Wanted...)
}

// forgetLogins empties loginsDir, where gateways list their Kafka principals. Anybody may have added one while the tree
// was open. The gateways list theirs again (PrivateTopics).
func (z *Znodes) forgetLogins(ctx context.Context) error {
	names, err := z.Children(ctx, loginsDir)
	for _, name := range names {
		if _, err := z.Do(ctx, zk.DeleteOp(z.Path(loginsDir, name), zk.AnyVersion)); Ignore(err, zk.ErrNoNode) != nil {
			return err
		}
	}
	return Ignore(err, zk.ErrNoNode)
}

// closeOne closes a znode and then lists its children, so that no other client can add one that the walk misses.
func (z *Znodes) closeOne(ctx context.Context, path string, resolved []zk.ACL) (children []string, _ error) {
	list, stat, err := z.Client.ACL(ctx, path)
	if err != nil {
		return nil, err
	}
	if !grantsOnly(list, resolved) {
		if stat, err = z.Client.SetACL(ctx, path, zk.AnyVersion, z.Wanted...); err != nil {
			return nil, err
		}
	}
	if stat.NumChildren == 0 {
		return nil, nil
	}

	names, _, err := z.Client.Children(ctx, path)
	for _, name := range names {
		children = append(children, path+"/"+name)
	}
	return children, err
}

// Guard closes the znodes that Prepare has left open, once no gateway needs them open. It returns then, or when ctx
// ends. If it lacks the right to close a znode, it calls stop, which must end the gateway's service.
func (z *Znodes) Guard(ctx context.Context, protocol string, log *slog.Logger, stop context.CancelCauseFunc) {
	if !z.createsOpen.Load() {
		return
	}

	log.Warn("the "+protocol+" gateway's znodes are open to all clients, until no gateway without an ACL is running", "root", z.Root,
		"cure", "restart the other gateways with the same ACL")
	for z.createsOpen.Load() {
		if retry.Sleep(ctx, guardPeriod) != nil {
			return
		}
		z.createsOpen.Store(z.mayHaveUnguarded(ctx))
	}

	// The first attempt waits too, because creations of open znodes may still be in flight.
	for retry.Sleep(ctx, guardPeriod) == nil {
		err := z.closeOpenTree(ctx)
		switch {
		case err == nil:
			log.Info("the "+protocol+" gateway has secured its znodes", "root", z.Root)
			return
		case errors.Is(err, zk.ErrNoAuth):
			stop(z.explain(err))
			return
		case ctx.Err() == nil:
			log.Warn("the "+protocol+" gateway cannot secure its znodes, and keeps trying", "err", err,
				"cure", Cure(err))
		}
	}
}

// closeOpenTree closes a tree that Prepare has left open. It closes the root first, so that a gateway that starts
// meanwhile does not create open znodes.
func (z *Znodes) closeOpenTree(ctx context.Context) error {
	// Another gateway may have set an ACL that allows no further change. The walk reports any other refusal.
	if _, err := z.Client.SetACL(ctx, z.Root, zk.AnyVersion, z.Wanted...); Ignore(err, zk.ErrNoAuth) != nil {
		return err
	}
	resolved, err := z.resolveWanted(ctx)
	if err != nil {
		return err
	}
	return z.closeAll(ctx, resolved)
}

// mayHaveUnguarded reports whether an unguarded gateway is running. If the ensemble cannot be read, it assumes so.
func (z *Znodes) mayHaveUnguarded(ctx context.Context) bool {
	inconclusive := func(err error) bool { return err != nil && !isAnyOf(err, zk.ErrNoNode, zk.ErrNoAuth) }
	names, err := z.Children(ctx, unguardedDir)
	if err != nil {
		return inconclusive(err)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		result, err := z.Do(ctx, zk.GetOp(z.Path(unguardedDir, name)))
		// Only an ephemeral znode stands for a running gateway.
		return result.Stat.EphemeralOwner != 0 || inconclusive(err)
	})
}
