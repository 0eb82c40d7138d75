package recipes

import (
	"context"
	"errors"

	"github.com/vivarium-go/vivarium/zk"
)

// Recipes create their missing parent znodes on demand, either as persistent znodes or as containers.

// ensureFunc makes a znode and the znodes above it, if they are missing.
type ensureFunc func(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error

// ensurePath is Client.EnsurePath, repeated after lost responses.
func ensurePath(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
	for {
		if err := c.EnsurePath(ctx, path, acl...); !lostResponse(ctx, err) {
			return err
		}
	}
}

// ensureContainers is ensurePath that makes containers.
func ensureContainers(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
	if path == "/" {
		return ensurePath(ctx, c, path, acl)
	}
	return ensureNode(ctx, c, path, nil, zk.Container, acl, ensureContainers)
}

// parentsBy returns an ensureFunc that creates containers if *containers is true, and otherwise persistent znodes. It
// takes a pointer, because a program sets a recipe's ContainerParents after the constructor has returned.
func parentsBy(containers *bool) ensureFunc {
	return func(ctx context.Context, c *zk.Client, path string, acl []zk.ACL) error {
		if *containers {
			return ensureContainers(ctx, c, path, acl)
		}
		return ensurePath(ctx, c, path, acl)
	}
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
