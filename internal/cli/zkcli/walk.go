package zkcli

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vivarium-go/vivarium/zk"
)

// This file implements the shell's recursive commands: deleteall, ls -R and setAcl -R.

const (
	walkChunk  = 1000 // znodes that a walk handles as one batch
	walkersMax = 256  // requests that a walk has in flight
)

// isRecursive reports whether a command is recursive. For such a command -timeout applies to each request and to
// reconnecting, not to the whole.
func isRecursive(name string, opts map[string]string) bool {
	_, recursive := opts["R"]
	return recursive || name == "deleteall"
}

// removeAll implements deleteall.
func removeAll(c *call) error {
	if text, ok := c.opts["b"]; ok && !isNumber(text) {
		return cliError("-b argument must be an int value")
	}
	root := c.args[0]
	err := c.deleteTree(root)
	if e, ok := errors.AsType[*zk.OpError](err); ok {
		return withPath(e.Path, err)
	}
	return withPath(root, err)
}

// deleteTree deletes a tree, which must exist. After a timeout it tries again, as long as there is progress.
func (c *call) deleteTree(root string) error {
	if err := c.checkExists(root); err != nil {
		return err
	}
	for {
		before := c.client.LastZxid()
		ctx, cancel := context.WithTimeout(c.ctx, c.timeout)
		err := c.client.DeleteAll(ctx, root)
		cancel()
		madeProgress := c.client.LastZxid() > before
		if !errors.Is(err, context.DeadlineExceeded) || !madeProgress {
			return err
		}
	}
}

func (c *call) checkExists(znode string) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.timeout)
	defer cancel()
	_, err := c.client.Exists(ctx, znode)
	return err
}

// listAll prints a subtree.
func (c *call) listAll() error {
	var all []string // for JSON, which is printed whole or not at all
	err := c.walk(c.args[0], func(paths []string) error {
		if c.json {
			all = append(all, paths...)
		} else {
			c.stdout.println(strings.Join(paths, "\n"))
		}
		return nil
	})
	if err != nil {
		return err
	}
	if c.json {
		c.printList(all)
	}
	return nil
}

// setAllACL sets the ACL of a znode and of all below it.
func (c *call) setAllACL(version int32, acl []zk.ACL) error {
	return c.walk(c.args[0], func(paths []string) error {
		return c.inParallel(len(paths), func(ctx context.Context, i int) error {
			for {
				_, err := c.client.SetACL(ctx, paths[i], version, acl...)
				mayRepeat := errors.Is(err, zk.ErrConnectionLoss) && version == zk.AnyVersion
				again := mayRepeat && ctx.Err() == nil && c.client.Err() == nil
				if !again {
					return withPath(paths[i], err)
				}
			}
		})
	})
}

// walk calls f for root and its descendants: for all children of a znode, then for theirs. It holds the children of one
// znode for each level in memory.
func (c *call) walk(root string, f func(paths []string) error) error {
	if err := c.checkExists(root); err != nil {
		return withPath(root, err)
	}
	if err := f([]string{root}); err != nil {
		return err
	}
	return c.walkBelow(root, f)
}

func (c *call) walkBelow(parent string, f func(paths []string) error) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.timeout)
	paths, _, err := c.client.Children(ctx, parent)
	cancel()
	if errors.Is(err, zk.ErrNoNode) {
		return nil // deleted meanwhile
	}
	if err != nil {
		return withPath(parent, err)
	}

	for i, name := range paths { // they are sorted
		paths[i] = path.Join(parent, name)
	}
	for chunk := range slices.Chunk(paths, walkChunk) {
		if err := f(chunk); err != nil {
			return err
		}
	}

	for chunk := range slices.Chunk(paths, walkChunk) {
		below, err := c.withChildren(chunk)
		if err != nil {
			return err
		}
		for _, p := range below {
			if err := c.walkBelow(p, f); err != nil {
				return err
			}
		}
	}
	return nil
}

// withChildren returns the paths of the znodes that have children, or whose Stat the client may not read. These
// requests run in parallel, and spare the walk a round trip for each leaf.
func (c *call) withChildren(paths []string) (below []string, err error) {
	hasChildren := make([]bool, len(paths))
	err = c.inParallel(len(paths), func(ctx context.Context, i int) error {
		st, err := c.client.Exists(ctx, paths[i])
		hasChildren[i] = st.NumChildren > 0 || errors.Is(err, zk.ErrNoAuth)
		if errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNoAuth) {
			return nil
		}
		return withPath(paths[i], err)
	})
	for i, p := range paths {
		if hasChildren[i] {
			below = append(below, p)
		}
	}
	return below, err
}

// inParallel calls f concurrently for 0 to n-1, each call with the timeout of one request. After a failure no new call
// starts. inParallel returns the error with the lowest index.
func (c *call) inParallel(n int, f func(ctx context.Context, i int) error) error {
	errs := make([]error, n)
	var next atomic.Int64
	var failed atomic.Bool
	var group sync.WaitGroup
	for range min(n, walkersMax) {
		group.Go(func() {
			for {
				i := int(next.Add(1)) - 1
				if i >= n || failed.Load() {
					return
				}
				ctx, cancel := context.WithTimeout(c.ctx, c.timeout)
				errs[i] = f(ctx, i)
				if errs[i] != nil {
					failed.Store(true)
				}
				cancel()
			}
		})
	}
	group.Wait()
	return cmp.Or(errs...)
}
