package zk

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
)

const (
	deletersMax = 256 // requests of a DeleteAll that are on their way at a time
	deleteChunk = 100 // znodes that one of them deletes
)

// DeleteAll deletes path and its descendants, children first and many at a time, whatever their versions. A znode that
// does not exist, or vanishes meanwhile, is not an error.
//
// DeleteAll is not atomic: other clients see a partly deleted tree, and an error leaves it partly deleted. After a lost
// connection it continues on the next one. ErrNotEmpty means that other clients keep creating znodes. If path is "/",
// the root and /zookeeper remain.
func (c *Client) DeleteAll(ctx context.Context, path string) error {
	d := deletion{c: c, slots: semaphore.NewWeighted(deletersMax)}
	if err := d.deleteDescendants(ctx, path); err != nil || path == "/" {
		return err
	}
	return d.deleteLeaf(ctx, path)
}

// deletion is one call of DeleteAll.
type deletion struct {
	c     *Client
	slots *semaphore.Weighted // limits the goroutines
}

// deleteDescendants deletes a znode's descendants. Each goroutine holds one list of children for each level, never the
// names of the whole tree.
func (d *deletion) deleteDescendants(ctx context.Context, parent string) error {
	names, _, err := d.c.Children(ctx, parent)
	if err != nil {
		return ignore(err, ErrNoNode)
	}
	if parent == "/" && d.c.cfg.Chroot == "" {
		names = slices.DeleteFunc(names, func(name string) bool { return name == "zookeeper" })
	}
	for i, name := range names {
		names[i] = JoinPath(parent, name)
	}
	return forEachParallel(ctx, d, slices.Chunk(names, deleteChunk), d.deleteSiblings)
}

// forEachParallel calls f for each item until a call fails or ctx ends. It uses a new goroutine when a slot is free.
func forEachParallel[T any](ctx context.Context, d *deletion, items iter.Seq[T], f func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	for item := range items {
		if err := ctx.Err(); err != nil {
			return cmp.Or(group.Wait(), err)
		}
		if d.slots.TryAcquire(1) {
			group.Go(func() error {
				defer d.slots.Release(1)
				return f(ctx, item)
			})
			continue
		}
		// Waiting for a slot could deadlock: its holders wait for their descendants.
		if err := f(ctx, item); err != nil {
			group.Go(func() error { return err }) // fails the group, which cancels ctx
		}
	}
	return group.Wait()
}

// deleteSiblings deletes siblings in one request. If one of them has children, is gone or may not be deleted, it
// deletes them one by one.
func (d *deletion) deleteSiblings(ctx context.Context, paths []string) error {
	if len(paths) > 1 {
		ops := make([]Op, len(paths))
		for i, path := range paths {
			ops[i] = DeleteOp(path, AnyVersion)
		}
		if _, err := d.c.Multi(ctx, ops...); err == nil {
			return nil
		}
	}
	return forEachParallel(ctx, d, slices.Values(paths), d.deleteSubtree)
}

// deleteSubtree deletes a znode and its descendants. It tries the delete before it lists children, because most znodes
// have none.
func (d *deletion) deleteSubtree(ctx context.Context, path string) error {
	if err := d.deleteLeaf(ctx, path); !errors.Is(err, ErrNotEmpty) {
		return err
	}
	if err := d.deleteDescendants(ctx, path); err != nil {
		return err
	}
	return d.deleteLeaf(ctx, path)
}

// deleteLeaf deletes a znode without children. Retrying after a lost response is safe, since a recreated znode should
// be deleted too.
func (d *deletion) deleteLeaf(ctx context.Context, path string) error {
	for {
		err := d.c.Delete(ctx, path, AnyVersion)
		if !errors.Is(err, ErrConnectionLoss) || ctx.Err() != nil || d.c.Err() != nil {
			return ignore(err, ErrNoNode)
		}
	}
}
