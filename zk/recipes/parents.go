package recipes

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/zk"
)

// Recipes create their missing parent znodes on demand, either as persistent znodes or as containers.

// ensureFunc makes a znode and the znodes above it, if they are missing.
type ensureFunc func(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error

// ensurePath is Client.EnsurePath, repeated after lost responses, and if a parent is deleted meanwhile.
func ensurePath(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
	for {
		err := c.EnsurePath(ctx, path, acl...)
		if !lostResponse(ctx, err) && !errors.Is(err, zk.ErrNoNode) {
			return err
		}
	}
}

// parentSpec returns the mode and the data with which a recipe creates the missing parent znode at path.
type parentSpec func(path string) (zk.CreateMode, []byte)

func persistentParents(string) (zk.CreateMode, []byte) { return zk.Persistent, nil }

// parentsBy specifies containers if *containers is true, and otherwise persistent znodes. It takes a pointer, because a
// program sets a recipe's ContainerParents after the constructor has returned.
func parentsBy(containers *bool) parentSpec {
	return func(string) (zk.CreateMode, []byte) {
		if *containers {
			return zk.Container, nil
		}
		return zk.Persistent, nil
	}
}

// ensure is the ensureFunc that creates the specified znodes one by one.
func (spec parentSpec) ensure(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
	mode, data := spec(path)
	plain := mode == zk.Persistent && data == nil
	if plain || path == "/" {
		return ensurePath(ctx, c, path, acl)
	}
	return ensureNode(ctx, c, path, data, mode, acl, spec.ensure)
}

// createOps returns the operations that create the missing znodes above path, from the top down.
func (spec parentSpec) createOps(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) (ops []zk.Op) {
	for parent := zk.ParentPath(path); len(parent) > len("/"); parent = zk.ParentPath(parent) {
		if _, err := c.Exists(ctx, parent); !errors.Is(err, zk.ErrNoNode) {
			break
		}
		mode, data := spec(parent)
		ops = append(ops, zk.CreateOp(parent, data, mode, acl...))
	}
	slices.Reverse(ops)
	return ops
}

// ensureNode makes a znode if it is missing, and its parent by ensureParent. Servers delete a container when it is
// empty again; on servers without containers the znode is persistent.
func ensureNode(ctx context.Context, c *zk.Client, path string, data []byte, mode zk.CreateMode, acl []zk.ACL, ensureParent ensureFunc) error {
	for {
		_, err := c.Create(ctx, path, data, mode, acl...)
		switch {
		case err == nil || errors.Is(err, zk.ErrNodeExists):
			return nil
		case errors.Is(err, zk.ErrNoNode):
			if err := ensureParent(ctx, c, zk.ParentPath(path), acl); err != nil {
				return err
			}
		case errors.Is(err, zk.ErrUnimplemented) && mode == zk.Container:
			mode = zk.Persistent
		case !lostResponse(ctx, err):
			return err
		}
	}
}
